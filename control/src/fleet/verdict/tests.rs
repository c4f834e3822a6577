use causeway_rpc::wire::peer::FailedCheck;
use proptest::prelude::*;
use proptest::sample::select;
use v1::Verdict::{Failing, Maintenance, Unverified, Verified};

use super::*;

const TARGET: u64 = 0;
const PROOFS: [Proof; 8] =
    [Proof::Dns, Proof::Port, Proof::Tls, Proof::Login, Proof::Relay, Proof::TrustedCa, Proof::Ipv6, Proof::StunIpv4];

/// Where a check that fails has passed before.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Passed {
    Never,
    Elsewhere,
    BeforeMove,
    Here,
}

fn passes(by: u64) -> Observation {
    Observation {
        by: NodeId(by),
        by_name: format!("n{by}"),
        is_current: true,
        passed: PROOFS.into(),
        failed: Vec::new(),
        is_contradicted: false,
    }
}

/// As in the prober, the essential checks after a failed one are not tried.
fn fail(seen: &mut Observation, proof: Proof, before: Passed) {
    let is_skipped = |later: Proof| proof.is_essential() && later.is_essential() && later > proof;
    if seen.passed.remove(&proof) {
        seen.passed.retain(|later| !is_skipped(*later));
        seen.failed.retain(|later| !is_skipped(later.proof()));
        let (passed_before, passed_elsewhere) = (before == Passed::Here, before != Passed::Never);
        let (code, detail) = ("port_refused".to_owned(), String::new());
        let passed_before_move = before == Passed::BeforeMove;
        seen.failed.push(FailedCheck { proof: proof.into(), code, detail, passed_before, passed_elsewhere, passed_before_move });
    }
}

fn fails(by: u64, proof: Proof, before: Passed) -> Observation {
    let mut seen = passes(by);
    fail(&mut seen, proof, before);
    seen
}

fn probed(probes: impl Into<Vec<Observation>>) -> Evidence {
    let probes = probes.into();
    Evidence {
        node: NodeId(TARGET),
        name: "n0".to_owned(),
        reach: Reach::Direct,
        off_mesh: OffMesh::Silent,
        last_sighting: None,
        sees_majority: true,
        is_leased: false,
        is_alone: probes.iter().all(|seen| seen.by.0 == TARGET),
        is_stun_only: false,
        has_clients: false,
        works_for_clients: false,
        has_lost_clients: false,
        is_admission_verified: false,
        has_open_network: false,
        is_admission_fault_tolerable: false,
        is_region_closed: false,
        absence: None,
        link: None,
        faults: Vec::new(),
        refusals: Vec::new(),
        degradations: Vec::new(),
        probes,
    }
}

fn failure(code: Code) -> Finding {
    Finding { severity: Severity::Failure, ..code.of_node(NodeId(TARGET), String::new()) }
}

/// The state, the service and the number of findings.
fn outcome(evidence: &Evidence) -> (v1::Verdict, Service, usize) {
    let verdict = judge(evidence);
    (verdict.state, verdict.service, verdict.findings.len())
}

#[test]
fn a_check_that_used_to_pass_fails_the_node_but_one_prober_does_not_change_the_map() {
    let closed = |by| fails(by, Proof::Port, Passed::Here);
    assert_eq!(outcome(&probed([passes(1), passes(2)])), (Verified, Service::Usable, 0));
    assert_eq!(outcome(&probed([closed(1), passes(2)])), (Verified, Service::Usable, 1));
    assert_eq!(outcome(&probed([closed(1), passes(TARGET)])), (Failing, Service::Doubtful, 1));
    assert_eq!(outcome(&probed([closed(TARGET)])), (Failing, Service::Doubtful, 1));
    assert_eq!(outcome(&probed([closed(1), closed(TARGET)])), (Failing, Service::Broken, 1));
    assert_eq!(outcome(&Evidence { has_clients: true, ..probed([closed(1), closed(2)]) }), (Failing, Service::Broken, 1));
    assert_eq!(outcome(&probed([1, 2].map(|by| fails(by, Proof::TrustedCa, Passed::Here)))), (Failing, Service::Doubtful, 1));
    for partial in [Proof::Ipv6, Proof::StunIpv4] {
        assert_eq!(outcome(&probed([1, 2].map(|by| fails(by, partial, Passed::Here)))), (Failing, Service::Usable, 1));
    }
}

