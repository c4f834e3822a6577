//! Logs in at the direct ports on which nodes behind a proxy can also be reached, called their own ports (`behind-a-proxy.md`).
//!
//! The target verifies its port from the logins that arrive, so no result is reported, and none affects a node's health.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::ProbeTarget;
use causeway_proto::derpmap::Node;
use causeway_proto::id::NodeId;
use futures::future::join_all;
use tokio::time::Instant;

use super::{Prober, targets};

const TICK: Duration = Duration::from_secs(1);
const PERIOD_UNVERIFIED: Duration = Duration::from_secs(5);
/// The interval for a verified port. It is independent of `prober.interval_seconds`, because the target withdraws a
/// port at which no login arrives.
const PERIOD_VERIFIED: Duration = Duration::from_secs(30);

/// Dials each own port when it is due. Never returns.
pub(super) async fn keep_dialling(prober: Arc<Prober>) {
    let status = &prober.status;
    let mut dialled_at: BTreeMap<(NodeId, u64), Instant> = BTreeMap::new();
    loop {
        status.tick(TICK).await;
        let all = status.probe_targets();
        let chosen = targets::choose(&all, status.own());
        dialled_at.retain(|_, at| at.elapsed() < PERIOD_VERIFIED);
        let mut due = Vec::new();
        for target in all.iter().filter(|target| target.node != status.own() && target.is_open && chosen.contains(&target.node)) {
            let Some((entry, period)) = own_port_of(&prober, target) else { continue };
            let process = (target.node, target.epoch);
            if dialled_at.get(&process).is_none_or(|at| at.elapsed() >= period) {
                dialled_at.insert(process, Instant::now());
                due.push(entry);
            }
        }
        join_all(due.iter().map(|entry| prober.dial(entry))).await;
    }
}

/// The entry to dial, and how often.
fn own_port_of(prober: &Prober, target: &ProbeTarget) -> Option<(Node, Duration)> {
    let own_port = prober.status.relay_facts_of(target.node)?.second_entry?;
    let period = if own_port.stun_only { PERIOD_UNVERIFIED } else { PERIOD_VERIFIED };
    let entry = Node {
        name: target.entry.name.clone(),
        host_name: own_port.host_name,
        ipv4: own_port.ipv4,
        ipv6: own_port.ipv6,
        derp_port: own_port.derp_port.try_into().ok()?,
        cert_name: own_port.cert_name,
        ..Node::default()
    };
    Some((entry, period))
}
