//! The fuzz targets of the node, its control plane and the client (`proto/fuzz/README.md`).

// Included by path, because these modules are private to their crates, which are built without coverage instrumentation.
#[path = "../../../proto/dial/src/shortcut/pairs.rs"]
mod pairs;
#[path = "../../client/src/probe/bridge/route.rs"]
mod route;

use causeway_client::Proxy;
use causeway_control::presence::{Command, Table};
use causeway_proto::testing::fuzz::Target;

use crate::admin::operator;
use crate::base::telemetry;
use crate::dataplane::{forward, mesh};
use crate::server::{admission, http};

pub const TARGETS: &[(&str, Target)] = &[
    ("burst_scan", forward::burst_tail::fuzz::burst_scan),
    ("config", super::settings::fuzz::config),
    ("connect_to", connect_to),
    ("entries_file", super::entries::file::fuzz),
    ("history_file", causeway_control::testing::fuzz_history_file),
    ("http_target", http::request::fuzz),
    ("key_list", admission::list::fuzz),
    ("otlp_headers", telemetry::headers::fuzz),
    ("presence_log", presence_log),
    ("record_splitter", mesh::large_reads::fuzz),
    ("route_table", route_table),
    ("urls", urls),
    ("user_agent", operator::server::fuzz),
];

fn connect_to(data: &[u8]) {
    let places = pairs::parse(&String::from_utf8_lossy(data)).unwrap_or_default();
    assert!(places.iter().flatten().all(|(host, port)| !host.is_empty() && *port != 0));
}

fn presence_log(data: &[u8]) {
    drop(Table::from_blocks(data.split(|byte| *byte == 0xfe)));
    if let Ok(encoded) = Command::decode(data).map(|command| command.encode()) {
        assert_eq!(Command::decode(&encoded).ok().map(|command| command.encode()), Some(encoded));
    }
}

fn route_table(data: &[u8]) {
    for (_, device) in String::from_utf8_lossy(data).lines().filter_map(route::parse_default) {
        assert!(!device.is_empty() && !device.contains(char::is_whitespace));
    }
}

fn urls(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (url, no_proxy) = text.split_once('\n').unwrap_or((&text, ""));
    drop((causeway_client::parse_http_url(url), Proxy::new(url).map(|proxy| proxy.bypassed_for(no_proxy))));
    drop(url.parse::<crate::admin::monitor::WebhookUrl>());
}

#[test]
fn no_target_fails_for_its_corpus_or_for_changed_and_random_bytes() {
    causeway_proto::testing::fuzz::exercise(env!("CARGO_MANIFEST_DIR"), TARGETS);
}

#[cfg(test)]
proptest::proptest! {
    #[test]
    fn only_a_default_route_yields_its_gateway(ipv4: [u8; 4], ipv6: [u8; 16], device in "[!-~]{1,15}", metric: u32, len in 1..=32_u32) {
        for prefix_len in [0, len] {
            let expected = |gateway: std::net::IpAddr| (prefix_len == 0).then_some((gateway, device.as_str()));

            let (gateway, mask) = (u32::from_ne_bytes(ipv4), u32::MAX.unbounded_shl(32 - prefix_len).to_be());
            let line = format!("{device}\t00000000\t{gateway:08X}\t0003\t0\t0\t{metric}\t{mask:08X}\t0\t0\t0  ");
            proptest::prop_assert_eq!(route::parse_default(&line), expected(ipv4.into()));

            let (gateway, any) = (u128::from_be_bytes(ipv6), "0".repeat(32));
            let line = format!("{any} {prefix_len:02x} {any} 00 {gateway:032x} {metric:08x} 00000001 00000000 00000003 {device:>8}");
            proptest::prop_assert_eq!(route::parse_default(&line), expected(ipv6.into()));
        }
    }
}
