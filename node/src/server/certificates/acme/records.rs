//! Watches the DNS records of a certificate's names while orders fail, because a new record is the usual fix.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use causeway_client::probe::dns;
use tokio::time::Instant;

const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of DNS changes that trigger an early retry. CAs limit failed validations, so a name whose address keeps
/// changing must not cause an order each time.
const CHANGES_MAX: u32 = 3;

/// The addresses seen since orders began to fail.
#[derive(Debug, Default)]
pub(in crate::server::certificates) struct Records {
    looked_up_at: Option<Instant>,
    /// Every address seen, with the index of its domain. `None` before the first lookup.
    seen: Option<BTreeSet<(usize, IpAddr)>>,
    changes: u32,
}

impl Records {
    /// Whether all `domains` resolve, and one of them has an address that it did not have before.
    pub(in crate::server::certificates) async fn have_changed(&mut self, domains: &[String]) -> bool {
        if self.changes >= CHANGES_MAX || self.looked_up_at.is_some_and(|at| at.elapsed() < LOOKUP_INTERVAL) {
            return false;
        }
        let found = look_up(domains).await;
        self.looked_up_at = Some(Instant::now());
        self.record(found.unwrap_or_default())
    }

    fn record(&mut self, found: BTreeSet<(usize, IpAddr)>) -> bool {
        let has_changed = self.seen.as_ref().is_some_and(|seen| !found.is_subset(seen));
        self.seen.get_or_insert_default().extend(found);
        self.changes += u32::from(has_changed);
        has_changed
    }
}

/// The addresses by the index of their domain; `None` unless all domains resolve.
async fn look_up(domains: &[String]) -> Option<BTreeSet<(usize, IpAddr)>> {
    let mut found = BTreeSet::new();
    for (index, domain) in domains.iter().enumerate().filter(|(_, domain)| domain.parse::<IpAddr>().is_err()) {
        let addresses = dns::records(domain).await;
        if addresses.is_empty() {
            return None;
        }
        found.extend(addresses.into_iter().map(|address| (index, address)));
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_appears_after_the_first_lookup_is_a_change() {
        let changes = |lookups: &[&[u8]]| {
            let mut records = Records::default();
            let found = |hosts: &[u8]| hosts.iter().map(|host| (0, IpAddr::from([192, 0, 2, *host]))).collect();
            lookups.iter().map(|hosts| records.record(found(hosts))).collect::<Vec<_>>()
        };
        assert_eq!(changes(&[&[], &[], &[1], &[1]]), [false, false, true, false]);
        assert_eq!(changes(&[&[1], &[], &[1], &[2], &[1]]), [false, false, false, true, false]);
    }
}
