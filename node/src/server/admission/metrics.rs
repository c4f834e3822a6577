//! The admission metrics: `causeway_admission_*`.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use strum::VariantArray;

use super::Denial;
use crate::base::telemetry::labels::{Outcome, Reason};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Asked {
    source: &'static str,
    outcome: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct NetworkSource {
    network: String,
    source: &'static str,
}

const fn reload(good: bool) -> &'static str {
    if good { "ok" } else { "refused" }
}

/// How a source's decision was obtained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Came {
    /// The decision was cached.
    Remembered,
    /// The source admitted the client.
    Allowed,
    /// The source refused the client.
    Denied,
    /// The source failed to decide, and a stale approval was used.
    Stale,
    /// The source failed to decide.
    Failed,
}

/// Counters of admission. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct AdmissionMetrics {
    refused: Family<Reason, Counter>,
    questions: Family<Asked, Counter>,
    reloads: Family<Outcome, Counter>,
    sources_up: Family<NetworkSource, Gauge>,
    pub(super) rechecked: Counter,
    pub(super) evicted: Counter,
}

impl Default for AdmissionMetrics {
    fn default() -> Self {
        let refused = Family::<Reason, Counter>::default();
        for denial in Denial::VARIANTS {
            drop(refused.get_or_create(&Reason { reason: denial.label() }));
        }
        Self {
            refused,
            questions: Family::default(),
            reloads: Family::default(),
            sources_up: Family::default(),
            rechecked: Counter::default(),
            evicted: Counter::default(),
        }
    }
}

impl AdmissionMetrics {
    /// Registers the metrics under `causeway_admission_`.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("causeway_admission_refused", "Logins denied by admission control", self.refused.clone());
        registry.register(
            "causeway_admission_questions",
            "Decisions of the admission URL and tailscaled, by how they were obtained",
            self.questions.clone(),
        );
        registry.register("causeway_admission_source_up", "0 while an admission service has an outage", self.sources_up.clone());
        registry.register("causeway_admission_list_reloads", "Reloads of changed admission lists", self.reloads.clone());
        registry.register("causeway_admission_rechecks", "Admission rechecks of connected clients", self.rechecked.clone());
        registry.register(
            "causeway_admission_evicted",
            "Clients disconnected because they are no longer admitted",
            self.evicted.clone(),
        );
    }

    pub(super) fn refused(&self, denial: Denial) {
        self.refused.get_or_create(&Reason { reason: denial.label() }).inc();
    }

    pub(super) fn question(&self, source: &'static str, came: Came) {
        self.questions.get_or_create(&Asked { source, outcome: came.into() }).inc();
    }

    pub(super) fn set_source_up(&self, network: &str, source: &'static str, is_up: bool) {
        self.sources_up.get_or_create(&NetworkSource { network: network.to_owned(), source }).set(is_up.into());
    }

    pub(super) fn forget_sources(&self) {
        self.sources_up.clear();
    }

    pub(super) fn reloaded(&self, good: bool) {
        self.reloads.get_or_create(&Outcome { outcome: reload(good) }).inc();
    }

    /// How many logins were refused for `denial`.
    #[cfg(test)]
    pub(crate) fn refused_for(&self, denial: Denial) -> u64 {
        self.refused.get_or_create(&Reason { reason: denial.label() }).get()
    }

    /// The number of list reloads that succeeded (`good`) or failed.
    #[cfg(test)]
    pub(crate) fn reloads_that_were(&self, good: bool) -> u64 {
        self.reloads.get_or_create(&Outcome { outcome: reload(good) }).get()
    }

    /// The number of rechecks of connected clients.
    #[cfg(test)]
    pub(crate) fn rechecks(&self) -> u64 {
        self.rechecked.get()
    }

    /// The number of decisions of `source` with the outcome `came`.
    #[cfg(test)]
    pub(crate) fn questions_to(&self, source: &'static str, came: Came) -> u64 {
        self.questions.get_or_create(&Asked { source, outcome: came.into() }).get()
    }
}
