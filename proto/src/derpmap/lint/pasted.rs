//! Reads DERP maps as people keep them in files, also inside a Tailscale policy file, which is JSON with comments and trailing
//! commas (HuJSON).

use std::ops::Range;

use jsonc_parser::tokens::Token;
use jsonc_parser::{Scanner, ScannerOptions};
use serde::de::IgnoredAny;

use super::{Finding, Findings, Level, Reading, is_yaml, read_json, read_yaml};
use crate::json::same_field;
use crate::text;

/// Fields that identify a policy file.
const POLICY_FIELDS: [&str; 8] = ["acls", "grants", "groups", "hosts", "nodeAttrs", "ssh", "tagOwners", "autoApprovers"];

/// Lints a file that holds a DERP map: JSON as clients get it, YAML as Headscale reads it, or a policy file or its
/// `derpMap` field. The paths of findings are relative to the map.
#[must_use]
pub fn lint_file(file: &[u8]) -> Vec<Finding> {
    read_file(file).findings
}

/// As [`lint_file`], with the map.
#[must_use]
pub fn read_file(file: &[u8]) -> Reading {
    let mut findings = Findings::default();
    let Ok(text) = text::decode(file).map_err(|error| findings.error("", error.to_string(), "expected a DERP map as text"))
    else {
        return findings.of(None);
    };
    let plain = without_comments(&text);
    let whole = plain.trim().trim_end_matches(',');
    let braced = if whole.starts_with('"') { format!("{{{whole}}}") } else { whole.to_owned() };
    if serde_json::from_str::<IgnoredAny>(&braced).is_err() {
        return if is_yaml(text.as_bytes()) { read_yaml(text.as_bytes()) } else { read_json(plain.as_bytes()) };
    }
    let members = members(&braced);
    let value_of = |field| members.iter().rev().find(|(name, _)| same_field(name, field)).map(|(_, value)| *value);
    if let Some(map) = value_of("derpMap") {
        let mut reading = read_overrides(map);
        // Drop the note about this field's letter case, because policy files spell it this way.
        reading.findings.retain(|finding| finding.level != Level::Note || finding.path != "OmitDefaultRegions");
        return reading;
    }
    if value_of("Regions").is_none() && POLICY_FIELDS.into_iter().any(|field| value_of(field).is_some()) {
        let problem = "is a policy file without `derpMap`: clients use Tailscale's default relays";
        findings.error("derpMap", problem, "add `derpMap` with your regions");
        return findings.of(None);
    }
    if plain != text {
        let problem = "has comments or trailing commas: clients and Headscale reject them";
        findings.warning("", problem, "remove them, unless this is part of a policy file");
    }
    let reading = read_overrides(&braced);
    Findings([reading.findings, findings.0].concat()).of(reading.map)
}

/// Reads a map that the control server merges into its own, where a null region removes a default one.
fn read_overrides(json: &str) -> Reading {
    let regions = members(json).into_iter().find(|(name, _)| same_field(name, "Regions")).map_or("", |(_, regions)| regions);
    let (removed, kept): (Vec<_>, Vec<_>) =
        members(regions).into_iter().partition(|(id, region)| *region == "null" && id.parse::<u64>().is_ok());
    if removed.is_empty() {
        return read_json(json.as_bytes());
    }
    let kept: Vec<String> = kept.iter().map(|(id, region)| format!("\"{id}\":{region}")).collect();
    let mut reading = read_json(json.replacen(regions, &format!("{{{}}}", kept.join(",")), 1).as_bytes());
    if reading.map.as_ref().is_some_and(|map| map.regions.is_empty() && !map.omit_default_regions) {
        reading.findings.retain(|finding| finding.path != "Regions");
    }
    reading
}

/// The tokens before the first syntax error, each with the bytes that it spans.
fn tokens(text: &str) -> impl Iterator<Item = (Token<'_>, Range<usize>)> {
    let mut scanner = Scanner::new(text, &ScannerOptions::default());
    std::iter::from_fn(move || {
        let token = scanner.scan().ok()??;
        Some((token, scanner.token_start()..scanner.token_end()))
    })
}

/// Returns the names and raw values of an object in valid JSON. It scans tokens, because a syntax tree would take many times the
/// size of the text.
fn members(json: &str) -> Vec<(&str, &str)> {
    let mut members = Vec::new();
    let mut depth = 0_usize;
    let mut previous = 0..0;
    // The current member's name, and where its value starts.
    let mut member = None;
    for (token, span) in tokens(json) {
        if depth == 1
            && matches!(token, Token::Comma | Token::CloseBrace)
            && let Some((name, start)) = member.take()
        {
            members.push((name, json[start..span.start].trim()));
        }
        match token {
            Token::OpenBrace | Token::OpenBracket => depth += 1,
            Token::CloseBrace | Token::CloseBracket => depth = depth.saturating_sub(1),
            Token::Colon if depth == 1 => member = Some((json[previous].trim_matches('"'), span.end)),
            _ => {}
        }
        previous = span;
    }
    members
}

