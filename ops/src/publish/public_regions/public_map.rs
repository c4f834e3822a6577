//! Fetches Tailscale's map, which is not trusted, and copies what clients need of it.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use causeway_proto::derpmap::{self, DerpMap, Node, NodeAddress};
use causeway_proto::id::RegionId;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_proto::text::{abridged, one_line};
use reqwest::Url;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::base::web;
use crate::publish::map::{Entry, Map, Region, Role, Suffix, is_public_id};
use crate::publish::plan::STUN_ENTRIES;
use crate::publish::plan::public::{ENTRIES_MAX, REGIONS_MAX};

/// Interval between fetches of Tailscale's map. It equals Headscale's default for its own refreshes.
const REFRESH_PERIOD: Duration = Duration::from_secs(3 * 3600);
const RETRY_PERIOD: Duration = Duration::from_secs(60);
const LABEL_LEN_MAX: usize = 64;

pub(crate) struct PublicMap {
    url: Url,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    latest: Option<Arc<Latest>>,
    /// The error of the latest attempt.
    failure: Option<String>,
}

pub(in crate::publish) struct Latest {
    /// Tailscale's map, with its regions already converted to copies.
    pub(super) map: Map,
    pub(super) fetched_at: SystemTime,
}

impl PublicMap {
    pub(crate) fn new(url: Url) -> Self {
        Self { url, state: watch::Sender::default() }
    }

    pub(super) fn latest(&self) -> Option<Arc<Latest>> {
        self.state.borrow().latest.clone()
    }

    pub(super) fn failure(&self) -> Option<String> {
        self.state.borrow().failure.clone()
    }

    /// Fetches Tailscale's map. After a failure, the previous map stays.
    pub(crate) async fn refresh(&self) {
        let fetched = web::fetch(self.url.clone(), DERP_MAP_LEN_MAX).await.and_then(|json| parse(&json));
        self.state.send_modify(|state| match fetched {
            Ok(map) => *state = State { latest: Some(Arc::new(Latest { map, fetched_at: SystemTime::now() })), failure: None },
            Err(error) => {
                let why = abridged(&one_line(&format!("{error:#}")));
                state.failure = Some(format!("the link failed to fetch {} ({why})", web::without_secrets(&self.url)));
            }
        });
    }

    pub(crate) async fn keep_refreshing(&self) -> Infallible {
        loop {
            self.refresh().await;
            sleep(if self.failure().is_some() { RETRY_PERIOD } else { REFRESH_PERIOD }).await;
        }
    }
}

fn parse(json: &[u8]) -> anyhow::Result<Map> {
    let public = DerpMap::from_json(json)?;
    let copies = public.regions.iter().filter_map(|(id, region)| copy(*id, region));
    let map = Map::default().with_regions(copies.take(REGIONS_MAX));
    ensure!(!map.regions.is_empty(), "it lists no valid public relay");
    Ok(map)
}

/// A region of Tailscale's map, with only what a client needs to connect. `None` if it is invalid or has no relay.
pub(in crate::publish) fn copy(id: RegionId, public: &derpmap::Region) -> Option<Region> {
    let mut relays: Vec<&Node> = public.nodes.iter().filter(|node| !node.stun_only).collect();
    // Sort the relays, so that a different order in Tailscale's map does not count as a change.
    relays.sort_by_key(|node| (&node.host_name, &node.name));
    let entry = |(index, node): (usize, &Node)| Entry {
        relay: format!("{id}-{}", index + 1),
        role: Role::Public,
        suffix: Suffix::None,
        node: Node {
            region_id: id,
            host_name: node.host_name.clone(),
            cert_name: node.cert_name.clone(),
            ipv4: address(node.ipv4()),
            ipv6: address(node.ipv6()),
            stun_port: -1,
            derp_port: node.derp_port,
            can_port80: node.can_port80,
            ..Node::default()
        },
    };
    let labels = derpmap::Region {
        region_id: id,
        region_code: Some(label(&public.region_code)).filter(|code| !code.is_empty()).unwrap_or_else(|| id.to_string()),
        region_name: label(&public.region_name),
        avoid: public.avoid,
        no_measure_no_home: public.no_measure_no_home,
        ..derpmap::Region::default()
    };
    // Start with placeholders that have no address. A client plans STUN requests for the first entries that have an address, even
    // without a STUN port, and would wait 3 s for their answers.
    let placeholders = (1..=STUN_ENTRIES).map(|number| Entry::placeholder(id, number));
    let has_relay = !relays.is_empty();
    let region =
        Region { labels, entries: placeholders.chain(relays.into_iter().take(ENTRIES_MAX).enumerate().map(entry)).collect() };
    let is_valid = Map::default().with_regions([region.clone()]).render().validate().is_ok();
    (is_valid && is_public_id(id) && has_relay).then_some(region)
}

