//! The contents of the debug pages: the node's metrics under derper's names, each client's traffic, and a consistency check. The
//! `http` module handles routing and access control.

pub(crate) mod clients;
pub(crate) mod derper_metrics;
mod render;
mod samples;
pub(crate) mod traffic;

use std::sync::Arc;
use std::time::SystemTime;

use causeway_control::presence::PresenceView;
use causeway_proto::key::NodePublic;

use crate::base::telemetry::exporter::Exporter;
use crate::dataplane::clients::Registry;
use crate::server::admission::Admission;
use samples::Samples;
use traffic::TrafficPage;

/// `Content-Type` of [`DebugPages::varz`].
pub(crate) const VARZ_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// `Content-Type` of [`DebugPages::vars`].
pub(crate) const VARS_CONTENT_TYPE: &str = "application/json; charset=utf-8";

/// What [`DebugPages::check`] returns on success. Monitoring that was set up for derper looks for this text
/// (`docs/operations/metrics.md`).
pub(crate) const CHECK_OKAY: &str = "derp.Server ConsistencyCheck okay";

/// The data sources of the debug pages.
#[derive(Clone)]
pub(crate) struct DebugParts {
    /// Every counter of the node.
    pub exporter: Exporter,
    /// The clients connected to this node.
    pub registry: Arc<Registry>,
    /// The presence of clients on other nodes.
    pub view: Arc<PresenceView>,
    /// Admission control, whose sources the consistency check probes.
    pub admission: Arc<dyn Admission>,
    /// This node's DERP public key. No client has its private key, so it is safe for probes.
    pub server_key: NodePublic,
    /// When the process started.
    pub started: SystemTime,
    /// The wall clock.
    pub clock: fn() -> SystemTime,
}

impl std::fmt::Debug for DebugParts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DebugParts").field("started", &self.started).finish_non_exhaustive()
    }
}

/// The debug pages of a node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct DebugPages {
    parts: Arc<DebugParts>,
}

impl DebugPages {
    /// Creates the pages from `parts`.
    #[must_use]
    pub(crate) fn new(parts: DebugParts) -> Self {
        Self { parts: Arc::new(parts) }
    }

    /// `/debug/varz`: the derper-compatible metrics as Prometheus text 0.0.4.
    ///
    /// # Errors
    /// The metrics cannot be encoded.
    pub(crate) fn varz(&self) -> Result<String, std::fmt::Error> {
        Ok(render::varz(&derper_metrics::collect(&self.parts, &self.samples()?)))
    }

    /// `/debug/vars`: the derper-compatible metrics as JSON, named and nested as by Go's expvar package.
    ///
    /// # Errors
    /// The metrics cannot be encoded.
    pub(crate) fn vars(&self) -> Result<String, std::fmt::Error> {
        Ok(render::vars(&derper_metrics::collect(&self.parts, &self.samples()?)))
    }

    /// `/debug/check`: [`CHECK_OKAY`].
    ///
    /// # Errors
    /// The inconsistencies in the registry and the failing admission sources, separated by commas.
    pub(crate) async fn check(&self) -> Result<&'static str, String> {
        let mut found = self.parts.registry.contradictions();
        found.extend(self.parts.admission.faults(self.parts.server_key).await);
        if found.is_empty() { Ok(CHECK_OKAY) } else { Err(found.join(", ")) }
    }

    /// `/debug/traffic`: see [`TrafficPage`].
    #[must_use]
    pub(crate) fn traffic(&self) -> TrafficPage {
        TrafficPage::new(Arc::clone(&self.parts.registry))
    }

    /// `/debug/clients/`: one page of the connections that match `query`.
    ///
    /// # Errors
    /// Names the invalid parameter.
    pub(crate) fn clients(&self, query: &str) -> Result<clients::Listing, String> {
        let (registry, now) = (&self.parts.registry, (self.parts.clock)());
        Ok(clients::Query::parse(query, now)?.list([registry.all(false), registry.all(true)].concat(), now))
    }

    fn samples(&self) -> Result<Samples, std::fmt::Error> {
        Ok(Samples::parse(&self.parts.exporter.text()?))
    }
}

#[cfg(test)]
impl DebugPages {
    /// The pages of a node without clients.
    pub(crate) fn idle(exporter: Exporter) -> Self {
        let crate::testing::LoneNode { registry, view, .. } = Default::default();
        let started = SystemTime::now();
        let (admission, server_key) = (Arc::new(crate::server::admission::testing::Open), NodePublic::from_bytes([1; 32]));
        Self::new(DebugParts { exporter, registry, view, admission, server_key, started, clock: SystemTime::now })
    }
}
