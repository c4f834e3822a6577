//! The steps of one probe of one node. A successful probe does nothing that the target counts as a refusal.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::probe::{self, Check, Status, Step, Visitor};
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::{Node, NodeAddress};
use causeway_proto::id::NodeId;
use causeway_rpc::v1::Proof;
use causeway_rpc::wire::peer::FailedCheck;

use crate::dataplane::router::Router;
use crate::dataplane::router::probes::Mailbox;
use crate::ingress::derp::prober_keys::{ProberKeys, mailbox_key};

/// What happens to a client that dials an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dialled {
    LoggedIn,
    /// The client gets no TCP connection, and tries its next entry.
    Unreachable,
    /// The client gets a TCP connection but no login, and keeps trying this entry.
    Failed,
}

/// The checks that were made. Those that depend on a failed one are absent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Outcome {
    pub(super) passed: BTreeSet<Proof>,
    /// The failed checks, the most fundamental first.
    pub(super) failed: Vec<FailedCheck>,
    /// The round-trip time of the probe's packet.
    pub(super) rtt: Option<Duration>,
    /// The address families of the entry for which this node has no route.
    pub(super) unrouted: Vec<Proof>,
}

impl Outcome {
    /// For a node's probe of itself: fails each address family that is in `used_to_pass` and now has no route to the node's own
    /// address.
    pub(super) fn fail_unrouted(&mut self, used_to_pass: &BTreeSet<Proof>) {
        let check = Step::Port.found(Code::AddressUnreachable, "the node has no route to one of its own addresses");
        for family in std::mem::take(&mut self.unrouted).into_iter().filter(|family| used_to_pass.contains(family)) {
            self.add(family, &check);
        }
    }

    /// Records `check` as the result for `proof`, and returns whether it passed.
    fn add(&mut self, proof: Proof, check: &Check) -> bool {
        match check.code {
            Some(code) => self.fail(proof, code, check),
            None => self.passed.extend([proof]),
        }
        check.code.is_none()
    }

    fn fail(&mut self, proof: Proof, code: Code, check: &Check) {
        let (code, detail) = (code.entry().name.to_owned(), check.detail.clone());
        self.failed.push(FailedCheck { proof: proof.into(), code, detail, ..FailedCheck::default() });
        self.failed.sort_by_key(|check| (check.proof() == Proof::Unspecified, check.proof()));
    }
}

/// The property of the target that a result of [`probe::check_certificate`] disproves, or `None` if the check passed.
fn disproved(check: &Check) -> Option<Proof> {
    Some(match check.code? {
        Code::DnsNoAddress | Code::PortRefused | Code::PortUnreachable => Proof::Port,
        Code::CertificateUntrusted => Proof::TrustedCa,
        // These depend on the prober's clock, so they prove nothing about the target.
        Code::CertificateExpiring | Code::ClockWrong => Proof::Unspecified,
        _ => Proof::Tls,
    })
}

#[derive(Debug)]
pub(super) struct Steps {
    /// The client settings, with the trusted roots.
    pub(super) client: ClientBuilder,
    pub(super) keys: ProberKeys,
    pub(super) router: Arc<Router>,
}

impl Steps {
    /// Probes `entry`. Every step has a time limit. If a node is `expected`, no other may answer.
    pub(super) async fn run(&self, entry: &Node, expected: Option<NodeId>) -> Outcome {
        let entry = without_needless_lookup(entry);
        let (dns, addresses) = probe::resolve(&entry).await;
        let mut outcome = Outcome::default();
        if !outcome.add(Proof::Dns, &dns) {
            return outcome;
        }
        let derp = async {
            let (client, endpoint) = self.check_tls(&Endpoint::of_node(&entry)?, &addresses, &mut outcome).await?;
            self.check_login(client, endpoint, expected, &mut outcome).await;
            Some(())
        };
        let (_, stun) = tokio::join!(derp, probe::check_stun(&addresses, entry.stun_port()));
        for (proof, check) in
            [Proof::StunIpv4, Proof::StunIpv6].into_iter().zip(stun).filter(|(_, check)| check.status != Status::Skipped)
        {
            let family = if proof == Proof::StunIpv4 { Proof::Ipv4 } else { Proof::Ipv6 };
            if check.has_failed() && outcome.failed.iter().any(|failed| failed.proof() == family) {
                // The whole address family fails, which is one fault.
                continue;
            }
            // Nodes may reach each other through a NAT that clients do not pass.
            let code = check.code.filter(|code| *code != Code::StunAddressPrivate).map(|_| Code::StunUnanswered);
            outcome.add(proof, &Check { code, ..check });
        }
        outcome
    }