/// Replaces comments and trailing commas with spaces, which preserves line and column numbers.
fn without_comments(text: &str) -> String {
    let mut plain = text.as_bytes().to_vec();
    let mut comma = None;
    for (token, span) in tokens(text) {
        match token {
            Token::CommentLine(_) | Token::CommentBlock(_) => {
                for byte in plain[span].iter_mut().filter(|byte| **byte != b'\n') {
                    *byte = b' ';
                }
            }
            Token::Comma => comma = Some(span.start),
            Token::CloseBrace | Token::CloseBracket => {
                if let Some(comma) = comma.take() {
                    plain[comma] = b' ';
                }
            }
            _ => comma = None,
        }
    }
    // Only whole characters were replaced.
    String::from_utf8(plain).unwrap_or_else(|_| text.to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const REGION: &str = r#"{
        "RegionID": 901, "RegionCode": "hub", "RegionName": "Hub, // of all", // trailing
        "Nodes": [{"Name": "1", "RegionID": 902, /* a mistake */ "HostName": "relay.example.com", "DERPPort": 8443,},],
    }"#;

    #[test]
    fn the_map_is_found_in_a_policy_file_and_in_its_field() {
        let regions = format!("\"901\": {REGION},");
        let map = format!("\"OmitDefaultRegions\": true, // none of the vendor's\n\"Regions\": {{ {regions} }},");
        for text in [
            format!("// Rules\n{{ \"acls\": [{{\"src\": [\"*\"],}},], \"derpMap\": {{ {map} }}, }}"),
            format!("\"derpMap\": {{ {map} }},"),
            format!("{{ {map} }}"),
            map.clone(),
            format!("\u{feff}{{ {map} }}").replace('\n', "\r\n"),
        ] {
            let findings = lint_file(text.as_bytes());
            let errors: Vec<&Finding> = findings.iter().filter(|finding| finding.level == Level::Error).collect();
            assert!(matches!(errors[..], [error] if error.path == "Regions[901].Nodes[0].RegionID"), "{text}: {findings:?}");
        }
    }

    #[test]
    fn other_files_are_judged_for_what_they_are() {
        let told = |text: &str| lint_file(text.as_bytes()).first().map(ToString::to_string).unwrap_or_default();
        assert!(told(r#"{"acls": [], "groups": {}}"#).contains("without `derpMap`"));
        assert!(told("server_url: https://hs.example\nderp:\n  paths: []\n").contains("Headscale's own configuration"));
        let node = r#"{"Name": "a", "RegionID": 901, "HostName": "a.example"}"#;
        for part in [node, REGION, &format!("\"901\": {REGION},"), &format!("{{\"derpMap\": {{\"901\": {REGION}}}}}")] {
            assert!(told(part).starts_with("error: Regions: there is no region"), "{part}: {}", told(part));
        }
        assert!(told("{\u{201c}Regions\u{201d}: {}}").contains("typographic"));
        assert!(told("<html>Log in</html>").contains("web page"));
        assert!(told("regions:\n  901:\n    regionid: 902\n").contains("902"));
        assert!(told("{\"Regions\": {\"901\": /* never closed").contains("not JSON"));
        assert!(told("{\"Regions\": {}").contains("line 1 column"));
        assert!(lint_file(b"K\xe4the").first().is_some_and(|finding| finding.problem.contains("UTF-8")));
        let commented = format!("{{\"Regions\": {{\"901\": {} }} }}", REGION.replace("902", "901"));
        assert!(told(&commented).contains("clients and Headscale reject"), "{}", told(&commented));
    }

    #[test]
    fn a_policy_turns_default_regions_off_with_null() {
        let ours = format!("\"901\": {}", REGION.replace("902", "901"));
        for (regions, count) in [(format!("\"4\": null, {ours}"), 1), ("\"4\": null".to_owned(), 0)] {
            for text in [format!("{{\"derpMap\": {{\"Regions\": {{{regions}}}}}}}"), format!("{{\"Regions\": {{{regions}}}}}")] {
                let Reading { map, findings } = read_file(text.as_bytes());
                assert!(findings.iter().all(|finding| finding.level != Level::Error), "{text}: {findings:?}");
                assert_eq!(map.map(|map| map.regions.len()), Some(count));
            }
        }
    }

    proptest! {
        #[test]
        fn no_text_panics(text in "[\\[\\]{}\",:/*\\\\a9 \n'u.ä\u{2028}-]{0,60}") {
            drop(lint_file(text.as_bytes()));
        }
    }
}
