//! Implements `causeway doctor`: checks DERP servers from outside, as a client would (`troubleshooting.md`).

mod admission;
mod relay;
mod speed;
mod target;

use std::collections::{BTreeSet, HashMap};

use anyhow::Context;
use causeway_client::probe::{self, Check, Status, Step};
use causeway_client::{ClientBuilder, Endpoint, NodePrivate, Trust};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::Node;
use causeway_proto::network::clean_name;
use futures::{StreamExt, stream};

use crate::base::failure::Failure;
pub(crate) use admission::Fleet;
pub(crate) use target::Target;

const NODES_AT_ONCE: usize = 16;

#[derive(Debug)]
pub(crate) struct Doctor {
    /// The client settings, with the proxy and the trusted roots.
    pub(crate) client: ClientBuilder,
    /// The key to log in with. If `None`, each login uses a new random key.
    pub(crate) key: Option<NodePrivate>,
    pub(crate) expects_refusal: bool,
    /// Blames the servers for what this machine's network or a random key could also explain.
    pub(crate) is_strict: bool,
    /// If set, throughput is measured too, and this fleet is asked to admit the doctor where necessary.
    pub(crate) speed: Option<Fleet>,
}

impl Doctor {
    /// The checks of the map, and then those of each node.
    pub(crate) async fn examine(&self, target: &Target) -> Vec<Check> {
        let (map_check, regions) = target.load(&self.client).await;
        let (nodes, neighbours) = distinct(&regions);
        // Using one key at several nodes at once would trigger their warnings about cloned keys.
        let at_once = if self.key.is_some() { 1 } else { NODES_AT_ONCE };
        let mut checks: Vec<Vec<Check>> =
            stream::iter(&nodes).map(|node| self.examine_node(node)).buffered(at_once).collect().await;

        if !self.is_strict {
            doubt_udp(&mut checks);
        }
        let relays = |index: usize| {
            checks[index].iter().any(|check| check.step == Step::Relay && matches!(check.status, Status::Ok | Status::Warning))
        };
        let endpoints: Vec<_> =
            nodes.iter().enumerate().map(|(index, node)| Endpoint::of_node(node).filter(|_| relays(index))).collect();
        let pairs = neighbours.iter().filter_map(|&(from, to)| Some((from, endpoints[from].as_ref()?, endpoints[to].as_ref()?)));
        let mut meshes =
            stream::iter(pairs).map(async |(index, from, to)| (index, self.check_mesh(from, to).await)).buffered(at_once);
        while let Some((index, check)) = meshes.next().await {
            checks[index].push(check);
        }
        if let Some(fleet) = &self.speed {
            self.measure_speeds(fleet, &nodes, &mut checks).await;
        }
        let named = nodes
            .iter()
            .zip(checks)
            .flat_map(|(node, checks)| checks.into_iter().map(move |check| Check { node: clean_name(&node.name), ..check }));
        map_check.into_iter().chain(named).collect()
    }

    /// Runs the checks of one node, and omits the steps that depend on a failed one.
    async fn examine_node(&self, node: &Node) -> Vec<Check> {
        let endpoint = Endpoint::of_node(node);
        let proxy = endpoint.as_ref().and_then(|endpoint| probe::proxy_for(&self.client, endpoint));
        let (dns, addresses) = probe::resolve(node).await;
        let mut checks =
            vec![if dns.has_failed() && proxy.is_some() { Step::Dns.skipped("the proxy resolves the name") } else { dns }];
        if checks[0].has_failed() {
            return checks;
        }
        let derp = async {
            let Some(endpoint) = &endpoint else { return Vec::new() };
            let mut checks = Vec::new();
            if proxy.is_none() {
                checks.push(probe::check_port(&addresses, endpoint.port).await);
            }
            if !checks.iter().any(Check::has_failed) {
                checks.extend(probe::check_https(&self.client, endpoint).await);
            }
            if !checks.iter().any(Check::has_failed) {
                checks.extend(self.check_relaying(endpoint).await);
            }
            checks
        };
        let (derp, stun) = tokio::join!(derp, probe::check_stun(&addresses, node.stun_port()));
        checks.extend(derp.into_iter().chain(stun));
        checks.sort_by_key(|check| check.step);
        checks
    }
}

/// Downgrades STUN failures to warnings if no server answers STUN. This machine's network may block UDP, which is the usual
/// reason for needing a relay.
fn doubt_udp(checks: &mut [Vec<Check>]) {
    let is_stun = |check: &Check| matches!(check.step, Step::Stun4 | Step::Stun6);
    if checks.iter().flatten().any(|check| is_stun(check) && matches!(check.status, Status::Ok | Status::Warning)) {
        return;
    }
    for check in checks.iter_mut().flatten().filter(|check| is_stun(check) && check.has_failed()) {
        check.status = Status::Warning;
        check.detail += "; this network may block UDP";
    }
}

/// Whether a check has failed before any server answered.
pub(crate) const fn is_unreachable(check: &Check) -> bool {
    matches!(check.code, Some(Code::DnsNoAddress | Code::PortRefused | Code::PortUnreachable | Code::HttpsProxyFailed))
}

/// The cause of a finding, with its details and its remedy.
pub(crate) fn explain(check: &Check) -> String {
    check.code.map(Code::entry).map(|entry| format!("{} ({}): {}", entry.cause, check.detail, entry.remedy)).unwrap_or_default()
}

/// A client for checks, which uses `HTTPS_PROXY` as Tailscale does. Without `trust`, it has the system's roots.
pub(crate) fn client(trust: Option<Trust>) -> Result<ClientBuilder, Failure> {
    // AWS-LC seeds its generator on first use, which takes about 100 ms of CPU time. In a handshake, that would delay the
    // concurrent checks of other servers, and count against their RTTs and time limits.
    aws_lc_rs::rand::fill(&mut [0]).context("cannot seed the random number generator")?;
    let client = ClientBuilder::new(NodePrivate::generate()).preferred(false).prober(true).app_name(probe::DOCTOR_APP_NAME);
    trust
        .into_iter()
        .fold(client, ClientBuilder::trust)
        .proxy_from_environment()
        .map_err(|error| Failure::Usage(error.to_string()))
}

/// The nodes of `regions` without those that are listed again under another name, and the pairs of them that form a ring in each region.
fn distinct(regions: &[Vec<Node>]) -> (Vec<&Node>, BTreeSet<(usize, usize)>) {
    let (mut nodes, mut indices, mut neighbours) = (Vec::new(), HashMap::new(), BTreeSet::new());
    for region in regions {
        let mut ring = Vec::new();
        for node in region {
            let server =
                (&node.host_name, &node.ipv4, &node.ipv6, &node.cert_name, node.derp_port(), node.stun_port(), node.stun_only);
            let index = *indices.entry(server).or_insert_with(|| {
                nodes.push(node);
                nodes.len() - 1
            });
            ring.extend((!node.stun_only).then_some(index));
        }
        neighbours.extend(ring.iter().copied().zip(ring.iter().copied().cycle().skip(1)).filter(|(from, to)| from != to));
    }
    (nodes, neighbours)
}
