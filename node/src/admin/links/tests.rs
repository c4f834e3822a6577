#![allow(clippy::unwrap_used, reason = "tests")]

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use causeway_proto::checks::Code;
use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;
use causeway_proto::network::NetworkId;
use causeway_rpc::wire::peer::LinkRecords;
use causeway_rpc::wire::tokens::{ControlServer, Delivery, Host, MapChange, MapReport};
use proptest::prelude::*;

use super::entries::FleetEntries;
use super::failover::Relay;
use super::link::Network;
use super::records::{Reception, Records};
use super::report::{CHANGES_MAX, MAP_LEN_MAX, PROBLEM_LEN_MAX, PROBLEMS_MAX, Report, SILENT_MAX};
use super::{Link, leads_to};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const REGION: RegionId = RegionId(901);

fn entry(host: &str) -> Node {
    Node { name: host.to_owned(), region_id: REGION, host_name: host.to_owned(), ..Node::default() }
}

/// The fleet's map has the host `new`.
fn map(host: &str) -> DerpMap {
    let region = Region { region_id: REGION, region_code: "fra".to_owned(), nodes: vec![entry(host)], ..Region::default() };
    DerpMap { regions: [(REGION, region)].into(), ..DerpMap::default() }
}

/// `away` is a member that the map does not list.
fn fleet() -> FleetEntries {
    FleetEntries { map: map("new").into(), members: vec![entry("new"), entry("away")] }
}

fn report(written: &str, served: &str) -> MapReport {
    MapReport {
        interval_ms: 30_000,
        written: map(written).to_json().into(),
        served: map(served).to_json().into(),
        delivery: if written == served { Delivery::Current } else { Delivery::Behind }.into(),
        ..MapReport::default()
    }
}

const fn server(kernel: u64) -> Host {
    Host { kernel, namespace: 0 }
}

/// The link runs on server 0.
fn relay(name: &str, on: u64) -> Relay {
    Relay {
        name: name.to_owned(),
        entries: vec![entry(name)],
        host: Some(server(on)),
        can_take_over: true,
        used_families: [true, false],
        families: [true, false],
    }
}

/// A managed Headscale serves these regions, as in "a b | b a".
fn failover_report(regions: &str) -> MapReport {
    let region = |(id, hosts): (u64, &str)| {
        let region_id = RegionId(id);
        let nodes =
            hosts.split_whitespace().map(|host| Node { name: format!("{host}@{id}"), region_id, ..entry(host) }).collect();
        (region_id, Region { region_id, region_code: id.to_string(), nodes, ..Region::default() })
    };
    let served = DerpMap { regions: (901..).zip(regions.split('|')).map(region).collect(), ..DerpMap::default() };
    MapReport {
        server: ControlServer::ManagedHeadscale.into(),
        served: served.to_json().into(),
        failover: true,
        failover_obstacle: Some(String::new()),
        ..report("new", "new")
    }
}

impl Records {
    /// An empty `reason` means failover.
    #[track_caller]
    fn expect_failover(&self, relays: &[Relay], reason: &str) {
        let summary = self.link().unwrap().summary(relays);
        assert!(summary.failover == reason.is_empty() && summary.no_failover_because.contains(reason), "{summary:?}");
    }

    fn with(report: &MapReport) -> Self {
        let mut records = Self::default();
        records.poll(Some(report));
        records
    }

    fn poll(&mut self, report: Option<&MapReport>) {
        self.record_request("t", ADDRESS, Some(server(0)), report.map(Report::sanitised), 0);
    }

    fn keep_polling(&mut self, polls: usize, report: Option<&MapReport>) {
        for _ in 0..polls {
            self.wait(30, Reception::Full);
            self.poll(report);
        }
    }

    fn wait(&mut self, seconds: u64, reception: Reception) {
        self.advance(Duration::from_secs(seconds), reception, &fleet());
    }

    fn link(&self) -> Option<Link> {
        let network = Network { id: NetworkId::of("lab"), key: "lab".to_owned(), name: "lab".to_owned() };
        Link::new("t".to_owned(), network, self.by_token["t"].clone(), &fleet())
    }

