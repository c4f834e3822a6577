//! Reloads the configuration while the node runs.

pub(crate) mod metrics;

use std::sync::Arc;

use causeway_control::{Admin, MeshKeys};
use tokio::sync::watch;

use super::doors::OpenDoors;
use super::settings::{Config, FileConfig, Source, changed_fields};
use crate::admin::operator::{Changes, NetworksService, Reloaded};
use crate::admin::policy::{Enforced, Enforcer, Rules};
use crate::base::config::Files;
use crate::base::telemetry::logs::LogFilter;
use crate::ingress::tx3::config::Tx3;
use crate::server::admission::Admission as _;
use crate::server::certificates::ServerCertificate;
use metrics::ConfigMetrics;

/// Everything that can change without a restart.
pub(super) struct Reloader {
    pub(super) source: Source,
    pub(super) doors: Arc<OpenDoors>,
    /// The configuration from `source`, without the fleet's policy.
    pub(super) config: Config,
    pub(super) policy: Arc<Enforcer>,
    /// Changes when `policy` has rules that [`Self::apply_rules`] has not applied yet.
    pub(super) rules: watch::Receiver<Arc<Enforced>>,
    pub(super) was_open: bool,
    pub(super) networks: NetworksService,
    pub(super) certificate: Arc<ServerCertificate>,
    /// `None` in an embedded node, where the embedding program owns the `tracing` subscriber.
    pub(super) log_filter: Option<LogFilter>,
    pub(super) admin: Admin,
    pub(super) mesh_keys: MeshKeys,
    pub(super) metrics: ConfigMetrics,
}

impl Reloader {
    /// Reloads the configuration, and returns the changed fields. Nothing changes if it is invalid or needs a restart.
    pub(super) fn reload(&mut self) -> Reloaded {
        self.certificate.retry_order();
        let mut reloaded = self.source.reload();
        if let Ok((Config { node, .. }, changed)) = &mut reloaded
            && !self.source.file.mesh_key_path(Files::Here).is_empty()
            && self.mesh_keys.take_up(&node.mesh_key, node.mesh_key_next.as_ref())
            && !changed.iter().any(|field| field.starts_with("mesh_key"))
        {
            // The contents of the key files have changed.
            changed.push("mesh_key_file".to_owned());
        }
        let outcome = match reloaded {
            Ok((_, changed)) if changed.is_empty() => {
                tracing::info!("the configuration has not changed");
                Ok(Changes::default())
            }
            Ok((config, changed)) => {
                self.take_up(config, &changed);
                tracing::info!(?changed, "reloaded the configuration");
                // Removing a field that the policy sets is not meant to have an effect.
                let mut overridden = changed_fields(&FileConfig::default(), &self.source.file);
                overridden.retain(|field| changed.contains(field) && self.policy.enforced().overrides(field));
                for field in &overridden {
                    tracing::warn!(
                        field,
                        "the change has no effect, because the fleet's policy sets this field; use `causeway policy apply`"
                    );
                }
                Ok(Changes { changed, overridden })
            }
            Err(error) => {
                tracing::warn!(%error, "failed to reload the configuration; keeping the current one");
                Err(error)
            }
        };
        // Count the reload last, so that the metric rises only once the new configuration is in effect.
        self.metrics.reloaded(outcome.is_ok());
        outcome
    }

    fn take_up(&mut self, config: Config, changed: &[String]) {
        self.admin.describe_region(&config.region.name, config.region.latitude, config.region.longitude);
        if changed.iter().any(|field| field.starts_with("admission.") || field.starts_with("limits.")) {
            self.policy.set_local(config.local(&self.source.file));
        }
        if let Some(Err(error)) = self.log_filter.as_ref().map(|filter| filter.set(&config.log.filter)) {
            tracing::warn!(%error, "invalid log filter; keeping the current one");
        }
        self.source.file.log_without_effect();
        self.config = config;
        self.apply_rules();
    }

    /// Passes the configuration, with the current rules, to the protocols and the usage records.
    pub(super) fn apply_rules(&mut self) {
        self.record_what_stays_open();
        let Rules { admission, limits } = self.rules.borrow_and_update().rules.clone();
        self.networks.usage.reload(&limits);
        self.networks.registry.set_sender_backlog_ms(limits.sender_backlog_ms);
        self.networks.pushed.load(self.networks.registry.networks());
        self.doors.reload(&Config { admission, limits, ..self.config.clone() }, &self.source.file);
        let is_open = self.policy.admission.is_open();
        if !std::mem::replace(&mut self.was_open, is_open) && is_open {
            tracing::warn!(
                "admission is open: any client can relay through this node; restrict access in [admission] (with named networks: \
                 default_network = false), or limit each key with limits.key_rate_bits_per_second"
            );
        }
    }

    /// Stores what is still open since an earlier release. A policy that refuses strangers ends that permanently, so that removing
    /// the policy does not admit them again. A tx3 listener that is no more open than `[admission]` follows it from then on.
    fn record_what_stays_open(&mut self) {
        if self.config.ran_open.admission && self.policy.enforced().sets_admission && !self.policy.admission.admits_strangers() {
            self.config.ran_open.admission = false;
            self.config.admission.networks.is_default_closed = true;
            self.policy.set_local(self.config.local(&self.source.file));
        }
        if self.config.ran_open.tx3 && self.policy.admission.is_open() {
            self.config.ran_open.tx3 = false;
            self.config.tx3.iter_mut().for_each(Tx3::follow_admission);
        }
        self.config.ran_open.store(&self.config.node.data_dir);
    }
}
