//! One probe of one node. While all is well, it does nothing that the target counts as a refusal.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::probe::{self, Check, Status, Step, Visitor};
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::Node;

use crate::dataplane::router::Router;
use crate::dataplane::router::probes::Mailbox;
use crate::ingress::derp::prober_keys::{ProberKeys, mailbox_key};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// Of the first check that failed or, without one, that warned.
    pub(super) code: Option<Code>,
    pub(super) detail: String,
    /// Of the packet.
    pub(super) rtt: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Steps {
    /// Has the trusted roots.
    pub(super) client: ClientBuilder,
    pub(super) keys: ProberKeys,
    pub(super) router: Arc<Router>,
}

impl Steps {
    /// Every step has a time limit.
    pub(super) async fn run(&self, entry: &Node, may_log_in: bool) -> Outcome {
        let entry = without_needless_lookup(entry);
        let (dns, addresses) = probe::resolve(&entry).await;
        let mut checks = vec![dns];
        if !addresses.is_empty() {
            let (derp, stun) =
                tokio::join!(self.check_derp(&entry, may_log_in), probe::check_stun(&addresses, entry.stun_port()));
            // Nodes may reach each other through a NAT that clients do not pass.
            checks.extend(derp.into_iter().chain(stun).filter(|check| check.code != Some(Code::StunAddressPrivate)));
        }
        let relayed = checks.iter().find(|check| check.step == Step::Relay).and_then(|check| check.rtt_us);
        let rtt = relayed.and_then(|us| us.try_into().ok()).map(Duration::from_micros);
        let findings = checks.iter().filter(|check| check.code.is_some());
        let Some(check) = findings.min_by_key(|check| (check.status != Status::Failed, check.step)) else {
            return Outcome { rtt, ..Outcome::default() };
        };
        let hint = if check.code == Some(Code::CertificateUntrusted) { "not trusted by `prober.ca_file`: " } else { "" };
        Outcome { code: check.code, detail: format!("{hint}{}", check.detail), rtt }
    }

    async fn check_derp(&self, entry: &Node, may_log_in: bool) -> Vec<Check> {
        let Some(endpoint) = Endpoint::of_node(entry) else { return Vec::new() };
        let certificate = probe::check_certificate(&self.client, &endpoint).await;
        if certificate.has_failed() || !may_log_in {
            return vec![certificate];
        }
        let (app_name, key) = self.keys.generate();
        let relay = match Visitor::log_in(&self.client.clone().key(key).app_name(&app_name).endpoint(endpoint.clone())).await {
            Ok(visitor) => self.check_relaying(visitor).await,
            Err(error) => {
                let earlier = probe::check_https(&self.client, &endpoint).await.into_iter().find(Check::has_failed);
                earlier.unwrap_or_else(|| Step::Login.found(probe::classify_login(&error), error))
            }
        };
        vec![certificate, relay]
    }

    /// Sends a packet from `visitor`, a client of the target, to a mailbox at this node, which sends it back.
    async fn check_relaying(&self, mut visitor: Visitor) -> Check {
        let key = mailbox_key(self.router.own());
        let mut mailbox = Mailbox::open(Arc::clone(&self.router), key);
        let mut round_trip = std::pin::pin!(visitor.round_trip(key));
        let mut lost = "from the target to the prober";
        loop {
            tokio::select! {
                Some(packet) = mailbox.recv() => {
                    lost = "from the prober back to the target";
                    mailbox.send(packet.origin, packet.src, packet.payload);
                }
                result = &mut round_trip => return match result {
                    Ok(rtt) => Step::Relay.ok_in(rtt, "a packet each way"),
                    Err(why) => Step::Relay.found(Code::PacketLost, format_args!("{lost}: {why}")),
                },
            }
        }
    }
}

/// A node at a loopback address is on this machine, as in `causeway dev`, and its name is in no DNS.
fn without_needless_lookup(entry: &Node) -> Node {
    let mut entry = entry.clone();
    if [&entry.ipv4, &entry.ipv6].iter().any(|address| address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())) {
        for address in [&mut entry.ipv4, &mut entry.ipv6].into_iter().filter(|address| address.is_empty()) {
            "none".clone_into(address);
        }
    }
    entry
}