#[test]
fn a_fault_between_the_servers_is_a_warning_while_the_node_works_for_clients() {
    let working = |probes: &[Observation]| Evidence { works_for_clients: true, has_clients: true, ..probed(probes) };
    let closed = |by| fails(by, Proof::Port, Passed::Here);
    let evidence = working(&[closed(1), closed(2), fails(TARGET, Proof::Port, Passed::Never)]);
    assert_eq!(outcome(&evidence), (Verified, Service::Usable, 1));
    assert!(judge(&evidence).findings[0].message.ends_with("between the servers, including its MTU"));
    assert_eq!(
        outcome(&working(&[closed(1), closed(TARGET)])),
        (Failing, Service::Broken, 1),
        "its own probe crosses no such path"
    );

    let mut expired = [1, 2].map(|by| fails(by, Proof::Tls, Passed::Here));
    expired.iter_mut().for_each(|seen| seen.failed[0].code = "certificate_expired".to_owned());
    assert_eq!(outcome(&working(&expired)), (Failing, Service::Broken, 1));
    assert!(judge(&working(&[fails(1, Proof::Ipv6, Passed::Here)])).findings[0].message.contains("node `n1` over IPv6: "));
}

#[test]
fn a_lone_node_that_has_lost_hairpinning_only_warns_while_it_works_for_clients() {
    let alone = |works_for_clients, proof, code: &str| {
        let mut seen = fails(TARGET, proof, Passed::Here);
        code.clone_into(&mut seen.failed[0].code);
        Evidence { has_clients: true, works_for_clients, ..probed([seen]) }
    };
    for (proof, code) in [(Proof::Port, "port_unreachable"), (Proof::StunIpv4, "stun_unanswered")] {
        assert_eq!(outcome(&alone(true, proof, code)), (Verified, Service::Usable, 1));
        assert!(judge(&alone(true, proof, code)).findings[0].message.contains("its own address"));
        assert_eq!(outcome(&alone(false, proof, code)).0, Failing);
    }
    assert_eq!(outcome(&alone(true, Proof::Dns, "dns_no_address")).0, Failing);
}

#[test]
fn the_silence_of_its_clients_confirms_a_single_failed_probe() {
    let with =
        |has_lost_clients, passed| judge(&Evidence { has_lost_clients, ..probed([fails(1, Proof::Port, passed)]) }).listener;
    assert_eq!(with(false, Passed::Here), Service::Doubtful);
    assert_eq!(with(true, Passed::Here), Service::Broken);
    assert_eq!(with(true, Passed::Never), Service::Usable);
}

#[test]
fn a_check_that_never_passed_fails_the_node_only_with_two_witnesses_and_no_clients() {
    let no_hairpin = probed([fails(TARGET, Proof::Port, Passed::Never)]);
    assert_eq!(outcome(&no_hairpin), (Unverified, Service::Usable, 1));
    assert_eq!(outcome(&Evidence { has_clients: true, ..no_hairpin }), (Verified, Service::Usable, 0));
    assert_eq!(outcome(&probed([1, 2].map(|by| fails(by, Proof::Port, Passed::Never)))), (Unverified, Service::Usable, 1));
    let mut behind_proxy = fails(TARGET, Proof::Login, Passed::Never);
    behind_proxy.failed[0].code = "upgrade_dropped".to_owned();
    assert_eq!(outcome(&probed([behind_proxy])), (Failing, Service::Doubtful, 1));

    let witness = |by| fails(by, Proof::Port, Passed::Elsewhere);
    assert_eq!(outcome(&probed([witness(1), witness(2)])), (Failing, Service::Doubtful, 1));
    assert_eq!(outcome(&probed([witness(1), witness(2), passes(3)])), (Verified, Service::Usable, 0));
    assert_eq!(outcome(&Evidence { has_clients: true, ..probed([witness(1), witness(2)]) }), (Verified, Service::Usable, 1));
    let private_ca = [1, 2].map(|by| fails(by, Proof::TrustedCa, Passed::Elsewhere));
    assert_eq!(outcome(&probed(private_ca.clone())), (Unverified, Service::Usable, 1));
    assert_eq!(outcome(&Evidence { has_clients: true, ..probed(private_ca) }), (Verified, Service::Usable, 1));
}

