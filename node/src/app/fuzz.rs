//! The fuzz targets of the node, its control plane and the client (`proto/fuzz/README.md`).

use causeway_client::Proxy;
use causeway_control::presence::{Command, Table};
use causeway_proto::testing::fuzz::Target;

use crate::base::telemetry;
use crate::dataplane::{forward, mesh};
use crate::server::{admission, http};

pub const TARGETS: &[(&str, Target)] = &[
    ("burst_scan", forward::followers::fuzz::burst_scan),
    ("config", super::settings::fuzz::config),
    ("entries_file", super::entries::file::fuzz),
    ("history_file", causeway_control::testing::fuzz_history_file),
    ("http_target", http::request::fuzz),
    ("key_list", admission::list::fuzz),
    ("otlp_headers", telemetry::headers::fuzz),
    ("presence_log", presence_log),
    ("record_splitter", mesh::large_reads::fuzz),
    ("urls", urls),
];

fn presence_log(data: &[u8]) {
    drop(Table::from_blocks(data.split(|byte| *byte == 0xfe)));
    if let Ok(encoded) = Command::decode(data).map(|command| command.encode()) {
        assert_eq!(Command::decode(&encoded).ok().map(|command| command.encode()), Some(encoded));
    }
}

fn urls(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (url, no_proxy) = text.split_once('\n').unwrap_or((&text, ""));
    drop((causeway_client::parse_http_url(url), Proxy::new(url).map(|proxy| proxy.bypassed_for(no_proxy))));
}

#[test]
fn no_target_fails_for_its_corpus_or_for_changed_and_random_bytes() {
    causeway_proto::testing::fuzz::exercise(env!("CARGO_MANIFEST_DIR"), TARGETS);
}
