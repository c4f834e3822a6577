//! Predicts whether clients accept this node's certificate, given the node's entry in the DERP map.

use std::sync::Arc;
use std::time::SystemTime;

use causeway_control::balancer_entry;
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_proto::id::RegionId;
use tokio::sync::watch;

use super::leaf::{Issuer, Leaf, Validity};
use super::status::{CertificateStatus, Fault};
use crate::server::listener::advertise::Advertise;

/// What a `CertName` that pins a certificate starts with.
pub(super) const PIN_PREFIX: &str = "sha256-raw:";

/// How clients verify the server's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Check {
    /// Clients accept any certificate.
    Nothing,
    /// Clients check only the validity period.
    Dates,
    /// The certificate must cover this name or address.
    Name(String),
    /// The certificate must have this digest, and cover the name as well.
    Pin { digest: String, name: String },
}

impl Check {
    fn of(host_name: &str, cert_name: &str, insecure: bool) -> Self {
        if let Some(digest) = cert_name.strip_prefix(PIN_PREFIX) {
            Self::Pin { digest: digest.to_ascii_lowercase(), name: host_name.to_owned() }
        } else if insecure {
            Self::Nothing
        } else {
            Self::Name(if cert_name.is_empty() { host_name } else { cert_name }.to_owned())
        }
    }
}

/// What is between clients and this node according to the configuration, and so whether they see its certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Front {
    /// Clients connect directly.
    Open,
    /// Clients dial a port other than the bound one, so something either forwards their connections or terminates TLS.
    OtherPort,
    /// A proxy that terminates TLS is configured.
    Proxy,
}

/// What clients expect of the certificate.
#[derive(Debug)]
pub(crate) struct Expected {
    region: RegionId,
    /// The check that follows from the node's configuration.
    own: Check,
    /// The check that follows from the DERP map, which may list only the load balancer in front of this node.
    check: Check,
    front: Front,
    maps: Option<watch::Receiver<Option<Arc<DerpMap>>>>,
}

impl Default for Expected {
    /// Checks only the validity period.
    fn default() -> Self {
        Self { region: RegionId(0), own: Check::Dates, check: Check::Dates, front: Front::Open, maps: None }
    }
}

/// Whether real clients have accepted a certificate. They may do so although it does not match the node's own DERP map, because
/// their map may be hand-written and use another name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trial {
    /// Clients have not had time to reconnect yet.
    UnderWay,
    Passed,
    Failed,
}

/// When clients can use a certificate, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Prospect {
    Never,
    Later,
    Now,
}

impl Expected {
    /// Derives the expectations from what the node in `region` advertises, its bound DERP port, and the published maps. `proxied`
    /// is true if a proxy that terminates TLS is configured.
    #[must_use]
    pub(crate) fn new(
        region: RegionId,
        advertise: &Advertise,
        derp_port: u16,
        proxied: bool,
        maps: watch::Receiver<Option<Arc<DerpMap>>>,
    ) -> Self {
        let own = Check::of(&advertise.host_name, &advertise.cert_name, advertise.insecure_for_tests);
        let front = match advertise.derp_port {
            _ if proxied => Front::Proxy,
            Some(port) if port != derp_port => Front::OtherPort,
            Some(_) | None => Front::Open,
        };
        let mut expected = Self { region, check: own.clone(), own, front, maps: Some(maps) };
        expected.follow_map();
        expected
    }

    pub(super) fn of_entry(entry: &Node) -> Self {
        Self { check: Check::of(&entry.host_name, &entry.cert_name, entry.insecure_for_tests), ..Self::default() }
    }

    #[cfg(test)]
    pub(super) fn by_name(name: &str) -> Self {
        Self { check: Check::Name(name.to_owned()), ..Self::default() }
    }

    /// Updates the check from the latest map. If the map lists a load balancer for the node's region, clients verify that name.
    /// Returns false while there is no map.
    pub(super) fn follow_map(&mut self) -> bool {
        let Some(maps) = &mut self.maps else { return true };
        let map = maps.borrow_and_update();
        let Some(map) = map.as_ref() else { return false };
        // Keep the previous check while the region is absent from the map.
        if map.regions.contains_key(&self.region) {
            self.check = match balancer_entry(map, self.region) {
                Some(node) => Check::of(&node.host_name, &node.cert_name, node.insecure_for_tests),
                None => self.own.clone(),
            };
        }
        true
    }

    /// Whether clients verify the certificate at all.
    pub(super) const fn is_checked(&self) -> bool {
        !matches!(self.check, Check::Nothing)
    }