#[test]
fn a_check_that_broke_with_a_move_fails_the_node_until_a_client_arrives() {
    let moved = |by, proof| probed([fails(by, proof, Passed::BeforeMove)]);
    assert_eq!(outcome(&moved(1, Proof::Port)), (Failing, Service::Doubtful, 1));
    assert_eq!(outcome(&Evidence { has_clients: true, ..moved(1, Proof::Port) }), (Verified, Service::Usable, 1));
    assert_eq!(outcome(&moved(TARGET, Proof::Dns)), (Failing, Service::Doubtful, 1));
    assert_eq!(outcome(&moved(TARGET, Proof::Port)), (Unverified, Service::Usable, 1));
}

#[test]
fn a_restart_keeps_failures_and_voids_proofs() {
    let restarted = |seen| probed([Observation { is_current: false, ..seen }, passes(TARGET)]);
    let verdict = judge(&restarted(passes(1)));
    assert_eq!((verdict.findings[0].code, verdict.proofs.len()), (Code::NodeNotSynced, 0));
    assert_eq!(judge(&Evidence { is_leased: true, ..restarted(passes(1)) }).state, Maintenance);
    assert_eq!(judge(&Evidence { is_leased: true, ..restarted(fails(1, Proof::Port, Passed::Here)) }).state, Failing);
}

#[test]
fn a_shared_admission_fault_fails_the_node_and_leaves_the_map() {
    let own = Evidence { degradations: vec![failure(Code::AdmissionUnavailable)], ..probed([passes(1)]) };
    assert_eq!(outcome(&own), (Failing, Service::Broken, 1));
    assert_eq!(outcome(&Evidence { is_admission_fault_tolerable: true, ..own }), (Failing, Service::Doubtful, 1));
}

#[test]
fn a_broken_source_fails_the_node_only_if_no_network_is_left() {
    for code in [Code::AdmissionUnavailable, Code::ApprovalsWithdrawn] {
        let all = Evidence { degradations: vec![failure(code)], ..probed([passes(1)]) };
        let verdict = judge(&all);
        assert_eq!((verdict.state, verdict.listener, verdict.has_own_fault), (Failing, Service::Usable, false));
        assert_eq!(against_readiness(all.clone()).is_empty(), code == Code::ApprovalsWithdrawn);
        let one = Evidence { has_open_network: true, is_admission_verified: true, ..all };
        assert!(!judge(&one).proofs.contains(&Proof::Admission));
        assert_eq!(outcome(&one), (Verified, Service::Usable, 1));
        assert_eq!(against_readiness(one), []);
    }
}

#[test]
fn a_port_that_only_one_prober_misses_may_be_that_probers_fault() {
    let names_prober = |probes: &[Observation]| {
        let evidence = Evidence { probes: probes.to_vec(), ..probed([passes(1)]) };
        judge(&evidence).findings[0].message.contains("outgoing firewall")
    };
    let mut probes = [fails(1, Proof::Port, Passed::Here), fails(2, Proof::Port, Passed::Here)];
    for probe in &mut probes {
        probe.failed[0].code = "port_unreachable".to_owned();
    }
    assert!(names_prober(&probes[..1]));
    assert!(!names_prober(&probes));
}

#[test]
fn new_logins_outweigh_one_prober_but_not_two() {
    let closed = |by| fails(by, Proof::Port, Passed::Here);
    let contradicted = |by| Observation { is_contradicted: true, ..closed(by) };
    let old_clients = Evidence { has_clients: true, ..probed([closed(1), passes(TARGET)]) };
    assert_eq!(outcome(&old_clients), (Failing, Service::Doubtful, 1));
    for own in [passes(TARGET), fails(TARGET, Proof::Port, Passed::Never)] {
        assert_eq!(outcome(&probed([contradicted(1), own])), (Verified, Service::Usable, 1));
    }
    for second in [closed(TARGET), contradicted(2)] {
        assert_eq!(outcome(&probed([contradicted(1), second])), (Failing, Service::Broken, 1));
    }
}

