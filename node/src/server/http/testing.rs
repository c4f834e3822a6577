//! Builds the state of the HTTP endpoints (`Site`) for tests that run no node.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use causeway_proto::derpmap::DerpMap;
use tokio::sync::watch;
use tokio::time::Instant;

use super::config::Home;
use super::{BootstrapDns, DebugEndpoint, DerpMapDocument, Site};
use crate::base::lifecycle::health::Health;
use crate::base::telemetry::exporter::{Exporter, registry};
use crate::server::debug::DebugPages;
use crate::server::listener::metrics::{BootstrapDnsMetrics, IngressMetrics};

/// A site whose clock is fixed in 1994, and a sender for the DERP map that it serves.
pub(crate) fn site(health: Health) -> (Site, watch::Sender<Option<Arc<DerpMap>>>) {
    let (maps, receiver) = watch::channel(Some(Arc::new(DerpMap::default())));
    let site = Site {
        node_name: "a-1".into(),
        host_name: "a-1.example".into(),
        https_port: 443,
        home: Home::Page,
        plain_serves_derp: false,
        trusted_proxies: vec!["10.0.0.0/8".parse().expect("a network")],
        debug: DebugEndpoint {
            networks: vec!["198.51.100.0/24".parse().expect("a network")],
            key: None,
            metrics_networks: vec!["192.0.2.0/24".parse().expect("a network")],
            has_mesh_key: true,
            started: Instant::now(),
            pages: DebugPages::idle(Exporter::new(registry())),
        },
        bootstrap_dns: BootstrapDns::new(BootstrapDnsMetrics::default()),
        derp_map: DerpMapDocument::new(receiver, Default::default),
        challenges: Arc::default(),
        health,
        exporter: Exporter::new(registry()),
        metrics: IngressMetrics::default(),
        clock: || UNIX_EPOCH + Duration::from_secs(784_111_777),
    };
    (site, maps)
}
