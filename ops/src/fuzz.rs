//! The fuzz targets of the CLI (`proto/fuzz/README.md`). None of them opens a file.

use std::net::Ipv6Addr;

use causeway_proto::derpmap::{DerpMap, Node};
use causeway_proto::id::RegionId;
use causeway_proto::testing::fuzz::Target;
use clap::Parser;

use crate::base::short_key::ShortKey;
use crate::base::{quote, text};
use crate::cli::args;
use crate::install::apply;
use crate::install::config::{Config, key};
use crate::install::machine::spec::NodeWanted;
use crate::install::setup::change::comments;
use crate::install::setup::ipv6::stable_address;
use crate::install::{derper, guard, local, provider};
use crate::operate::{backup, policy};
use crate::publish::map::Entry;
use crate::publish::{headscale, policy::text as regions};

pub const TARGETS: &[(&str, Target)] = &[
    ("arguments", |data| drop(args::Cli::try_parse_from(String::from_utf8_lossy(data).lines()))),
    ("backup_file", |data| drop(backup::Backup::parse(&String::from_utf8_lossy(data)))),
    ("config_comments", |data| config_comments(&String::from_utf8_lossy(data))),
    ("derper_command", |data| drop(derper::Flags::parse(&[String::from_utf8_lossy(data).into_owned()]))),
    ("entry_name", |data| entry_name(&String::from_utf8_lossy(data))),
    ("headscale_config", |data| headscale_config(&String::from_utf8_lossy(data))),
    ("installer_node", |data| installer_node(&String::from_utf8_lossy(data))),
    ("ipv6_addresses", |data| ipv6_addresses(&String::from_utf8_lossy(data))),
    ("policy_file", |data| policy_file(&String::from_utf8_lossy(data))),
    ("short_key", |data| drop(ShortKey::parse(&String::from_utf8_lossy(data)).map(|key| key.search()))),
    ("tailnet_policy", |data| tailnet_policy(&String::from_utf8_lossy(data))),
    ("terraform_plan", |data| drop(guard::Plan::read(&String::from_utf8_lossy(data)).map(|plan| plan.reasons()))),
    ("terraform_value", |data| drop(provider::plugin::value::decode(data))),
    ("units", causeway_proto::testing::fuzz::units),
];

fn config_comments(text: &str) {
    let Ok(old) = text.parse::<Config>() else { return };
    let mut new = old.clone();
    new.set(key::NAME, "new");
    assert_eq!(comments::keep(&old, new).get(key::NAME).as_deref(), Some("new"));
}

fn entry_name(name: &str) {
    let node = Node { name: name.to_owned(), region_id: RegionId(902), ..Node::default() };
    assert_eq!(Entry::parse(&node).render(), node);
}

fn headscale_config(text: &str) {
    drop(headscale::running::Running::from_page(text.as_bytes()));
    drop((headscale::output::fatal_error(text), headscale::output::unknown_release(text)));
    let file = std::path::Path::new("config.yaml");
    if let Ok(edited) = headscale::config_text::with_setting(file, text, "urls", &vec!["a"].into()) {
        let config = headscale::local::Config::parse(file, &edited).expect("valid");
        assert_eq!(config.list("derp.urls"), ["a"]);
        drop((config.url(), config.metrics_url()));
    }
}

fn installer_node(json: &str) {
    drop(local::spec::NodeSpec::parse(json).map(|spec| spec.overrides()));
    drop((apply::desired::Desired::parse(json), apply::Found::parse(json), apply::Inventory::parse(json)));
    drop(apply::scope::Kept::parse(json));
    if let Ok(Ok(config)) = serde_json::from_str::<NodeWanted>(json).map(|wanted| wanted.config_toml()) {
        assert!(config.parse::<toml::Table>().is_ok(), "{config}");
    }
}

fn ipv6_addresses(listed: &str) {
    let source = Ipv6Addr::new(0x2001, 0xdb8, 0, 1, 0, 0, 0, 1);
    assert!(stable_address(source, listed).is_none_or(|address| address.segments()[..4] == source.segments()[..4]));
}

fn policy_file(file: &str) {
    drop(policy::Document::parse(file).map(|document| document.bundle()));
    if let Ok(table) = file.parse::<toml::Table>() {
        assert_eq!(text::parse_toml::<toml::Table>(&quote::toml(file)).map(|same| same.to_string()), Ok(table.to_string()));
    }
}

fn tailnet_policy(file: &str) {
    let map =
        br#"{"Regions":{"900":{"RegionID":900,"RegionCode":"a","Nodes":[{"Name":"a","RegionID":900,"HostName":"a.test"}]}}}"#;
    let map = DerpMap::from_json(map).expect("valid");
    drop((regions::own_regions(file, "fleet", &map), regions::lost_values(file, &map)));
    drop(regions::with_regions(file, "fleet", &map));
}

#[test]
fn no_target_fails_for_its_corpus_or_for_changed_and_random_bytes() {
    causeway_proto::testing::fuzz::exercise(env!("CARGO_MANIFEST_DIR"), TARGETS);
}
