//! Exports the findings as metrics, so that alerts use the same checks as `cluster status`.

use std::collections::BTreeSet;
use std::fmt;

use causeway_control::Status;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::health::Snapshot;
use crate::admin::invitations::Invitations;
use crate::admin::links::Links;

#[derive(Debug)]
pub(super) struct HealthMetrics {
    pub(super) status: Status,
    pub(super) links: Links,
    pub(super) invitations: Option<Invitations>,
}

impl Collector for HealthMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let snapshot = Snapshot::complete(&self.status, &self.links, self.invitations.as_ref());
        let one = ConstGauge::new(1i64);

        let help = "Always 1; links this scrape target to the node's name in findings";
        let mut family = encoder.encode_descriptor("causeway_health_node", help, None, MetricType::Gauge)?;
        one.encode(family.encode_family(&[("node_name", snapshot.name_of(Some(snapshot.own)))])?)?;

        let help = "1 for each health check of the fleet that does not pass, as this node sees it";
        let mut family = encoder.encode_descriptor("causeway_health_finding", help, None, MetricType::Gauge)?;
        let findings = snapshot.findings.iter();
        let series: BTreeSet<_> = findings.map(|found| (found.code, found.severity, snapshot.name_of(found.node))).collect();
        for (code, severity, node) in series {
            let labels = [("code", code.entry().name), ("severity", severity.name()), ("node_name", node)];
            one.encode(family.encode_family(&labels)?)?;
        }

        let help = "1 for each `causeway link`, with its state and that of the map that its control server serves";
        let mut family = encoder.encode_descriptor("causeway_map_link", help, None, MetricType::Gauge)?;
        for link in &snapshot.map_links {
            let labels = [("network", &*link.network), ("token", &link.token), ("state", &link.state), ("served", &link.served)];
            one.encode(family.encode_family(&labels)?)?;
        }
        Ok(())
    }
}
