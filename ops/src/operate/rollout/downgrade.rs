//! What clients would lose through a rollback to a release before 0.4.0.

use causeway_proto::checks::Code;
use causeway_rpc::wire::monitor::Health;
use causeway_rpc::wire::v1;
use semver::Version;

fn is_before_0_4(to: &str) -> bool {
    Version::parse(to).is_ok_and(|to| (to.major, to.minor) < (0, 4))
}

/// Why `node` must keep its release for now. The text completes the sentence "the rollout cannot continue while".
pub(super) fn obstacle(status: &v1::ClusterStatus, node: &str, to: &str) -> Option<String> {
    let mut findings = status.health.iter().flat_map(|health| &health.findings).filter(|finding| finding.node == node);
    let serves_previous =
        findings.any(|finding| matches!(Code::named(&finding.code), Some(Code::PreviousEntryServed | Code::EntryPostponed)));
    (serves_previous && is_before_0_4(to)).then(|| {
        format!(
            "clients may still dial a previous entry of {node}, which release {to} cannot serve: give them the new map (see \
             `causeway status`), or accept their outage (--even-if-crowded)"
        )
    })
}

pub(super) fn warning(health: &Health, to: &str) -> Option<String> {
    let is_managed = health.map_links.iter().any(|link| link.server == "managed_headscale");
    (is_managed && is_before_0_4(to)).then(|| {
        format!(
            "warning: release {to} cannot manage Headscale. If Headscale's server gets it, new maps reach clients only if you \
             have run `causeway link --unmanage` there first"
        )
    })
}

#[cfg(test)]
mod tests {
    use causeway_rpc::wire::monitor::{Finding, MapLink};

    use super::*;

    #[test]
    fn only_an_earlier_release_loses_previous_entries_and_the_manager() {
        let findings = vec![Finding { code: "previous_entry_served".to_owned(), node: "a-1".to_owned(), ..Finding::default() }];
        let map_links = vec![MapLink { server: "managed_headscale".to_owned(), ..MapLink::default() }];
        let health = Health { findings, map_links, ..Health::default() };
        let status = v1::ClusterStatus { health: Some(health.clone()), ..Default::default() };
        assert!(obstacle(&status, "a-1", "0.3.0+abc").is_some() && warning(&health, "0.3.0").is_some());
        assert_eq!(obstacle(&status, "b-1", "0.3.0"), None);
        assert_eq!((obstacle(&status, "a-1", "0.4.0"), warning(&health, "0.4.0")), (None, None));
    }
}