    /// Why clients that connect directly reject a certificate, or `None` if they accept it.
    pub(super) fn fault(&self, leaf: &Leaf, now: SystemTime) -> Option<Fault> {
        if let Some(why) = leaf.malformed {
            return Some(Fault::Malformed { why });
        }
        let name = match &self.check {
            Check::Nothing => return None,
            Check::Dates => None,
            Check::Pin { digest, .. } if *digest != leaf.digest => return Some(Fault::OtherPin { digest: leaf.digest.clone() }),
            Check::Name(name) | Check::Pin { name, .. } => Some(name),
        };
        if let Some(wanted) = name.filter(|name| !leaf.is_for(name)).cloned() {
            let names: Vec<String> = leaf.names().into_iter().collect();
            return Some(if names.is_empty() { Fault::CommonNameAlone { wanted } } else { Fault::OtherName { wanted, names } });
        }
        // A pinned certificate needs no trusted issuer.
        let needs_trusted_issuer = matches!(self.check, Check::Name(_));
        if needs_trusted_issuer && !leaf.is_for_servers {
            return Some(Fault::NotForServers);
        }
        let issuer = leaf.issuer.as_ref().filter(|_| needs_trusted_issuer);
        if let Some(fault) = issuer.and_then(lasting_fault) {
            return Some(fault);
        }
        fault_by_date(leaf, now).or_else(|| issuer_out_of_date(issuer?, now))
    }

    /// As [`Self::fault`], for the certificate in use. If clients accept it despite a permanent fault such as a wrong name, a
    /// fault in its dates is reported instead.
    pub(super) fn fault_in_use(&self, leaf: &Leaf, now: SystemTime, trial: Trial) -> Option<Fault> {
        let fault = self.fault(leaf, now)?;
        let is_known_otherwise = self.front == Front::Open && trial == Trial::Passed && fault.is_permanent();
        Some(fault_by_date(leaf, now).filter(|_| is_known_otherwise).unwrap_or(fault))
    }

    /// Returns the fault of the replacement certificate `other`, if it would serve clients worse than `in_use`.
    pub(super) fn worse(&self, other: &Leaf, in_use: &Leaf, now: SystemTime, trial: Trial) -> Option<Fault> {
        let by_another_name = trial == Trial::Passed && self.fault(in_use, now).is_some_and(|fault| fault.is_permanent());
        let before = if by_another_name { Prospect::Now } else { self.prospect(in_use, now) };
        if self.prospect(other, now) < before {
            let is_as_good = by_another_name && in_use.names().is_subset(&other.names());
            return self.fault(other, now).filter(|_| !is_as_good);
        }
        // Detect a new chain that omits the certificate of the same CA, as when `cert.pem` is installed in place of
        // `fullchain.pem`.
        let (issuer, before) = (other.issuer.as_ref()?, in_use.issuer.as_ref()?);
        let is_lost =
            issuer.name == before.name && issuer.shown.is_none() && before.shown.is_some_and(|shown| now < shown.not_after);
        let counts = matches!(self.check, Check::Name(_)) && self.prospect(in_use, now) == Prospect::Now;
        (is_lost && counts).then(|| Fault::IssuerMissing { issuer: issuer.name.clone() })
    }

    /// The status that results from a fault, given what is in front of the node and whether clients have accepted the
    /// certificate.
    pub(super) fn standing(&self, fault: Option<Fault>, since: SystemTime, trial: Trial) -> CertificateStatus {
        let Some(fault) = fault else { return CertificateStatus::Usable };
        match (self.front, fault.is_permanent(), trial) {
            // Clients may be using a name that only the proxy knows.
            (Front::OtherPort | Front::Proxy, true, _) | (Front::Open, true, Trial::Passed) => CertificateStatus::Usable,
            (Front::Proxy, false, _) | (Front::Open, true, Trial::UnderWay) => CertificateStatus::Doubtful { fault, since },
            (Front::Open, true, Trial::Failed) | (Front::Open | Front::OtherPort, false, _) => {
                CertificateStatus::Unusable { fault, since }
            }
        }
    }

    fn prospect(&self, leaf: &Leaf, now: SystemTime) -> Prospect {
        let standing = self.standing(self.fault(leaf, now), now, Trial::Failed);
        match standing.fault() {
            None => Prospect::Now,
            Some((Fault::NotValidYet { .. }, _)) => Prospect::Later,
            Some(_) => Prospect::Never,
        }
    }
}

fn fault_by_date(leaf: &Leaf, now: SystemTime) -> Option<Fault> {
    let Validity { not_before, not_after } = leaf.validity;
    match now {
        now if now >= not_after => Some(Fault::Expired { at: not_after, problem: None }),
        now if now < not_before => Some(Fault::NotValidYet { from: not_before }),
        _ => None,
    }
}