    #[track_caller]
    fn expect(&self, state: &str, served: &str, codes: &[Code]) {
        let link = self.link().unwrap();
        let summary = link.summary(&[]);
        let found: Vec<Code> = link.findings(&[]).iter().map(|finding| finding.code).collect();
        assert_eq!((&*summary.state, &*summary.served, &*found), (state, served, codes));
    }
}

#[test]
fn an_entry_leads_to_a_node_unless_what_clients_dial_or_verify_has_changed() {
    let current = Node { ipv4: "192.0.2.1".to_owned(), ..entry("a") };
    assert!(leads_to(&Node { derp_port: 443, stun_port: -1, ..entry("A") }, &current) && leads_to(&current, &current));
    for held in [
        entry("b"),
        Node { derp_port: 8443, ..entry("a") },
        Node { cert_name: "sha256-raw:00".to_owned(), ..entry("a") },
        Node { ipv4: "192.0.2.2".to_owned(), ..entry("a") },
        Node { stun_only: true, ..entry("a") },
    ] {
        assert!(!leads_to(&held, &current), "{held:?}");
    }
}

#[test]
fn silence_counts_only_while_the_fleet_would_notice_a_request() {
    let mut records = Records::with(&report("new", "new"));
    records.wait(3_600, Reception::Down);
    records.wait(100, Reception::Full);
    records.expect("unknown", "unknown", &[]);
    records.wait(20, Reception::Full);
    records.expect("dead", "unknown", &[Code::MapLinkDead]);
    records.poll(Some(&report("new", "new")));
    records.expect("alive", "current", &[]);
}

#[test]
fn neither_dry_runs_nor_a_single_run_leave_a_dead_link() {
    let mut records = Records::default();
    for _ in 0..5 {
        records.keep_polling(3, None);
        records.wait(200, Reception::Full);
        assert!(records.link().is_none());
    }
    for (host, served, codes) in [("new", "unknown", &[][..]), ("old", "behind", &[Code::MapBehind])] {
        records.poll(Some(&MapReport { interval_ms: 0, ..report(host, "old") }));
        records.wait(200, Reception::Full);
        records.expect("finished", served, codes);
    }
}

#[test]
fn a_delay_is_reported_once_it_needs_the_operator() {
    Records::with(&report("new", "old")).expect("alive", "behind", &[Code::MapBehind]);
    for sent in [report("old", "old"), MapReport { server: ControlServer::ManagedHeadscale.into(), ..report("new", "old") }] {
        let mut records = Records::with(&sent);
        records.keep_polling(4, Some(&sent));
        records.expect("alive", "updating", &[]);
        assert!(records.link().unwrap().summary(&[relay("new", 1)]).no_working_entry);
        records.keep_polling(2, Some(&sent));
        records.expect("alive", "behind", &[Code::MapBehind]);
        // A warning does not explain the delay.
        records.poll(Some(&MapReport { warnings: vec!["note".to_owned()], ..sent.clone() }));
        records.expect("alive", "behind", &[Code::MapLinkProblem, Code::MapBehind]);
        records.poll(Some(&MapReport { problems: vec!["why".to_owned()], ..sent }));
        records.expect("alive", "behind", &[Code::MapLinkProblem]);
    }
}

#[test]
fn only_a_link_from_the_same_address_replaces_a_silent_one() {
    let mut old = Records::with(&report("old", "old"));
    let mut new = Records::with(&report("new", "new"));
    old.wait(20, Reception::Full);
    assert!(!new.link().unwrap().replaces(&old.link().unwrap()));
    old.wait(200, Reception::Full);
    assert!(new.link().unwrap().replaces(&old.link().unwrap()));
    new.record_request("t", [192, 0, 2, 1].into(), None, None, 0);
    assert!(!new.link().unwrap().replaces(&old.link().unwrap()));
}

#[test]
fn a_request_at_a_node_that_lacks_the_report_does_not_erase_it() {
    let mut first = Records::with(&report("new", "new"));
    let mut second = Records::default();
    second.record_request("t", ADDRESS, None, None, u64::MAX / 2);
    first.merge(&second.update_for(&first.outline()));
    first.expect("alive", "current", &[]);
    first.wait(200, Reception::Full);
    first.expect("dead", "unknown", &[Code::MapLinkDead]);
}

