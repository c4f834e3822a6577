//! Reports logins from other machines as evidence that this node is reachable. That evidence outweighs the failed probes of a
//! single other node (`health.md`).

use std::net::IpAddr;

use causeway_client::is_private;
use causeway_client::probe::is_own_address;
use causeway_control::Status;

use crate::server::listener::advertise::Advertise;

#[derive(Debug)]
pub(crate) struct OutsideLogins {
    status: Status,
    advertised: Vec<IpAddr>,
}

impl OutsideLogins {
    pub(crate) fn new(status: Status, advertise: &Advertise) -> Self {
        let hosts = [&advertise.host_name, &advertise.ipv4, &advertise.ipv6];
        Self { status, advertised: hosts.into_iter().filter_map(|host| host.parse().ok()).collect() }
    }

    /// Records the login of an admitted client that is not a prober.
    pub(super) fn record(&self, source: IpAddr) {
        if self.status.has_failing_prober() && self.is_outside(source) {
            self.status.record_login();
        }
    }

    /// Whether a client at `source` is on another machine, and has passed the node's firewalls.
    pub(crate) fn is_outside(&self, source: IpAddr) -> bool {
        is_outside(source, &self.advertised)
    }
}

fn is_outside(source: IpAddr, advertised: &[IpAddr]) -> bool {
    // If the node advertises no private address, a private source is a container or a LAN neighbour, which bypasses the
    // firewalls.
    let is_neighbour = is_private(source) && !advertised.iter().copied().any(is_private);
    !is_neighbour && !advertised.contains(&source) && !is_own_address(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_bypasses_the_firewalls_is_not_outside() {
        for (source, advertised, expected) in [
            ([198, 51, 100, 77], [203, 0, 113, 1], true),
            ([203, 0, 113, 1], [203, 0, 113, 1], false),
            ([10, 213, 7, 2], [203, 0, 113, 1], false),
            ([10, 213, 7, 2], [10, 213, 7, 1], true),
            ([127, 0, 0, 1], [10, 213, 7, 1], false),
        ] {
            assert_eq!(is_outside(source.into(), &[advertised.into()]), expected, "{source:?} at {advertised:?}");
        }
    }
}
