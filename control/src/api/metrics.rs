//! The metrics of the control plane.

use std::collections::BTreeMap;
use std::sync::Arc;

use causeway_rpc::v1::{RaftState, RegionSummary};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::api::status::Status;
use crate::base::discovery::DiscoveryMetrics;
use crate::base::refusals::CallsRefused;
use crate::fleet::Fleet;
use crate::watch::WatchMetrics;

/// Metrics of watch, Raft, fleet and discovery.
#[derive(Debug, Clone)]
pub struct ControlMetrics {
    pub(crate) watch: WatchMetrics,
    pub(crate) calls_refused: CallsRefused,
    pub(crate) discovery: DiscoveryMetrics,
    pub(crate) fleet: Arc<Fleet>,
}

impl ControlMetrics {
    /// Registers everything below `causeway_watch_`, `causeway_raft_`, `causeway_fleet_` and `causeway_discovery_`.
    pub fn register(&self, registry: &mut Registry) {
        self.watch.register(registry);
        self.calls_refused.register(registry);
        self.discovery.register(registry);
        registry.register_collector(Box::new(FleetCollector { status: Status { fleet: Arc::clone(&self.fleet) } }));
    }
}

/// Reads Raft's and the fleet's state at scrape time, so that no value is stored twice.
#[derive(Debug)]
struct FleetCollector {
    status: Status,
}

impl Collector for FleetCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let raft = self.status.raft_status();
        let cluster = self.status.cluster_status();
        let heard = cluster.nodes.iter().filter(|node| node.heard).count() as u64;
        let fenced = cluster.nodes.iter().filter(|node| node.fenced).count() as u64;
        let values: [(&str, &str, u64); 13] = [
            ("causeway_raft_term_number", "Current term", raft.term),
            ("causeway_raft_leading", "1 if this node leads", u64::from(raft.raft_state() == RaftState::Leader)),
            ("causeway_raft_leader_known", "1 if a leader is known and reachable", u64::from(cluster.leader != 0)),
            ("causeway_raft_quorum", "1 if a majority of voters is available and a leader is known", u64::from(cluster.quorum)),
            ("causeway_raft_stopped", "1 if this node left Raft after a failure", u64::from(!raft.stopped_because.is_empty())),
            ("causeway_raft_last_log_index_number", "Index of the last entry stored", raft.last_log_index),
            ("causeway_raft_committed_index_number", "Index of the last entry known committed", raft.committed_index),
            ("causeway_raft_applied_index_number", "Index of the last entry applied", raft.applied_index),
            ("causeway_raft_snapshot_index_number", "Index of the last entry in the snapshot", raft.snapshot_index),
            ("causeway_raft_quorum_ack_milliseconds", "On the leader: since a quorum acknowledged it", raft.quorum_ack_ms),
            ("causeway_fleet_nodes", "Nodes known", cluster.nodes.len() as u64),
            ("causeway_fleet_nodes_heard", "Nodes reachable from this node", heard),
            ("causeway_fleet_nodes_fenced", "Nodes that the leader has fenced", fenced),
        ];
        for (name, help, value) in values {
            let gauge = ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
            let metric = encoder.encode_descriptor(name, help, None, gauge.metric_type())?;
            gauge.encode(metric)?;
        }
        let regions = self.status.region_summaries();
        encode_by_region(&mut encoder, "causeway_fleet_region_nodes", "Nodes known", &regions, |region| region.nodes.into())?;
        let (name, help) = ("causeway_fleet_region_nodes_heard", "Nodes reachable from this node");
        encode_by_region(&mut encoder, name, help, &regions, |region| region.nodes_heard.into())?;
        encode_by_region(&mut encoder, "causeway_fleet_region_claims", "Claims of DERP clients", &regions, |region| region.claims)
    }
}

fn encode_by_region(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    regions: &[RegionSummary],
    value: fn(&RegionSummary) -> u64,
) -> Result<(), std::fmt::Error> {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    // Two regions may share a code by mistake, and a repeated series would fail the whole scrape.
    let mut by_code: BTreeMap<&str, u64> = BTreeMap::new();
    for summary in regions {
        *by_code.entry(summary.region.as_ref().map_or("", |region| &region.code)).or_default() += value(summary);
    }
    for (code, value) in by_code {
        ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(family.encode_family(&[("region", code)])?)?;
    }
    Ok(())
}