#[test]
fn a_control_server_can_be_behind_with_an_unknown_map() {
    let records = Records::with(&MapReport { served: Vec::new().into(), ..report("new", "old") });
    records.expect("alive", "behind", &[Code::MapBehind]);
    assert!(records.link().unwrap().served.is_none());
}

#[test]
fn only_a_failover_map_may_keep_an_unlisted_member() {
    for (regions, failover, served) in
        [("new away", true, "current"), ("new gone", true, "updating"), ("new away", false, "updating")]
    {
        let report = failover_report(regions);
        Records::with(&MapReport { written: report.served.clone(), failover, ..report }).expect("alive", served, &[]);
    }
}

#[test]
fn the_summary_has_the_latest_change_and_restart_as_bounded_text() {
    let change = |at_us| MapChange { at_us, is_restart: at_us % 2 == 0, text: format!("change\x1b[2J {at_us}") };
    let sent =
        MapReport { changes: (1..=100).map(change).collect(), silent: vec!["a\n".to_owned(); 100], ..report("new", "new") };
    let link = Records::with(&sent).link().unwrap();
    let summary = link.summary(&[]);
    assert_eq!((link.changes().len(), summary.silent.len()), (CHANGES_MAX, SILENT_MAX));
    assert_eq!((summary.changed_at_us, summary.restarted_at_us), (99, 100));
    assert!(summary.change.ends_with(" 99") && !(summary.change + &summary.silent.concat()).contains(char::is_control));
}

#[test]
fn a_served_region_needs_no_code() {
    let mut served = map("old");
    served.regions.get_mut(&REGION).unwrap().region_code.clear();
    assert!(Report::sanitised(&MapReport { served: served.to_json().into(), ..report("new", "old") }).served.is_some());
}

#[test]
fn an_oversized_map_is_unknown() {
    let padded = [map("new").to_json(), vec![b' '; MAP_LEN_MAX]].concat();
    Records::with(&MapReport { served: padded.into(), ..report("new", "new") }).expect("alive", "unknown", &[]);
}

#[test]
fn failover_needs_a_working_substitute_on_another_server_in_every_region() {
    let full = Relay { can_take_over: false, ..relay("b", 2) };
    for (served, relays, reason) in [
        ("a b | b a", vec![relay("a", 1), relay("b", 2)], ""),
        ("a b", vec![relay("a", 1), relay("b", 2)], ""),
        ("a b c | b c a | c a b", vec![relay("a", 1), relay("b", 2)], ""),
        ("a", vec![relay("a", 1)], "could replace `a`:"),
        ("a b | b a", vec![relay("a", 1)], "could replace `a`:"),
        ("a b | b a", vec![relay("a", 1), full], "could replace `a`:"),
        ("a b | b a", vec![relay("a", 1), relay("b", 1)], "could replace `a`, `b`:"),
        ("a b | b", vec![relay("a", 1), relay("b", 2)], "substitute for `b` in region 902:"),
        ("a b | b a", vec![relay("a", 1), relay("b", 0)], "Headscale runs on the server of `b`:"),
        ("a b | b a", vec![relay("c", 1)], "no working relay"),
    ] {
        Records::with(&failover_report(served)).expect_failover(&relays, reason);
    }
}

#[test]
fn failover_needs_a_link_that_can_deliver_a_map_now() {
    let (relays, good) = ([relay("a", 1), relay("b", 2)], || failover_report("a b | b a"));
    let names = || vec!["no names".to_owned()];
    for (sent, reason) in [
        (MapReport { problems: names(), warnings: names(), ..good() }, ""),
        (MapReport { failover_obstacle: None, ..good() }, ""),
        (MapReport { failover_obstacle: Some("held back".to_owned()), ..good() }, "held back"),
        (MapReport { server: ControlServer::Headscale.into(), ..good() }, "--manage"),
        (MapReport { failover: false, ..good() }, "--failover"),
        (MapReport { delivery: Delivery::Unknown.into(), ..good() }, "unknown"),
        (MapReport { interval_ms: 0, ..good() }, "no link"),
    ] {
        Records::with(&sent).expect_failover(&relays, reason);
    }
    let mut records = Records::with(&good());
    records.wait(60, Reception::Full);
    records.expect_failover(&relays, "not reporting");
    assert!(records.link().unwrap().summary(&relays).failover_map);
}

