//! Compares the addresses in this node's map entry with those that its name has in DNS (`addresses.md`).

use std::net::IpAddr;
use std::time::Duration;

use causeway_client::is_private;
use causeway_client::probe::dns;
use causeway_control::Status;
use causeway_proto::checks::{Code, Finding};
use causeway_proto::derpmap::Node;
use futures::FutureExt;
use tokio::sync::watch;

use crate::server::protocol::context::NodeContext;

pub(super) fn start(interval: Duration, node: &NodeContext) {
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
                findings.send_replace(compare(&entry, &dns::publishable_addresses(&entry.host_name).await));
            }
            status.tick(interval).await;
        }
    };
    node.tasks.spawn_on(&node.control, node.tasks.cancel.clone().run_until_cancelled_owned(run).map(drop));
}

fn is_behind_balancer(status: &Status, own: &Node) -> bool {
    status.probe_targets().iter().any(|target| target.node == status.own() && target.entry.name != own.name)
}

fn fixed_addresses(entry: &Node) -> impl Iterator<Item = IpAddr> {
    [&entry.ipv4, &entry.ipv6].into_iter().filter_map(|address| address.parse().ok())
}

/// The line of `[advertise]` that publishes `address`.
fn line(address: IpAddr) -> String {
    let key = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    format!("`{key} = \"{address}\"`")
}

fn compare(entry: &Node, in_dns: &[IpAddr]) -> Option<Finding> {
    fixed_addresses(entry).find_map(|published| outdated(&entry.host_name, published, in_dns)).or_else(|| missing(entry, in_dns))
}

fn outdated(name: &str, published: IpAddr, in_dns: &[IpAddr]) -> Option<Finding> {
    if in_dns.contains(&published) {
        return None;
    }
    // With split DNS, a public server sees its own private address.
    let replaces = |other: &IpAddr| other.is_ipv4() == published.is_ipv4() && (is_private(published) || !is_private(*other));
    let current = in_dns.iter().copied().find(replaces)?;
    Some(Code::AddressOutdated.of_fleet(format!(
        "{name} resolves to {current}, but the DERP map sends clients to {published}. If the server has moved, set {} under \
         `[advertise]` in its causewayd.toml, and restart it. Otherwise correct the DNS record, or set `check_addresses = false` \
         under `[prober]`",
        line(current)
    )))
}

fn missing(entry: &Node, in_dns: &[IpAddr]) -> Option<Finding> {
    // Nearly every client has IPv4, so that address is enough.
    if entry.ipv4.parse::<IpAddr>().is_ok() {
        return None;
    }
    let ipv4 = in_dns.iter().find(|address| address.is_ipv4() && entry.ipv4.is_empty());
    let ipv6 = in_dns.iter().find(|address| address.is_ipv6() && entry.ipv6.is_empty());
    let lines: Vec<String> = ipv4.into_iter().chain(ipv6).copied().map(line).collect();
    if lines.is_empty() {
        return None;
    }
    Some(Code::AddressesMissing.of_fleet(format!(
        "clients must resolve {}, so one whose DNS runs through the tailnet cannot reconnect. Add {} under `[advertise]` in its \
         causewayd.toml if all clients reach it there, and restart it. With dynamic DNS or a CDN, add `check_addresses = false` \
         under `[prober]` instead",
        entry.host_name,
        lines.join(" and ")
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
            ("192.0.2.2", "", "192.0.2.1 192.0.2.2 2001:db8::1", None),
            ("192.0.2.1", "", "10.0.0.1", None),
            ("192.0.2.1", "", "192.0.2.2", Some(Code::AddressOutdated)),
            ("192.0.2.1", "2001:db8::1", "192.0.2.1 2001:db8::2", Some(Code::AddressOutdated)),
        ] {
            let entry = Node { ipv4: ipv4.to_owned(), ipv6: ipv6.to_owned(), ..Node::default() };
            let addresses: Vec<IpAddr> = in_dns.split(' ').flat_map(str::parse).collect();
            assert_eq!(compare(&entry, &addresses).map(|found| found.code), expected, "{ipv4} {ipv6} against {in_dns}");
        }
    }
}
