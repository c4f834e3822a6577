//! Samples the mesh links and the admission sources for the node's health report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::Status;
use causeway_proto::id::NodeId;

use super::policy::Enforcer;
use super::prober::Probes;
use crate::dataplane::mesh::Mesh;
use crate::server::protocol::context::NodeContext;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// Flap damping for a mesh link that stays down or keeps failing although the peer's control messages arrive, as on a path that
/// drops large packets.
///
/// The link counts as dead from the sample at which its penalty reaches the limit until the penalty is zero again.
#[derive(Debug, Default)]
struct Damping {
    penalty: u8,
    is_dead: bool,
    /// The link's latest error. It is kept while the link is up between two failures.
    error: String,
}

impl Damping {
    /// The penalty at which a link counts as dead. It equals six seconds of downtime, which is longer than a redial takes.
    const LIMIT: u8 = 6 * Self::DOWN;
    const DOWN: u8 = 3;
    const UP: u8 = 2;

    fn sample(&mut self, is_up: bool) {
        self.penalty = if is_up { self.penalty.saturating_sub(Self::UP) } else { Self::LIMIT.min(self.penalty + Self::DOWN) };
        self.is_dead = self.penalty == Self::LIMIT || (self.is_dead && self.penalty > 0);
    }
}

pub(crate) fn start(mesh: Arc<Mesh>, policy: Arc<Enforcer>, probes: Probes, node: &NodeContext) {
    let (view, status, cancel) = (Arc::clone(&node.view), node.status.clone(), node.tasks.cancel.clone());
    let report_admission = move |status: &Status| {
        probes.update_conforming_urls(|stored| policy.admission.merge_conforming_urls(stored));
        status.set_admission(policy.state());
        status.set_admits(policy.admission.admits());
    };
    report_admission(&status);
    node.tasks.spawn_on(&node.control, async move {
        let mut links: BTreeMap<NodeId, Damping> = BTreeMap::new();
        while cancel.run_until_cancelled(status.tick(SAMPLE_INTERVAL)).await.is_some() {
            report_admission(&status);
            let mut before = std::mem::take(&mut links);
            let all = mesh.status();
            // An idle connection notices a block later than the watch stream does.
            let reversed = all.iter().filter(|link| link.is_reverse_up && (link.stripes_up == 0 || !view.hears(link.node)));
            let reversed = reversed.map(|link| link.node).collect();
            for link in all.into_iter().filter(|link| view.hears(link.node)) {
                let damping = links.entry(link.node).or_insert(before.remove(&link.node).unwrap_or_default());
                damping.sample(link.stripes_up > 0);
                if link.stripes_up == 0 {
                    damping.error = if link.last_error.is_empty() { "it is stalled".to_owned() } else { link.last_error };
                }
            }
            let dead = links.iter().filter(|(_, link)| link.is_dead).map(|(node, link)| (*node, link.error.clone()));
            status.set_packet_links(dead.collect(), reversed);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character per sample: `_` is down in the input, and `x` is dead in the output.
    fn judged(samples: &str) -> String {
        let mut link = Damping::default();
        let judge = |sample| {
            link.sample(sample != '_');
            if link.is_dead { 'x' } else { '.' }
        };
        samples.chars().map(judge).collect()
    }

    #[test]
    fn a_redial_is_not_reported_and_a_flapping_link_is_reported_once() {
        assert_eq!(judged("_____^^^"), "........");
        assert_eq!(judged("______^^^^^^^^^"), ".....xxxxxxxxx.");
        assert_eq!(judged("____^^^____^^^____^^^"), "..........xxxxxxxxxxx");
    }
}