fn lasting_fault(issuer: &Issuer) -> Option<Fault> {
    if issuer.is_outdated {
        return Some(Fault::OutdatedSignature);
    }
    let is_missing = issuer.shown.is_none() && issuer.is_intermediate;
    is_missing.then(|| Fault::IssuerMissing { issuer: issuer.name.clone() })
}

fn issuer_out_of_date(issuer: &Issuer, now: SystemTime) -> Option<Fault> {
    let Validity { not_before: from, not_after: to } = issuer.shown?;
    (now < from || now >= to).then(|| Fault::IssuerOutOfDate { issuer: issuer.name.clone(), from, to })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use causeway_proto::derpmap::{Node, Region};

    use super::*;

    const NOW: SystemTime = SystemTime::UNIX_EPOCH;

    fn leaf(names: &[&str]) -> Leaf {
        Leaf {
            validity: Validity { not_before: NOW, not_after: NOW + Duration::from_secs(100) },
            dns_names: names.iter().map(|name| (*name).to_owned()).collect(),
            addresses: Vec::new(),
            is_for_servers: true,
            digest: "ab12".to_owned(),
            malformed: None,
            issuer: None,
        }
    }

    /// As [`leaf`], but signed by a CA. With `shown`, the chain includes the CA's certificate, which expires after that many
    /// seconds.
    fn issued(name: &str, shown: Option<u64>) -> Leaf {
        let shown = shown.map(|seconds| Validity { not_before: NOW, not_after: NOW + Duration::from_secs(seconds) });
        let issuer = Issuer { name: "CN=Authority".to_owned(), shown, is_intermediate: false, is_outdated: false };
        Leaf { issuer: Some(issuer), ..leaf(&[name]) }
    }

    fn expected(host_name: &str, cert_name: &str, front: Front) -> Expected {
        let own = Check::of(host_name, cert_name, false);
        Expected { region: RegionId(1), check: own.clone(), own, front, maps: None }
    }

    fn reason(expected: &Expected, leaf: &Leaf) -> &'static str {
        expected.fault(leaf, NOW).map_or("none", |fault| fault.reason())
    }

    #[test]
    fn clients_check_the_name_of_the_map_or_its_pin_or_nothing() {
        let relay = leaf(&["relay.example"]);
        for (host_name, cert_name, leaf, wanted) in [
            ("relay.example", "", &relay, "none"),
            ("www.example", "", &relay, "other_name"),
            ("www.example", "relay.example", &relay, "none"),
            ("relay.example", "www.example", &relay, "other_name"),
            ("relay.example", "", &leaf(&[]), "common_name_alone"),
            ("relay.example", "sha256-raw:AB12", &relay, "none"),
            ("relay.example", "sha256-raw:cd34", &relay, "other_pin"),
            ("www.example", "sha256-raw:ab12", &relay, "other_name"),
            ("relay.example", "", &Leaf { is_for_servers: false, ..relay.clone() }, "not_for_servers"),
        ] {
            assert_eq!(reason(&expected(host_name, cert_name, Front::Open), leaf), wanted, "{host_name} {cert_name}");
        }
        let check = Check::of("www.example", "", true);
        assert_eq!(Expected { check, ..Expected::default() }.fault(&relay, NOW + Duration::from_secs(1000)), None);
    }

    #[test]
    fn clients_must_get_from_a_certificate_to_an_authority_that_they_know() {
        let with = |shown, is_intermediate, is_outdated| {
            let mut leaf = issued("relay.example", shown);
            leaf.issuer = leaf.issuer.map(|issuer| Issuer { is_intermediate, is_outdated, ..issuer });
            leaf
        };
        let malformed = Leaf { malformed: Some("for a reason"), ..leaf(&["relay.example"]) };
        for (leaf, by_name, by_pin) in [
            (with(Some(10), true, false), "none", "none"),
            // The issuer may be a root that clients trust.
            (with(None, false, false), "none", "none"),
            (with(None, true, false), "issuer_missing", "none"),
            (with(Some(0), false, false), "issuer_out_of_date", "none"),
            (with(Some(10), false, true), "outdated_signature", "none"),
            (malformed, "malformed", "malformed"),
        ] {
            assert_eq!(reason(&expected("relay.example", "", Front::Open), &leaf), by_name);
            assert_eq!(reason(&expected("relay.example", "sha256-raw:ab12", Front::Open), &leaf), by_pin);
        }
    }

    #[test]
    fn a_certificate_gives_way_to_none_that_clients_can_do_less_with() {
        let (relay, now) = (expected("relay.example", "", Front::Open), NOW + Duration::from_secs(1));
        let worse =
            |in_use: &Leaf, other: &Leaf, trial| relay.worse(other, in_use, now, trial).map_or("no", |fault| fault.reason());
        let (good, alias, both) = (leaf(&["relay.example"]), leaf(&["alias.example"]), leaf(&["www.example", "alias.example"]));
        let over = Leaf { validity: Validity { not_before: NOW, not_after: now }, ..good.clone() };
        for (in_use, other, trial, expected) in [
            (&good, &good, Trial::Passed, "no"),
            (&good, &alias, Trial::Passed, "other_name"),
            (&good, &over, Trial::Passed, "expired"),
            (&over, &alias, Trial::Passed, "no"),
            // Clients know the node by a name that its own map does not have.
            (&alias, &good, Trial::Passed, "no"),
            (&alias, &both, Trial::Passed, "no"),
            (&alias, &leaf(&["www.example"]), Trial::Passed, "other_name"),
            (&alias, &leaf(&["www.example"]), Trial::Failed, "no"),
            // `cert.pem` in place of `fullchain.pem`.
            (&issued("relay.example", Some(10)), &issued("relay.example", None), Trial::Passed, "issuer_missing"),
            (&issued("relay.example", Some(1)), &issued("relay.example", None), Trial::Passed, "no"),
            (&issued("relay.example", None), &issued("relay.example", None), Trial::Passed, "no"),
            (&issued("relay.example", Some(10)), &good, Trial::Passed, "no"),
        ] {
            assert_eq!(worse(in_use, other, trial), expected, "{:?} for {:?}, {trial:?}", other.dns_names, in_use.dns_names);
        }
        let is_over = relay.fault_in_use(&alias, NOW + Duration::from_secs(100), Trial::Passed).expect("a fault");
        assert_eq!(is_over.reason(), "expired", "whatever the name");
    }

    #[test]
    fn what_a_proxy_may_know_better_sends_nobody_away() {
        let (relay, over) = (leaf(&["relay.example"]), NOW + Duration::from_secs(101));
        let standing = |front, host_name, now, trial| {
            let expected = expected(host_name, "", front);
            match expected.standing(expected.fault(&relay, now), now, trial) {
                CertificateStatus::Usable => "usable",
                CertificateStatus::Doubtful { .. } => "doubtful",
                CertificateStatus::Unusable { .. } => "unusable",
            }
        };
        for (front, other_name, expired) in [
            (Front::Open, "unusable", "unusable"),
            (Front::OtherPort, "usable", "unusable"),
            (Front::Proxy, "usable", "doubtful"),
        ] {
            assert_eq!(standing(front, "www.example", NOW, Trial::Failed), other_name, "{front:?}");
            for trial in [Trial::UnderWay, Trial::Passed, Trial::Failed] {
                assert_eq!(standing(front, "relay.example", over, trial), expired, "{front:?}");
            }
        }
        assert_eq!(standing(Front::Open, "www.example", NOW, Trial::UnderWay), "doubtful");
        assert_eq!(standing(Front::Open, "www.example", NOW, Trial::Passed), "usable");
    }

    #[test]
    fn behind_a_balancer_its_name_counts_for_as_long_as_the_map_says_so() {
        let (maps, receiver) = watch::channel(None);
        let mut expected = Expected { maps: Some(receiver), ..expected("a-1.example", "", Front::Open) };
        let (own, shared) = (leaf(&["a-1.example"]), leaf(&["relay.example"]));
        assert!(!expected.follow_map());
        assert_eq!((reason(&expected, &own), reason(&expected, &shared)), ("none", "other_name"));

        let node = |name: &str, host_name: &str| Node { name: name.into(), host_name: host_name.into(), ..Node::default() };
        let map = |nodes| {
            let region = Region { nodes, ..Region::default() };
            Some(Arc::new(DerpMap { regions: [(RegionId(1), region)].into(), ..DerpMap::default() }))
        };
        maps.send_replace(map(vec![node("balanced@1", "relay.example")]));
        assert!(expected.follow_map());
        assert_eq!((reason(&expected, &own), reason(&expected, &shared)), ("other_name", "none"));
        // All nodes of the region are temporarily out of the map.
        maps.send_replace(Some(Arc::default()));
        assert!(expected.follow_map());
        assert_eq!(reason(&expected, &shared), "none");
        maps.send_replace(map(vec![node("a-1", "a-1.example")]));
        assert!(expected.follow_map());
        assert_eq!(reason(&expected, &own), "none");
    }
}
