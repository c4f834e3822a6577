//! Builds the state behind the HTTP endpoints.

use std::sync::Arc;

use super::Startup;
use super::foundation::Core;
use crate::app::listeners::Bound;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::health::Health;
use crate::server::admission::Policy;
use crate::server::debug::{DebugPages, DebugParts};
use crate::server::http::bootstrap_dns::SystemResolver;
use crate::server::http::{BootstrapDns, DebugEndpoint, DerpMapDocument, Site};

impl Startup<'_> {
    /// The state behind the HTTP endpoints.
    pub(super) fn site(&self, core: &Core, bound: &Bound) -> Arc<Site> {
        let config = self.config;
        let status = core.control.status.clone();
        Arc::new(Site {
            node_name: config.node.name.clone(),
            host_name: config.advertise.host_name.clone(),
            https_port: config.advertise.derp_port.unwrap_or(bound.derp.port()),
            home: config.http.home.clone(),
            plain_serves_derp: config.derp.plain_http_serves_derp,
            trusted_proxies: config.http.trusted_proxies.clone(),
            debug: self.debug_endpoint(core),
            bootstrap_dns: self.bootstrap_dns(&core.health),
            derp_map: DerpMapDocument::new(core.control.derp_map.clone(), move || status.doors()),
            challenges: core.identity.certificate.challenges(),
            clock: wall_clock,
            health: core.health.clone(),
            exporter: core.exporter.clone(),
            metrics: self.metrics.clone(),
        })
    }

    fn debug_endpoint(&self, core: &Core) -> DebugEndpoint {
        let pages = DebugPages::new(DebugParts {
            exporter: core.exporter.clone(),
            registry: Arc::clone(&core.packets.registry),
            view: Arc::clone(&core.control.view),
            admission: Arc::<Policy>::clone(&core.policy.admission),
            server_key: core.identity.server_key.public(),
            started: wall_clock(),
            clock: wall_clock,
        });
        DebugEndpoint {
            networks: self.config.http.debug_networks.clone(),
            key: self.config.http.debug_key.clone(),
            metrics_networks: self.config.metrics.allow.clone(),
            has_mesh_key: self.config.derp_mesh.is_some(),
            started: tokio::time::Instant::now(),
            pages,
        }
    }

    /// Starts resolving the configured names for clients without DNS.
    fn bootstrap_dns(&self, health: &Health) -> Arc<BootstrapDns> {
        let dns = BootstrapDns::new(self.metrics.bootstrap_dns().clone());
        if let Some(names) = &self.config.bootstrap_dns {
            health.add_job(&dns.refreshing);
            let resolver = SystemResolver::new(&names.servers);
            let refresh = Arc::clone(&dns).keep_fresh(names.clone(), resolver, self.tasks.cancel.clone());
            self.tasks.spawn_on(self.runtimes.control(), refresh);
        }
        dns
    }
}
