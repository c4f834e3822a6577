//! Tests of parsing and printing the configuration.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::path::Path;

use super::super::FileConfig;
use crate::base::telemetry::config::LogFormat;

fn parse(text: &str, sets: &[&str]) -> Result<FileConfig, String> {
    let sets: Vec<String> = sets.iter().map(|set| (*set).to_owned()).collect();
    crate::base::config::parse(Path::new("node.toml"), text, &sets).map_err(|error| error.to_string())
}

#[test]
fn an_unknown_key_is_named_with_its_line() {
    let error = parse("name = 'a'\n[region]\nid = 1\ncolour = 'red'\n", &[]).expect_err("unknown key");
    assert!(error.contains("node.toml") && error.contains("colour") && error.contains("line 4"), "{error}");
    let error = parse("[regoin]\nid = 1\n", &[]).expect_err("unknown section");
    assert!(error.contains("regoin") && error.contains("line 1"), "{error}");
}

#[test]
fn overrides_take_toml_values_and_bare_strings_in_order() {
    let sets =
        ["region.id=901", "region.code=a", "discovery.static=[\"h:1\"]", "region.id = 902", "log.format=json", "standalone=true"];
    let config = parse("name = 'x'\n[region]\nid = 5\nname = 'kept'\n", &sets).expect("valid");
    assert_eq!((config.region.id, config.region.code.as_str(), config.region.name.as_str()), (902, "a", "kept"));
    assert_eq!(config.discovery.r#static, ["h:1"]);
    assert!(config.standalone && config.log.format == LogFormat::Json);
}

#[test]
fn overrides_are_taken_as_they_are_typed_where_one_thing_can_be_meant() {
    let sets = ["region.code=901", "region.name=true", "http.trusted_proxies=10.0.0.0/8, fd00::/8", "discovery.static=h:1"];
    let config = parse("", &sets).expect("valid");
    assert_eq!((config.region.code.as_str(), config.region.name.as_str()), ("901", "true"));
    assert_eq!(config.http.trusted_proxies, ["10.0.0.0/8", "fd00::/8"]);
    assert_eq!(config.discovery.r#static, ["h:1"]);
}

#[test]
fn characters_that_only_look_right_are_named() {
    for (text, wanted) in [
        ("standalone = true\nname = \u{201c}fra-1\u{201d}\n", "quote (U+201C)"),
        ("standalone = true\nname =\u{a0}'fra-1'\n", "space (U+00A0)"),
    ] {
        let error = parse(text, &[]).expect_err(wanted);
        assert!(error.contains("line 2") && error.contains(wanted), "{error}");
    }
    assert!(!parse("name = x # \u{201c}a\u{201d}\n[region]\nid = a\n", &[]).expect_err("no value").contains("U+00A0"));
}

#[test]
fn a_bad_override_names_itself() {
    for (set, wanted) in [
        ("region.idd=1", "idd"),
        ("nothing", "KEY=VALUE"),
        ("name.x=1", "`name` is a field"),
        ("region.id=abc", "invalid type"),
        ("=5", "empty"),
    ] {
        let error = parse("name = 'x'", &[set]).expect_err(set);
        assert!(error.contains(&format!("--set {set}")) && error.contains(wanted), "{error}");
    }
}

#[test]
fn the_printed_configuration_parses_back_and_hides_credentials() {
    let text = "name = 'x'\n[otlp]\nendpoint = 'http://user:hunter2@host:4317/v1'\n\
                [admission]\nverify_url = 'https://host/verify?token=hunter2'\n\
                networks = [{ name = 'acme', verify_url = 'https://acme/verify?token=hunter2' }]\n";
    let config = parse(text, &["region.id=7"]).expect("valid");
    let printed = config.to_string();
    assert!(!printed.contains("hunter2") && printed.contains("redacted@host:4317/v1"), "{printed}");
    assert!(printed.contains("https://host/verify?redacted"), "{printed}");
    let mut back = parse(&printed, &[]).expect("printed form is valid");
    back.otlp = config.otlp.clone();
    back.admission = config.admission.clone();
    assert_eq!(back, config);
}