#[test]
fn a_node_that_may_be_cut_off_says_that_it_cannot_tell() {
    for (sees_majority, off_mesh, expected) in [
        (true, OffMesh::Silent, (Failing, Accepting::No)),
        (true, OffMesh::Runs, (Failing, Accepting::Yes)),
        (false, OffMesh::Gone, (Failing, Accepting::No)),
        (false, OffMesh::Silent, (v1::Verdict::Unknown, Accepting::Unknown)),
        (false, OffMesh::Runs, (v1::Verdict::Unknown, Accepting::Yes)),
    ] {
        let absence = Some(failure(Code::NodeUnreachable));
        let verdict = judge(&Evidence { reach: Reach::Down, sees_majority, off_mesh, absence, ..probed([passes(1)]) });
        assert_eq!((verdict.state, verdict.accepting), expected);
        assert_eq!(verdict.findings[0].message.contains("cannot tell"), expected.1 == Accepting::Unknown);
        assert!(verdict.has_own_fault && !verdict.availability.works(), "it passes no gate, and takes no clients");
    }
}

#[test]
fn a_node_that_serves_under_a_lease_accepts_clients() {
    let verdict = judge(&Evidence { is_leased: true, ..probed([passes(1)]) });
    assert_eq!((verdict.availability, verdict.accepting), (Availability::Maintenance, Accepting::Yes));
}

fn broken_link() -> BrokenLink {
    BrokenLink { finding: failure(Code::LinkDown), has_other_address: false, loses_packets: false }
}

#[test]
fn a_broken_link_fails_the_node_only_if_clients_lose_it_too() {
    let cut = |reach, link, seen| outcome(&Evidence { reach, link: Some(link), ..probed([seen]) });
    for reach in [Reach::Direct, Reach::Indirect, Reach::Undialable] {
        assert_eq!(cut(reach, broken_link(), passes(1)), (Verified, Service::Usable, 1));
    }
    let in_region = BrokenLink { loses_packets: true, ..broken_link() };
    assert_eq!(cut(Reach::Direct, in_region.clone(), passes(1)), (Verified, Service::Usable, 1));
    assert_eq!(cut(Reach::Undialable, in_region, passes(1)), (Failing, Service::Withdrawn, 1));
    let moved = BrokenLink { has_other_address: true, ..broken_link() };
    assert_eq!(cut(Reach::Direct, moved, fails(1, Proof::Port, Passed::Here)), (Failing, Service::Doubtful, 1));
}

#[test]
fn a_packet_that_is_lost_on_a_broken_link_neither_blames_nor_acquits_the_listener() {
    let mut unlinked = fails(1, Proof::Relay, Passed::Here);
    unlinked.failed[0].code = "packet_lost".to_owned();
    unlinked.ignore_lost_packet();
    assert_eq!(outcome(&probed([unlinked.clone()])), (Verified, Service::Usable, 0));
    assert_eq!(outcome(&probed([unlinked, fails(2, Proof::Relay, Passed::Here)])), (Failing, Service::Doubtful, 1));
}

#[test]
fn a_full_node_fails_only_if_its_region_has_no_room_and_stays_in_the_map() {
    let full = Evidence { degradations: vec![Code::NodeFull.of_fleet(String::new())], ..probed([passes(1)]) };
    assert_eq!(outcome(&full), (Unverified, Service::Usable, 1), "earlier probes do not verify a closed port");
    assert_eq!(outcome(&Evidence { has_clients: true, ..full.clone() }), (Verified, Service::Usable, 1));
    assert_eq!(outcome(&Evidence { is_region_closed: true, ..full }), (Failing, Service::Usable, 1));
}

#[derive(Debug, Clone)]
enum Fault {
    /// A check stops passing at one prober.
    Check(usize, Proof),
    ProberDies(usize),
    Reach(Reach),
    Link,
    Log,
    Certificate,
    Admission,
    ClientsLeave,
    Restart,
}

