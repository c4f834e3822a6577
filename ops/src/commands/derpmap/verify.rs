//! Verifies the changed entries of a map as a client would, before they are published.

use causeway_client::probe::{self, Check};
use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::derpmap::{DerpMap, Node};
use futures::{StreamExt, stream};

use crate::doctor::{explain, is_unreachable};

const CHECKS_AT_ONCE: usize = 16;

#[derive(Default)]
pub(super) struct Verified {
    /// An entry that is held back is as it was published, or absent.
    pub(super) map: DerpMap,
    pub(super) held_back: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// All that a client's connection depends on. A cross-listed node has several names.
fn server(node: &Node) -> Option<Endpoint> {
    Endpoint::of_node(node).map(|endpoint| Endpoint { name: format!("{}:{}", endpoint.host_name, endpoint.port), ..endpoint })
}

fn nodes(map: &DerpMap) -> impl Iterator<Item = &Node> {
    map.regions.values().flat_map(|region| &region.nodes)
}

pub(super) async fn verify(client: &ClientBuilder, map: DerpMap, published: &DerpMap) -> Verified {
    let (known, mut changed): (Vec<Endpoint>, Vec<Endpoint>) = (nodes(published).filter_map(server).collect(), Vec::new());
    for endpoint in nodes(&map).filter_map(server) {
        if !known.contains(&endpoint) && !changed.contains(&endpoint) {
            changed.push(endpoint);
        }
    }
    let mut checks =
        stream::iter(&changed).map(async |endpoint| (endpoint, failure(client, endpoint).await)).buffered(CHECKS_AT_ONCE);
    let (mut verified, mut held) = (Verified { map, ..Verified::default() }, Vec::new());
    while let Some((endpoint, failure)) = checks.next().await {
        match failure {
            None => {}
            Some(check) if is_unreachable(&check) => {
                verified.warnings.push(format!("warning: {endpoint} cannot be verified from here: {}", explain(&check)));
            }
            Some(check) => {
                verified.held_back.push(format!("{endpoint} is held back: {}", explain(&check)));
                held.push(Some(endpoint.clone()));
            }
        }
    }
    verified.map.regions.retain(|id, region| {
        let before = published.regions.get(id).map_or(&[][..], |region| &region.nodes);
        let had_relay = region.nodes.iter().any(|node| !node.stun_only);
        let usable = |node: Node| {
            if held.contains(&server(&node)) { before.iter().find(|old| old.name == node.name).cloned() } else { Some(node) }
        };
        region.nodes = std::mem::take(&mut region.nodes).into_iter().filter_map(usable).collect();
        if had_relay && region.nodes.iter().all(|node| node.stun_only) {
            region.nodes = before.to_vec();
        }
        !region.nodes.is_empty()
    });
    verified
}

/// The certificate is checked first, in a way that the node does not count as a client's rejection.
async fn failure(client: &ClientBuilder, endpoint: &Endpoint) -> Option<Check> {
    let certificate = probe::check_certificate(client, endpoint).await;
    if certificate.has_failed() {
        return Some(certificate);
    }
    probe::check_https(client, endpoint).await.into_iter().find(Check::has_failed)
}