fn address<A: ToString>(address: NodeAddress<A>) -> String {
    match address {
        NodeAddress::Fixed(address) => address.to_string(),
        NodeAddress::Dns => String::new(),
        NodeAddress::Disabled => "none".to_owned(),
    }
}

fn label(text: &str) -> String {
    text.chars().filter(|c| c.is_alphanumeric() || " -.,()".contains(*c)).take(LABEL_LEN_MAX).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::base::map_file::MapFile;
    use crate::publish::headscale::for_headscale;
    use crate::publish::map::Kind;

    fn parsed(regions: impl IntoIterator<Item = (u64, Value)>) -> anyhow::Result<DerpMap> {
        let regions: serde_json::Map<_, _> = regions.into_iter().map(|(id, region)| (id.to_string(), region)).collect();
        parse(json!({ "Regions": regions }).to_string().as_bytes()).map(|map| map.render())
    }

    #[test]
    fn only_valid_public_relays_are_copied() {
        let region = |nodes: Value| json!({ "RegionCode": "nyc\u{1b}", "Nodes": nodes });
        let good = json!({ "Name": "fra-1", "HostName": "a.example", "IPv4": "192.0.2.1", "InsecureForTests": true });
        let stun = json!({ "Name": "s", "HostName": "s.example", "STUNOnly": true });
        let map = parsed([
            (1, region(json!([stun, good]))),
            (2, region(json!([stun]))),
            (3, region(json!([{ "Name": "3a", "HostName": "not a name" }]))),
            (901, region(json!([good]))),
        ]);
        let entry = json!({ "Name": "1-1@public", "RegionID": 1, "HostName": "a.example", "IPv4": "192.0.2.1", "STUNPort": -1 });
        let [first, second, third] = [1, 2, 3].map(|number| Entry::placeholder(RegionId(1), number).render());
        let expected =
            json!({ "1": { "RegionID": 1, "RegionCode": "nyc", "RegionName": "", "Nodes": [first, second, third, entry] } });
        assert_eq!(json!(map.expect("a map").regions), expected);

        assert!(parsed([]).is_err() && parse(b"<html>").is_err());
        assert_eq!(parsed((1..500).map(|id| (id, region(json!([good]))))).expect("a map").regions.len(), REGIONS_MAX);
    }

    fn region() -> impl Strategy<Value = Value> {
        let node = (".{0,9}", "[a-z.]{1,9}", "|none|192.0.2.7|.{1,9}", -1..70_000, any::<bool>()).prop_map(
            |(name, host, ip, port, flag)| json!({ "Name": name, "HostName": host, "IPv4": ip, "DERPPort": port, "InsecureForTests": flag }),
        );
        (".{0,99}", prop::collection::vec(node, 0..7))
            .prop_map(|(text, nodes)| json!({ "RegionCode": text, "RegionName": text, "Nodes": nodes }))
    }

    proptest! {
        /// The manager would reject an invalid file, and with it the fleet's own regions.
        #[test]
        fn a_copy_is_valid_and_is_read_back_unchanged(regions in prop::collection::vec((0..1000_u64, region()), 1..5)) {
            let Ok(map) = parsed(regions) else { return Ok(()) };
            prop_assert_eq!(map.validate(), Ok(()));
            prop_assert!(Map::parse(&map).entries().all(|entry| entry.node.stun_port == -1 && !entry.node.insecure_for_tests));
            prop_assert!(Map::parse(&map).regions.values().all(|region| region.kind() == Kind::PublicCopy && region.entries.len() <= STUN_ENTRIES + ENTRIES_MAX));
            let file = for_headscale(&json!(map));
            let read = MapFile { source: "map.yaml", bytes: file.as_bytes() }.map().expect("a map");
            prop_assert_eq!(read.regions, map.regions);
        }
    }
}
