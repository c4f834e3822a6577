//! Compares the addresses in this node's map entry with those that its name has in DNS (`addresses.md`).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::is_private;
use causeway_client::probe::{dns, is_in_container};
use causeway_control::Status;
use causeway_proto::checks::{Code, Finding};
use causeway_proto::derpmap::Node;
use causeway_rpc::v1::Proof;
use futures::FutureExt;
use tokio::sync::watch;

use super::Prober;
use crate::server::protocol::context::NodeContext;

/// How many of a name's addresses are tested.
const TESTS_MAX: usize = 4;

pub(super) fn start(prober: Arc<Prober>, interval: Duration, node: &NodeContext) {
    let (findings, latest) = watch::channel(None);
    node.health.add_findings(move || Vec::from_iter(latest.borrow().clone()));
    let status = node.status.clone();
    let entry = Node {
        name: node.site.node_name.clone(),
        host_name: node.advertise.host_name.clone(),
        ipv4: node.advertise.ipv4.clone(),
        ipv6: node.advertise.ipv6.clone(),
        ..Node::default()
    };
    let is_local = fixed_addresses(&entry).any(|address| !dns::is_publishable(address));
    if is_local || entry.host_name.parse::<IpAddr>().is_ok() {
        return;
    }
    let run = async move {
        loop {
            if is_behind_balancer(&status, &entry) {
                findings.send_replace(None);
            } else {
                let in_dns = dns::publishable_addresses(&entry.host_name).await;
                let mut reached = Vec::new();
                // Test the addresses only if there is advice to give.
                for address in compare(&entry, &in_dns, &in_dns).into_iter().flat_map(|_| in_dns.iter().take(TESTS_MAX)) {
                    reached.extend(leads_here(&prober, *address).await.then_some(*address));
                }
                findings.send_replace(compare(&entry, &in_dns, &reached));
            }
            status.tick(interval).await;
        }
    };
    node.tasks.spawn_on(&node.control, node.tasks.cancel.clone().run_until_cancelled_owned(run).map(drop));
}

/// Whether a client that dials `address` logs in at this node.
async fn leads_here(prober: &Prober, address: IpAddr) -> bool {
    let own = prober.status.own();
    let Some(target) = prober.status.probe_targets().into_iter().find(|target| target.node == own) else { return false };
    let [ipv4, ipv6] =
        [true, false].map(|is_ipv4| if address.is_ipv4() == is_ipv4 { address.to_string() } else { "none".to_owned() });
    let outcome = prober.steps.run(&Node { ipv4, ipv6, stun_port: -1, ..target.entry }, Some(own)).await;
    outcome.passed.contains(&Proof::Login) && !outcome.failed.iter().any(|check| check.proof().is_essential())
}

fn is_behind_balancer(status: &Status, own: &Node) -> bool {
    status.probe_targets().iter().any(|target| target.node == status.own() && target.entry.name != own.name)
}

fn fixed_addresses(entry: &Node) -> impl Iterator<Item = IpAddr> {
    [&entry.ipv4, &entry.ipv6].into_iter().filter_map(|address| address.parse().ok())
}

/// The step that gives `key` of `section` this `value`.
fn setting(section: &str, key: &str, value: &str) -> String {
    let quote = if value == "false" { "" } else { "\"" };
    let compose = format!(" (with Compose, add `--set {section}.{key}={value}` to its `command`)");
    let compose = if is_in_container() { &compose } else { "" };
    format!("set `{key} = {quote}{value}{quote}` under `[{section}]` in its causewayd.toml{compose}, and restart it")
}

fn publish(address: IpAddr) -> String {
    setting("advertise", if address.is_ipv4() { "ipv4" } else { "ipv6" }, &address.to_string())
}

/// `reached` are those addresses `in_dns` that lead to this node. No other is recommended.
fn compare(entry: &Node, in_dns: &[IpAddr], reached: &[IpAddr]) -> Option<Finding> {
    let outdated = fixed_addresses(entry).find_map(|published| outdated(&entry.host_name, published, in_dns, reached));
    outdated.or_else(|| missing(entry, reached))
}

fn outdated(name: &str, published: IpAddr, in_dns: &[IpAddr], reached: &[IpAddr]) -> Option<Finding> {
    if in_dns.contains(&published) {
        return None;
    }
    // With split DNS, a public server sees its own private address.
    let replaces = |other: &&IpAddr| other.is_ipv4() == published.is_ipv4() && (is_private(published) || !is_private(**other));
    let current = *reached.iter().chain(in_dns).find(replaces)?;
    let moved = if reached.contains(&current) {
        format!("If the server has moved, {}", publish(current))
    } else {
        format!("A test did not reach this node at {current}. If the server has moved there, run `causeway init {name}` on it")
    };
    Some(Code::AddressOutdated.of_fleet(format!(
        "{name} resolves to {current}, but the DERP map sends clients to {published}. {moved}. Otherwise correct the DNS record, or {}",
        setting("prober", "check_addresses", "false")
    )))
}

fn missing(entry: &Node, reached: &[IpAddr]) -> Option<Finding> {
    // Nearly every client has IPv4, so that address is enough.
    if entry.ipv4.parse::<IpAddr>().is_ok() {
        return None;
    }
    let is_split = |address: IpAddr| is_private(address) && dns::is_public_name(&entry.host_name);
    let is_missing =
        |address: &&IpAddr| !is_split(**address) && if address.is_ipv4() { &entry.ipv4 } else { &entry.ipv6 }.is_empty();
    Some(Code::AddressesMissing.of_fleet(format!(
        "clients must resolve {}, so one whose DNS runs through the tailnet cannot reconnect: {}. With dynamic DNS or a CDN, instead {}",
        entry.host_name,
        publish(*reached.iter().find(is_missing)?),
        setting("prober", "check_addresses", "false")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_or_replaced_address_is_reported() {
        for (ipv4, ipv6, in_dns, expected) in [
            ("", "", "192.0.2.1", Some(Code::AddressesMissing)),
            ("", "2001:db8::1", "192.0.2.1 2001:db8::1", Some(Code::AddressesMissing)),
            ("none", "2001:db8::1", "192.0.2.1 2001:db8::1", None),
            ("", "", "", None),
            ("", "", "10.0.0.1", None),
            ("192.0.2.2", "", "192.0.2.1 192.0.2.2 2001:db8::1", None),
            ("192.0.2.1", "", "10.0.0.1", None),
            ("192.0.2.1", "", "192.0.2.2", Some(Code::AddressOutdated)),
            ("192.0.2.1", "2001:db8::1", "192.0.2.1 2001:db8::2", Some(Code::AddressOutdated)),
        ] {
            let entry =
                Node { host_name: "a.example.com".to_owned(), ipv4: ipv4.to_owned(), ipv6: ipv6.to_owned(), ..Node::default() };
            let addresses: Vec<IpAddr> = in_dns.split(' ').flat_map(str::parse).collect();
            assert_eq!(
                compare(&entry, &addresses, &addresses).map(|found| found.code),
                expected,
                "{ipv4} {ipv6} against {in_dns}"
            );
            let untested = compare(&entry, &addresses, &[]).map(|found| found.message).unwrap_or_default();
            assert!(!untested.contains("advertise"), "{untested}");
        }
    }
}
