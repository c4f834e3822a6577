//! The connection limits, and the reasons for a refusal.

use crate::dataplane::limits::bucket::Rate;
use crate::dataplane::limits::config::Limits;

/// The connection limits. Each comes from the node's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionLimits {
    /// All connections.
    pub total: usize,
    /// Connections that have not logged in.
    pub unauthenticated: usize,
    /// Connections of one source that have not logged in.
    pub unauthenticated_per_source: usize,
    /// The rate of new connections per source.
    pub per_source: Rate,
    /// The rate of new connections from all sources.
    pub global: Rate,
    /// Logged-in connections of one IPv4 address.
    pub authenticated_per_ipv4: usize,
    /// Logged-in connections of one IPv6 /64.
    pub authenticated_per_ipv6: usize,
}

impl ConnectionLimits {
    /// The limits for a machine with this number of cores (`threat-model.md` section 4.1).
    pub(crate) const fn of(limits: &Limits, cores: usize) -> Self {
        let global = limits.accepts_per_second_per_core * cores as u64;
        Self {
            total: limits.connections,
            unauthenticated: limits.unauthenticated,
            unauthenticated_per_source: limits.unauthenticated_per_source,
            per_source: Rate { per_second: limits.accepts_per_second_per_source, burst: limits.accept_burst_per_source },
            global: Rate { per_second: global, burst: 2 * global },
            authenticated_per_ipv4: limits.authenticated_per_ipv4,
            authenticated_per_ipv6: limits.authenticated_per_ipv6,
        }
    }

    pub(super) const fn is_pressed(&self, unauthenticated: usize) -> bool {
        4 * unauthenticated >= 3 * self.unauthenticated
    }

    /// The limit on recent logins in progress. More would only delay each other, by competing for CPU or bandwidth.
    pub(super) const fn beginning(&self) -> usize {
        if self.unauthenticated < 4 { 1 } else { self.unauthenticated / 4 }
    }

    /// How many of the [`Self::beginning`] slots are reserved. A source may use them only while it has fewer than this many
    /// logins in progress.
    pub(super) const fn reserved(&self) -> usize {
        self.beginning().div_ceil(16)
    }

    /// Whether only the last eighth of the slots is left, which is reserved for sources with few connections.
    pub(super) const fn is_almost_full(&self, total: usize) -> bool {
        8 * total >= 7 * self.total
    }

    /// A source needs fewer connections than this to get one of the reserved slots.
    pub(super) const fn few(&self) -> usize {
        if self.total < 64 { 1 } else { self.total / 64 }
    }
}

/// Why a connection was refused; each is a value of the metric label `reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum Refusal {
    /// Too many unauthenticated connections of this source.
    #[error("too many connections from this source are waiting to log in")]
    SourceUnauthenticated,
    /// This source connects too often.
    #[error("too many new connections from this source")]
    SourceRate,
    /// Too many authenticated connections of this source.
    #[error("too many clients from this source")]
    SourceAuthenticated,
    /// Only the reserved slots are left, and this source already has many connections.
    #[error("the remaining connection slots are reserved for sources with few connections")]
    SourceShare,
    /// Too many unauthenticated connections in total.
    #[error("too many connections are waiting to log in")]
    Unauthenticated,
    /// The total rate of new connections is too high.
    #[error("too many new connections")]
    Rate,
    /// Too many connections in total.
    #[error("too many connections")]
    Total,
}

impl Refusal {
    /// The metric label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        self.into_str()
    }

    /// Whether the refusal is transient: it may end as soon as other logins finish.
    #[must_use]
    pub const fn passes(self) -> bool {
        matches!(self, Self::SourceUnauthenticated | Self::Unauthenticated | Self::Rate)
    }
}
