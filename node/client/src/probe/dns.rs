//! Resolves a server's own name as clients on other machines would.

use std::net::IpAddr;
use std::time::Duration;

use causeway_dial::dns::Resolver;
use tokio::time::timeout;

use crate::dial::is_private;

/// Public DNS has no hosts in these top-level domains.
const PRIVATE_DOMAINS: [&str; 9] = ["arpa", "corp", "example", "home", "internal", "lan", "local", "localdomain", "test"];

/// Whether clients on the internet may resolve `name`, and so get another answer than a private address.
#[must_use]
pub fn is_public_name(name: &str) -> bool {
    name.rsplit_once('.').is_some_and(|(_, domain)| !PRIVATE_DOMAINS.contains(&domain))
}

/// The addresses of `name` that are fit for a DERP map, in ascending order. /etc/hosts counts only if DNS has no answer.
pub async fn publishable_addresses(name: &str) -> Vec<IpAddr> {
    publishable_addresses_within(name, Duration::MAX).await
}

/// As [`publishable_addresses`], but DNS has no answer if it takes longer than `limit`.
pub async fn publishable_addresses_within(name: &str, limit: Duration) -> Vec<IpAddr> {
    let mut addresses = timeout(limit, records(name)).await.unwrap_or_default();
    if addresses.is_empty()
        && let Ok(Ok(found)) = timeout(limit, causeway_dial::resolve(name, 0)).await
    {
        addresses.extend(found.iter().map(|address| address.ip()));
    }
    addresses.retain(|address| is_publishable(*address));
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// The A and AAAA records of `name`, or none if the lookup fails. Ignores /etc/hosts, where many servers map their name to loopback.
pub async fn records(name: &str) -> Vec<IpAddr> {
    let found = query(Some(Resolver::system()), name).await.unwrap_or_default();
    if found.iter().copied().any(is_private) {
        return query(upstream_resolver(), name).await.unwrap_or(found);
    }
    found
}

/// A resolver that queries the DNS servers behind systemd-resolved directly, because systemd-resolved itself answers from
/// /etc/hosts and for the machine's own name.
#[cfg(target_os = "linux")]
fn upstream_resolver() -> Option<Resolver> {
    let text = causeway_secret_file::input::read_string("/run/systemd/resolve/resolv.conf").ok()?;
    Resolver::parse(text.as_bytes()).ok()
}

#[cfg(not(target_os = "linux"))]
const fn upstream_resolver() -> Option<Resolver> {
    None
}

async fn query(resolver: Option<Resolver>, name: &str) -> Option<Vec<IpAddr>> {
    resolver?.without_hosts_file().addresses(&format!("{}.", name.trim_end_matches('.'))).await.ok()
}

/// Whether `address` belongs in a DERP map. It does not if it works only on this machine, on its local link, or inside a tailnet.
#[must_use]
pub const fn is_publishable(address: IpAddr) -> bool {
    let is_local = match address {
        // Transparent proxies answer DNS queries with stand-ins from 198.18.0.0/15.
        IpAddr::V4(ip) => ip.is_link_local() || matches!(ip.octets(), [100, 64..=127, ..] | [198, 18 | 19, ..]),
        // DNS64 synthesises addresses in 64:ff9b::/32.
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local() || matches!(ip.segments(), [0, ..] | [0xfd7a, 0x115c, 0xa1e0, ..] | [0x64, 0xff9b, ..])
        }
    };
    !(is_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}
