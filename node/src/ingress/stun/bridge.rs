//! Handles clients whose requests come from the gateway of a container's bridge, which hides their real address
//! (`stun.md`).

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The address reported to a client whose real address is hidden: the discard prefix (RFC 6666) and the discard port.
///
/// Without an answer the client would choose another region, and with a wrong IPv4 address it would conclude that it is behind a
/// hard NAT.
pub(super) const UNKNOWN_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0)), 9);

/// How long the warning lasts after a request from a gateway. It exceeds the five minutes within which an active client measures
/// each region again.
const WARNING_PERIOD: Duration = Duration::from_secs(360);

#[derive(Clone, Debug)]
pub(super) struct Bridge {
    gateways: &'static [IpAddr],
    last_hidden: Arc<Mutex<Option<(IpAddr, Instant)>>>,
}

impl Bridge {
    pub(super) fn new(gateways: &'static [IpAddr]) -> Self {
        Self { gateways, last_hidden: Arc::default() }
    }

    /// Whether a client's request comes from a gateway. If so, that is recorded for the warning.
    pub(super) fn hides(&self, from: SocketAddr, now: Instant) -> bool {
        let source = from.ip().to_canonical();
        let is_hidden = self.gateways.contains(&source);
        if is_hidden {
            *self.last_hidden.lock() = Some((source, now));
        }
        is_hidden
    }

    pub(super) fn warning(&self, now: Instant) -> Option<String> {
        let (gateway, at) = (*self.last_hidden.lock())?;
        (now.saturating_duration_since(at) < WARNING_PERIOD).then(|| {
            format!(
                "some clients' STUN requests come from the container's gateway {gateway}, so they do not learn their public \
                 address here: see \"Published ports\" in docs/protocols/stun.md"
            )
        })
    }
}
