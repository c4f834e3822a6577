//! Derives the effective limits on this machine from the configured ones.

use crate::base::lifecycle::descriptors;
use crate::dataplane::limits::config::Limits;
use crate::dataplane::limits::connections::ConnectionLimits;

pub(super) fn connection_limits(limits: &Limits) -> ConnectionLimits {
    ConnectionLimits { total: descriptors::clients_max(limits.connections), ..ConnectionLimits::of(limits, cores()) }
}

/// Logs a connection limit that the process cannot reach. Called once per configuration, however many listeners share the limit.
pub(super) fn log_if_lowered(limits: &Limits) {
    let (wanted, limit) = (limits.connections, descriptors::clients_max(limits.connections));
    if limit < wanted {
        tracing::info!(wanted, limit, "lowered limits.connections to fit the limit on open files (ulimit -n)");
    }
}

/// The most concurrent TLS handshakes.
pub(super) fn handshakes(limits: &Limits) -> usize {
    cores() * limits.tls_handshakes_per_core
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}
