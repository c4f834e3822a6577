//! Verifies the changed entries of a map as a client would, before they are published.

use std::net::IpAddr;
use std::time::Duration;

use causeway_client::probe::{self, Check};
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::checks::Code;
use futures::future::join_all;
use futures::{StreamExt, stream};

use super::map::{Entry, Map};
use super::roots::Roots;
use crate::observe::doctor::{self, explain, is_unreachable};

const CHECKS_AT_ONCE: usize = 16;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Verified {
    /// The verified map. An entry that is held back keeps its published version, or is absent if it has none.
    pub(super) map: Map,
    pub(super) held_back: Vec<String>,
    pub(super) warnings: Vec<String>,
}

enum Outcome {
    Passed,
    /// The cause may be this machine or its network.
    Unknown(String),
    /// Clients would fail too.
    Failed(String),
}

impl Outcome {
    fn of_failed(check: &Check) -> Self {
        if is_unreachable(check) || check.code == Some(Code::ClockWrong) {
            Self::Unknown(explain(check))
        } else {
            Self::Failed(explain(check))
        }
    }
}

pub(super) async fn verify(roots: &Roots, map: Map, published: &Map) -> Verified {
    let (known, mut changed): (Vec<Endpoint>, Vec<Endpoint>) =
        (published.entries().filter_map(Entry::server).collect(), Vec::new());
    for endpoint in map.entries().filter_map(Entry::server) {
        if !known.contains(&endpoint) && !changed.contains(&endpoint) {
            changed.push(endpoint);
        }
    }
    let mut checks =
        stream::iter(&changed).map(async |endpoint| (endpoint, examine(roots, endpoint, &known).await)).buffered(CHECKS_AT_ONCE);
    let (mut verified, mut held) = (Verified { map, ..Verified::default() }, Vec::new());
    while let Some((endpoint, outcome)) = checks.next().await {
        match outcome {
            Outcome::Passed => {}
            Outcome::Unknown(why) => verified.warnings.push(format!("warning: {endpoint} cannot be verified from here: {why}")),
            Outcome::Failed(why) => {
                verified.held_back.push(format!("{endpoint} is held back: {why}"));
                held.push(Some(endpoint.clone()));
            }
        }
    }
    verified.map.regions.retain(|id, region| {
        let before = published.entries_of(*id);
        let has_relay = |entries: &[Entry]| entries.iter().any(|entry| !entry.node.stun_only);
        let had_relay = has_relay(&region.entries);
        let usable = |entry: Entry| {
            if held.contains(&entry.server()) {
                before.iter().find(|old| old.is_version_of(&entry)).cloned()
            } else {
                Some(entry)
            }
        };
        region.entries = std::mem::take(&mut region.entries).into_iter().filter_map(usable).collect();
        if had_relay && !has_relay(&region.entries) {
            region.entries = before.iter().filter(|old| !old.is_copy()).cloned().collect();
        }
        !region.entries.is_empty()
    });
    verified
}

/// The relays whose host name leads to their published addresses, and to no other address of those families.
pub(super) async fn named_relays(map: &Map) -> Vec<String> {
    let check = async |entry: &Entry| {
        let name = &entry.node.host_name;
        let published =
            Some(Vec::from_iter(entry.addresses())).filter(|all| !all.is_empty() && name.parse::<IpAddr>().is_err())?;
        let mut found = probe::dns::publishable_addresses_within(name, LOOKUP_TIMEOUT).await;
        found.retain(|found| published.iter().any(|address| address.is_ipv4() == found.is_ipv4()));
        (!found.is_empty() && found.iter().all(|found| published.contains(found))).then(|| entry.relay.clone())
    };
    join_all(map.own_entries().map(check)).await.into_iter().flatten().collect()
}

/// Why a relay's direct port (`--own-port`) should not be listed before its reverse proxy.
///
/// Unlike other entries, the port is held back if it is unreachable, unless the proxy is unreachable too, as behind a NAT without
/// hairpinning.
pub(super) async fn own_port_obstacle(roots: &Roots, own: &Endpoint, proxy: &Endpoint) -> Option<String> {
    match examine(roots, own, &[]).await {
        Outcome::Passed => None,
        Outcome::Failed(why) => Some(why),
        Outcome::Unknown(why) => {
            let at_proxy = probe::check_certificate(&doctor::client(None).ok()?, proxy).await;
            (!is_unreachable(&at_proxy)).then_some(why)
        }
    }
}

async fn examine(roots: &Roots, endpoint: &Endpoint, published: &[Endpoint]) -> Outcome {
    let mut client = match doctor::client(None) {
        Ok(client) => client,
        Err(unusable_proxy) => return Outcome::Unknown(unusable_proxy.to_string()),
    };
    // Check the certificate first, because the node does not count a failure of this check as a client's rejection of its
    // certificate.
    let mut certificate = probe::check_certificate(&client, endpoint).await;
    if let (Some(Code::CertificateUntrusted), Some(ca)) = (certificate.code, roots.ca()) {
        client = client.trust(ca.clone());
        certificate = probe::check_certificate(&client, endpoint).await;
    }
    match certificate.code {
        Some(Code::CertificateUntrusted) if loses_pin(&client, endpoint, published).await => Outcome::Failed(
            "the entry has lost the pin by which clients trust its certificate: set it in advertise.cert_name".to_owned(),
        ),
        Some(Code::CertificateUntrusted) if !matches!(roots, Roots::Given(_)) => {
            examine_without_ca(&client, endpoint, &certificate).await
        }
        // The next check distinguishes a silent proxy from a silent server.
        Some(Code::TlsFailed) if probe::proxy_for(&client, endpoint).is_some() => examine_upgrade(&client, endpoint).await,
        _ if certificate.has_failed() => Outcome::of_failed(&certificate),
        _ => examine_upgrade(&client, endpoint).await,
    }
}

/// Whether the entry lacks a published pin that still matches the server's certificate.
async fn loses_pin(client: &ClientBuilder, endpoint: &Endpoint, published: &[Endpoint]) -> bool {
    let is_pinned = |old: &&Endpoint| old.name == endpoint.name && old.cert_name.starts_with("sha256-raw:");
    let Some(pinned) = published.iter().find(is_pinned) else { return false };
    endpoint.cert_name.is_empty() && !probe::check_certificate(client, pinned).await.has_failed()
}

/// Runs the remaining checks without verifying the certificate, because clients may trust a CA that this machine does not.
async fn examine_without_ca(client: &ClientBuilder, endpoint: &Endpoint, untrusted: &Check) -> Outcome {
    let (client, endpoint) = probe::without_verification(client, endpoint);
    match examine_upgrade(&client, &endpoint).await {
        Outcome::Passed => Outcome::Unknown(format!(
            "this machine does not trust the certificate ({}): pass its CA with --tls-ca",
            untrusted.detail
        )),
        outcome => outcome,
    }
}

async fn examine_upgrade(client: &ClientBuilder, endpoint: &Endpoint) -> Outcome {
    probe::check_https(client, endpoint).await.iter().find(|check| check.has_failed()).map_or(Outcome::Passed, Outcome::of_failed)
}