#[test]
fn addresses_decide_who_shares_a_server_only_if_a_host_is_unknown() {
    let inside = |namespace| Some(Host { namespace, ..server(1) });
    let relay = Relay { host: inside(7), ..relay("192.0.2.1", 1) };
    for (link, address, is_beside) in [
        (inside(7), "10.0.0.2", true),
        (inside(0), "10.0.0.2", true),
        (inside(8), "10.0.0.2", false),
        (Some(server(2)), "192.0.2.1", false),
        (None, "192.0.2.1", true),
        (None, "192.0.2.2", false),
    ] {
        assert_eq!(relay.is_beside(link, address), is_beside, "{link:?} at {address}");
    }
}

#[test]
fn a_map_without_a_relay_is_one_finding_unless_the_report_may_be_outdated() {
    let codes = |sent: &MapReport| -> Vec<Code> {
        Records::with(sent).link().unwrap().findings(&[relay("new", 1)]).iter().map(|finding| finding.code).collect()
    };
    assert_eq!(codes(&report("new", "old")), [Code::MapWithoutRelay]);
    assert_eq!(
        codes(&MapReport { served: DerpMap::default().to_json().into(), ..report("new", "old") }),
        [Code::MapWithoutRelay]
    );
    assert_eq!(codes(&MapReport { interval_ms: 0, ..report("new", "old") }), [Code::MapBehind]);
    assert_eq!(codes(&MapReport { delivery: Delivery::Unknown.into(), ..report("new", "old") }), []);
}

proptest! {
    #[test]
    fn the_latest_report_wins_whatever_the_clocks_say(requests in prop::collection::vec((0..2usize, 0..1u64 << 60, "[ab]"), 1..20)) {
        let mut nodes = [Records::default(), Records::default()];
        let mut stale = LinkRecords::default();
        for (at, now_us, host) in requests {
            nodes[at].record_request("t", ADDRESS, None, Some(Report::sanitised(&report(&host, &host))), now_us);
            let update = nodes[at].update_for(&nodes[1 - at].outline());
            nodes[1 - at].merge(&update);
            nodes[1 - at].merge(&stale);
            stale = update;
            prop_assert_eq!(&*nodes[1 - at].link().unwrap().served.unwrap(), &map(&host));
        }
    }

    #[test]
    fn any_report_is_bounded_and_passes_between_nodes_unchanged(
        written: Vec<u8>,
        served: Vec<u8>,
        delivery in -1..4,
        problems in prop::collection::vec("(?s).{0,600}", 0..12),
    ) {
        let sent = MapReport { written: written.into(), served: served.into(), delivery, warnings: problems.clone(), problems, ..MapReport::default() };
        let kept = Report::sanitised(&sent).message;
        prop_assert_eq!(&kept.warnings, &kept.problems);
        prop_assert!(kept.problems.len() <= PROBLEMS_MAX);
        prop_assert!(kept.problems.iter().all(|text| text.len() <= PROBLEM_LEN_MAX && !text.contains(char::is_control)));
        prop_assert_eq!(&Report::sanitised(&kept).message, &kept);
    }
}

#[test]
fn a_substitute_must_have_the_address_family_of_the_connected_clients() {
    let region = Region { nodes: vec![entry("a"), entry("b")], ..Default::default() };
    let served = DerpMap { regions: [(region.region_id, region)].into(), ..DerpMap::default() };
    let a = Relay { used_families: [true; 2], families: [true; 2], ..relay("a", 1) };
    let gap = super::failover::missing_substitute(&served, &[a.clone(), relay("b", 2)]);
    assert!(gap.is_some_and(|gap| gap.starts_with("clients use `a` over IPv6")));
    assert_eq!(super::failover::missing_substitute(&served, &[a, Relay { families: [true; 2], ..relay("b", 2) }]), None);
}
