//! Reads a DERP map in every form that the commands accept: JSON, Headscale's YAML, and a tailnet policy or a fragment of one.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use causeway_proto::derpmap::lint::{Finding, Level, is_yaml, lint, lint_file, lint_yaml};
use causeway_proto::derpmap::{DerpMap, Region};
use causeway_proto::id::RegionId;
use causeway_proto::text::decode;
use jsonc_parser::ParseOptions;
use jsonc_parser::cst::CstRootNode;
use serde::Deserialize;
use serde_json::{Value, json};

/// A null region removes one of the control server's own.
type Regions = BTreeMap<u64, Option<Region>>;

#[derive(Deserialize)]
struct HeadscaleFile {
    regions: Regions,
}

/// The contents of a file, a URL or standard input.
pub(crate) struct MapFile<'a> {
    /// The path, the URL or `-`.
    pub(crate) source: &'a str,
    pub(crate) bytes: &'a [u8],
}

impl MapFile<'_> {
    /// Errors come first.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        if self.is_url() {
            lint(self.bytes)
        } else if self.has_yaml_name() {
            lint_yaml(self.bytes)
        } else {
            lint_file(self.bytes)
        }
    }

    /// Returns the map, which has at least one region. Only its regions are certain to be read.
    pub(crate) fn map(&self) -> anyhow::Result<DerpMap> {
        self.parse().or_else(|error| match self.findings().first() {
            Some(finding) if finding.level == Level::Error => bail!("{finding}"),
            _ => Err(error),
        })
    }

    /// Clients and Headscale accept only plain JSON from a URL.
    fn is_url(&self) -> bool {
        self.source.contains("://")
    }

    fn has_yaml_name(&self) -> bool {
        Path::new(self.source).extension().is_some_and(|extension| extension == "yaml" || extension == "yml")
    }

    fn parse(&self) -> anyhow::Result<DerpMap> {
        let map = if self.is_url() {
            DerpMap::from_json(self.bytes)?
        } else {
            let text = decode(self.bytes)?;
            let regions = match regions_in_json(&text) {
                Err(_) if self.has_yaml_name() || is_yaml(text.as_bytes()) => {
                    serde_saphyr::from_str::<HeadscaleFile>(&text)?.regions
                }
                regions => regions?,
            };
            let regions = regions.into_iter().filter_map(|(id, region)| Some((RegionId(id), region?)));
            DerpMap { regions: regions.collect(), ..DerpMap::default() }
        };
        map.validate()?;
        (!map.regions.is_empty()).then_some(map).context("the map has no regions")
    }
}

fn regions_in_json(text: &str) -> anyhow::Result<Regions> {
    // The brackets allow a trailing comma, and the braces a fragment such as `"derpMap": {…}`.
    let parse = |text: String| CstRootNode::parse(&text, &ParseOptions::default());
    let root = parse(format!("[{text}\n]")).or_else(|_| parse(format!("[{{{text}\n}}]")))?;
    let root = root.value().and_then(|value| value.to_serde_value()).unwrap_or_default();
    let map = field(&root[0], "derpMap").unwrap_or(&root[0]);
    let regions = match field(map, "RegionID") {
        Some(id) if field(map, "Nodes").is_some() => json!({ id.to_string(): map }),
        Some(id) => json!({ id.to_string(): { "RegionID": id, "RegionCode": "r", "RegionName": "r", "Nodes": [map] } }),
        None => field(map, "Regions").unwrap_or(map).clone(),
    };
    Ok(serde_json::from_value(regions)?)
}

/// Tailscale ignores the case of names.
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object.as_object()?.iter().find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headscale::for_headscale;
    use crate::tailscale::policy::with_regions;

    #[test]
    fn every_form_that_the_linter_accepts_is_read() {
        let node = json!({ "Name": "1", "RegionID": 901, "HostName": "a.example.com", "STUNPort": -1 });
        let region = json!({ "RegionID": 901, "RegionCode": "r", "RegionName": "r", "Nodes": [node] });
        let json = json!({ "Regions": { "901": region } });
        let map = DerpMap::from_json(json.to_string().as_bytes()).expect("a map");
        for text in [
            json.to_string(),
            for_headscale(&json),
            for_headscale(&json).replace('"', "") + "  1: null\n",
            with_regions("// Rules: all.\n{\"acls\": [],}", "relay", &map).expect("a policy"),
            format!("\"derpMap\": {json}, // ours"),
            format!("\"901\": {region},"),
            format!("{region},"),
            node.to_string(),
        ] {
            let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), &wide] {
                let file = MapFile { source: "map", bytes };
                assert!(file.findings().iter().all(|finding| finding.level != Level::Error), "{text}: {:?}", file.findings());
                assert_eq!(file.map().expect(&text), map);
            }
        }
    }

    #[test]
    fn other_files_are_refused_in_the_words_of_the_linter() {
        for (source, text, expected) in [
            ("policy", r#"{"acls": []}"#, "without `derpMap`"),
            ("config.yaml", "derp:\n  paths: []\n", "Headscale's own configuration"),
            ("https://relay.example/derpmap", "regions:\n", "YAML"),
            ("deep", &"[".repeat(100_000), "nested too deeply"),
        ] {
            let error = MapFile { source, bytes: text.as_bytes() }.map().expect_err(source).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