impl Fault {
    fn any() -> impl Strategy<Value = Self> {
        prop_oneof![
            8 => (0..4_usize, select(&PROOFS[..])).prop_map(|(by, proof)| Self::Check(by, proof)),
            1 => (1..4_usize).prop_map(Self::ProberDies),
            1 => select(vec![Reach::Down, Reach::Undialable, Reach::Indirect]).prop_map(Self::Reach),
            2 => select(vec![Self::Link, Self::Log, Self::Certificate, Self::Admission, Self::ClientsLeave, Self::Restart]),
        ]
    }

    fn apply(&self, evidence: &mut Evidence) {
        match *self {
            Self::Check(by, proof) => {
                evidence.probes.iter_mut().skip(by).take(1).for_each(|seen| fail(seen, proof, Passed::Here))
            }
            // A node that only awaits a probe has no fault to keep.
            Self::ProberDies(by) => {
                for seen in evidence.probes.iter_mut().skip(by).take(1).filter(|seen| seen.is_current) {
                    *seen = Observation::of_lost_prober(seen.by, &seen.by_name, seen.failed.clone());
                }
            }
            // Stopping a node is what a lease is for, so it is no fault.
            Self::Reach(Reach::Down) if evidence.is_leased => {}
            Self::Reach(Reach::Down) => (evidence.reach, evidence.absence) = (Reach::Down, Some(failure(Code::NodeUnreachable))),
            Self::Reach(reach) => (evidence.reach, evidence.link) = (evidence.reach.min(reach), Some(broken_link())),
            Self::Link => evidence.link = Some(broken_link()),
            Self::Log => evidence.faults.push(failure(Code::RaftFault)),
            Self::Certificate => evidence.refusals.push(failure(Code::CertificateUnusable)),
            Self::Admission => evidence.degradations.push(failure(Code::AdmissionUnavailable)),
            Self::ClientsLeave => (evidence.has_clients, evidence.works_for_clients) = (false, false),
            Self::Restart => evidence.probes.iter_mut().for_each(|seen| seen.is_current = false),
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn a_further_fault_never_improves_the_verdict(
        never_passed in prop::collection::vec(
            prop::option::of((select(&PROOFS[..]), select(vec![Passed::Never, Passed::Elsewhere, Passed::BeforeMove]))),
            1..=4,
        ),
        [is_leased, has_clients, is_stun_only, has_open_network, is_admission_fault_tolerable, works_for_clients] in any::<[bool; 6]>(),
        faults in prop::collection::vec(Fault::any(), 1..10),
    ) {
        let probes = never_passed.into_iter().zip(TARGET..).map(|(failed, by)| match failed {
            Some((proof, before)) => fails(by, proof, before),
            None => passes(by),
        });
        let has_clients = has_clients || works_for_clients;
        let mut evidence =
            Evidence { is_leased, has_clients, is_stun_only, has_open_network, is_admission_fault_tolerable, works_for_clients, ..probed(Vec::from_iter(probes)) };
        for fault in faults {
            let before = judge(&evidence);
            fault.apply(&mut evidence);
            let after = judge(&evidence);
            prop_assert!(
                after.state <= before.state && after.service <= before.service && after.proofs.is_subset(&before.proofs),
                "{fault:?} turns {before:#?} into {after:#?}"
            );
        }
    }
}

#[test]
fn a_lost_address_replaces_the_failed_probes_and_is_not_reported_while_they_pass() {
    let moved = |probe| Evidence { degradations: vec![Code::AddressChanged.of_fleet(String::new())], ..probed([probe]) };
    let unreachable = moved(fails(TARGET, Proof::Port, Passed::Here));
    assert_eq!(outcome(&unreachable), (Failing, Service::Doubtful, 1));
    assert_eq!(judge(&unreachable).findings[0].code, Code::AddressChanged);
    let reached = || moved(passes(TARGET + 1));
    assert_eq!(outcome(&Evidence { is_alone: false, ..reached() }), (Verified, Service::Usable, 0));
    assert_eq!(judge(&Evidence { is_alone: true, ..reached() }).findings[0].code, Code::AddressChanged);
}
