//! Finds the error and the version in what Headscale has printed.

use std::ops::RangeInclusive;

use serde_json::Value;

/// The minor versions of 0.x whose pages, settings and shuffle the manager knows.
const KNOWN_RELEASES: RangeInclusive<u64> = 27..=30;

/// Whether Headscale has answered that it lacks a subcommand.
pub(crate) fn is_unknown_command(printed: &str) -> bool {
    printed.contains("unknown command \"")
}

/// The last fatal error in a log, on one line and without its time.
pub(crate) fn fatal_error(log: &str) -> Option<String> {
    let lines: Vec<&str> = log.lines().collect();
    for (at, line) in lines.iter().enumerate().rev() {
        // With `log.format: json`.
        if let Ok(entry) = serde_json::from_str::<Value>(line)
            && entry["level"] == "fatal"
        {
            let parts: Vec<&str> = ["message", "error"].into_iter().filter_map(|field| entry[field].as_str()).collect();
            return Some(parts.join(": "));
        }
        if let Some(first) = line.strip_prefix("Error: ").or_else(|| Some(line.split_once(" FTL ")?.1)) {
            // A list of errors continues on further lines, until the next start logs a time.
            let rest = lines[at + 1..].iter().take_while(|line| !line.starts_with(|c: char| c.is_ascii_digit() || c == '{'));
            let words: Vec<&str> = [&first].into_iter().chain(rest).flat_map(|line| line.split_whitespace()).collect();
            return Some(words.join(" "));
        }
    }
    None
}

/// The release that `printed` names. A development build has none.
fn release_in(printed: &str) -> Option<semver::Version> {
    let mut words = printed.lines().next()?.split([' ', '"']);
    let version = words.find_map(|word| semver::Version::parse(word.trim_start_matches('v')).ok())?;
    ((version.major, version.minor) != (0, 0)).then_some(version)
}

/// Whether `printed` names Headscale 0.30 or later, which has new settings, new commands and the policy API.
pub(crate) fn is_since_0_30(printed: &str) -> Option<bool> {
    release_in(printed).map(|version| (version.major, version.minor) >= (0, 30))
}

/// A warning, if `printed` names a release that we do not know.
pub(crate) fn unknown_release(printed: &str) -> Option<String> {
    let version = release_in(printed)?;
    if (version.major, version.minor, version.patch) == (0, 27, 0) {
        return Some(
            "Headscale 0.27.0 orders each region's entries at random, so there is no failover: upgrade Headscale".to_owned(),
        );
    }
    if version.major == 0 && KNOWN_RELEASES.contains(&version.minor) {
        return None;
    }
    let (oldest, newest) = KNOWN_RELEASES.into_inner();
    let remedy = if version.major == 0 && version.minor < oldest { "upgrade Headscale" } else { "look for a newer Causeway" };
    Some(format!(
        "this release of Causeway knows Headscale 0.{oldest} to 0.{newest}, but not {version}, so failover and the checks before a \
         restart may not work: {remedy}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_fatal_error_is_found() {
        for (log, expected) in [
            ("Error: old\n2027-01-01T00:00:00Z INF starting\nError: no user\n", Some("no user")),
            ("Error: invalid:\n  a\n  b\n2027-01-01T00:00:00Z INF starting", Some("invalid: a b")),
            ("2027-01-01T00:00:00Z FTL root.go:57 > failed error=\"denied\"", Some("root.go:57 > failed error=\"denied\"")),
            (r#"{"level":"fatal","error":"in use","message":"no STUN"}"#, Some("no STUN: in use")),
            ("2027-01-01T00:00:00Z ERR a client left\n{\"level\":\"info\"}", None),
        ] {
            assert_eq!(fatal_error(log).as_deref(), expected, "{log}");
        }
    }

    #[test]
    fn only_releases_outside_the_known_range_are_reported() {
        for (printed, remedy) in [
            ("0.26.1", Some("upgrade Headscale")),
            ("headscale version v0.27.0", Some("upgrade Headscale")),
            ("headscale version v0.27.1\ncommit: 1.2.3", None),
            (r#"{"version":"v0.29.8","commit":"a"}"#, None),
            ("headscale version v0.30.0-beta.1", None),
            ("headscale version v1.28.0", Some("look for a newer Causeway")),
            ("headscale version dev", None),
            ("headscale version v0.0.0-20260101000000-0123456789ab", None),
        ] {
            let warning = unknown_release(printed);
            assert_eq!(warning.as_ref().and_then(|warning| warning.rsplit(": ").next()), remedy, "{printed}");
        }
    }

    proptest::proptest! {
        #[test]
        fn an_error_is_found_after_any_log(log in "(?s).*", error in "[a-z]{1,8}( [a-z]{1,8}){0,4}") {
            assert_eq!(fatal_error(&format!("{log}\nError: {error}\n")), Some(error));
        }
    }
}