    /// Checks the port and the certificate in each address family that this node has a route for. Returns how to log in, if one works.
    async fn check_tls(
        &self,
        endpoint: &Endpoint,
        addresses: &[IpAddr],
        outcome: &mut Outcome,
    ) -> Option<(ClientBuilder, Endpoint)> {
        let address_in = |family| addresses.iter().find(|address| address.is_ipv4() == (family == Proof::Ipv4)).copied();
        let in_family = async |family: Proof, endpoint: Endpoint| {
            probe::udp_socket_to((address_in(family)?, endpoint.port).into()).await?;
            Some((family, probe::check_certificate(&self.client, &endpoint).await, endpoint))
        };
        let (ipv4, ipv6) = tokio::join!(
            in_family(Proof::Ipv4, Endpoint { ipv6: NodeAddress::Disabled, ..endpoint.clone() }),
            in_family(Proof::Ipv6, Endpoint { ipv4: NodeAddress::Disabled, ..endpoint.clone() }),
        );
        for (family, checked) in [(Proof::Ipv4, &ipv4), (Proof::Ipv6, &ipv6)] {
            outcome.unrouted.extend((checked.is_none() && address_in(family).is_some()).then_some(family));
        }
        let (broken, working): (Vec<_>, Vec<_>) =
            ipv4.into_iter().chain(ipv6).partition(|(_, check, _)| disproved(check).is_some_and(Proof::is_essential));
        let Some((_, check, endpoint)) = working.first().or(broken.first()) else {
            outcome.add(Proof::Port, &Step::Port.found(Code::PortUnreachable, "the prober has no route to any of its addresses"));
            return None;
        };
        let fault = disproved(check);
        outcome.passed.extend((fault != Some(Proof::Port)).then_some(Proof::Port));
        if let Some(proof) = fault {
            outcome.add(proof, check);
        }
        working.first()?;
        outcome.passed.extend(working.iter().map(|(family, ..)| *family).chain([Proof::Tls]));
        broken.iter().for_each(|(family, check, _)| outcome.fail(*family, Code::AddressUnreachable, check));
        if check.has_failed() {
            // Continue without verification: clients may accept the certificate, and a prober's login reveals no secret.
            return Some(probe::without_verification(&self.client, endpoint));
        }
        outcome.passed.extend(probe::needs_trusted_ca(endpoint).then_some(Proof::TrustedCa));
        Some((self.client.clone(), endpoint.clone()))
    }

    pub(super) async fn dial(&self, entry: &Node) -> Dialled {
        let Some(endpoint) = Endpoint::of_node(&without_needless_lookup(entry)) else { return Dialled::Unreachable };
        // Skip verification: clients may trust a CA that this node does not, and the target would count a failed handshake as a
        // client rejecting its certificate.
        let (client, endpoint) = if probe::needs_trusted_ca(&endpoint) {
            probe::without_verification(&self.client, &endpoint)
        } else {
            (self.client.clone(), endpoint)
        };
        match Visitor::log_in(&self.as_prober(client, endpoint.clone())).await {
            Ok(_) => Dialled::LoggedIn,
            Err(error) => match probe::classify(&error, &endpoint) {
                Code::DnsNoAddress | Code::PortRefused | Code::PortUnreachable => Dialled::Unreachable,
                _ => Dialled::Failed,
            },
        }
    }

    fn as_prober(&self, client: ClientBuilder, endpoint: Endpoint) -> ClientBuilder {
        let (app_name, key) = self.keys.generate();
        client.key(key).app_name(&app_name).endpoint(endpoint)
    }

    async fn check_login(&self, client: ClientBuilder, endpoint: Endpoint, expected: Option<NodeId>, outcome: &mut Outcome) {
        let client = self.as_prober(client, endpoint.clone());
        match Visitor::log_in(&client).await {
            Ok(visitor) => {
                let relay = self.check_relaying(visitor, expected).await;
                outcome.passed.insert(Proof::Login);
                outcome.add(Proof::Relay, &relay);
                outcome.rtt = relay.rtt_us.and_then(|us| us.try_into().ok()).map(Duration::from_micros);
            }
            Err(error) => {
                let earlier = probe::check_https(&client, &endpoint).await.into_iter().find(Check::has_failed);
                outcome.add(Proof::Login, &earlier.unwrap_or_else(|| Step::Login.found(probe::classify_login(&error), error)));
            }
        }
    }

    /// Sends a packet from `visitor`, a client of the target, to a mailbox at this node, which sends it back.
    async fn check_relaying(&self, mut visitor: Visitor, expected: Option<NodeId>) -> Check {
        let key = mailbox_key(self.router.own());
        let mut mailbox = Mailbox::open(Arc::clone(&self.router), key);
        let mut round_trip = std::pin::pin!(visitor.round_trip(key));
        let mut lost = "from the target to the prober";
        loop {
            tokio::select! {
                Some(packet) = mailbox.recv() => {
                    if expected.is_some_and(|node| node != packet.origin) {
                        return Step::Relay.found(Code::WrongNode, format_args!("node {}", packet.origin));
                    }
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

/// Disables the DNS lookup for a loopback entry. A node at a loopback address is on this machine, as in `causeway dev`, and its
/// name is in no DNS.
fn without_needless_lookup(entry: &Node) -> Node {
    let mut entry = entry.clone();
    if [&entry.ipv4, &entry.ipv6].iter().any(|address| address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())) {
        for address in [&mut entry.ipv4, &mut entry.ipv6].into_iter().filter(|address| address.is_empty()) {
            "none".clone_into(address);
        }
    }
    entry
}
