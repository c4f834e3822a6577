//! The node's "own port", at which clients reach it directly and bypass its reverse proxy (`behind-a-proxy.md`).
//!
//! The node's record keeps the proxy's entry, so `/derpmap`, tokens and older releases of `causeway link` are unaffected.
//! `causeway link` learns of the port from the node's `RelayFacts`, and lists it in the DERP map only while it is verified: a
//! client that cannot reach it would end up in another region.

use std::time::Duration;

use causeway_control::Status;
use causeway_proto::checks::{Code, Finding};
use causeway_proto::derpmap::Node;
use causeway_rpc::v1::RelayEndpoint;
use serde::{Deserialize, Serialize};

/// How long the port may stay unverified before a warning. Other nodes dial an unverified port every 5 s.
const WARN_AFTER: Duration = Duration::from_secs(15);
/// How long probes must fail before the port is withdrawn. Other nodes dial a verified port every 30 s. The limit is long,
/// because each change of the map may restart Headscale.
const WITHDRAW_AFTER: Duration = Duration::from_secs(180);

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OwnPort {
    pub(super) port: u16,
    pub(super) pin: String,
    /// Whether another node has logged in at this port. A node's probe of itself would bypass the firewalls in front of it.
    pub(super) is_verified: bool,
}

impl OwnPort {
    /// The port's DERP map entry, derived from the proxy's entry.
    pub(super) fn entry(&self, proxy: &Node) -> Node {
        Node { derp_port: self.port.into(), cert_name: self.pin.clone(), ..proxy.clone() }
    }

    /// The value of `RelayFacts.second_entry`. An unverified port is marked `stun_only`, so that nothing takes it for a relay.
    pub(super) fn as_second_entry(&self, proxy: &Node) -> RelayEndpoint {
        RelayEndpoint {
            host_name: proxy.host_name.clone(),
            ipv4: proxy.ipv4.clone(),
            ipv6: proxy.ipv6.clone(),
            derp_port: self.port.into(),
            cert_name: self.pin.clone(),
            stun_only: !self.is_verified,
            ..RelayEndpoint::default()
        }
    }
}

/// What happened at the port since the previous check.
#[derive(Clone, Copy)]
pub(super) enum Observation {
    Login,
    NoLogin,
    /// The node refuses clients, or no other node would dial it.
    Untested,
}

impl Observation {
    pub(super) fn without_login(status: &Status) -> Self {
        let targets = status.probe_targets();
        let is_open = targets.iter().any(|target| target.node == status.own() && target.is_open);
        let has_prober = targets
            .iter()
            .any(|other| other.node != status.own() && other.is_connected && status.relay_facts_of(other.node).is_some());
        if is_open && has_prober { Self::NoLogin } else { Self::Untested }
    }
}

/// Decides whether the port is verified.
#[derive(Default)]
pub(super) struct Verifier {
    unreached_for: Duration,
}

impl Verifier {
    pub(super) fn observe(&mut self, own: &mut OwnPort, observation: Observation, step: Duration) {
        self.unreached_for = match observation {
            Observation::NoLogin => self.unreached_for + step,
            Observation::Login | Observation::Untested => Duration::ZERO,
        };
        if !own.is_verified && matches!(observation, Observation::Login) {
            tracing::info!(port = own.port, "another node has reached the node's own port; links now list it before the proxy");
            own.is_verified = true;
        } else if own.is_verified && self.unreached_for >= WITHDRAW_AFTER {
            own.is_verified = false;
        }
    }

    pub(super) fn finding(&self, own: &OwnPort) -> Option<Finding> {
        (!own.is_verified && self.unreached_for >= WARN_AFTER).then(|| {
            Code::AddressUnreachable.of_fleet(format!(
                "no other node reaches its own port, so clients use only its proxy, and fail over slowly: open {}/tcp in the host's \
                 and the provider's firewalls",
                own.port
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Steps are a minute long: a `l`ogin, `n`one, or `u`ntested. The port is `V`erified, has a `W`arning, or neither.
    #[test]
    fn a_port_is_verified_by_a_login_and_until_three_minutes_of_probes_have_failed() {
        for (steps, expected) in [("uunnl", "..WWV"), ("lnnlnnnl", "VVVVVVWV"), ("luuuuu", "VVVVVV"), ("lnnunn", "VVVVVV")] {
            let mut own = OwnPort { port: 8443, pin: String::new(), is_verified: false };
            let mut verifier = Verifier::default();
            let mut states = String::new();
            for step in steps.chars() {
                let observation = match step {
                    'l' => Observation::Login,
                    'n' => Observation::NoLogin,
                    _ => Observation::Untested,
                };
                verifier.observe(&mut own, observation, Duration::from_secs(60));
                states.push(match verifier.finding(&own) {
                    Some(_) => 'W',
                    None if own.is_verified => 'V',
                    None => '.',
                });
            }
            assert_eq!(states, expected, "{steps}");
        }
    }
}
