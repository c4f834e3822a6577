//! The sections of the configuration that have gained options since 0.2.0, with the fields they had then.
//!
//! Programs build these structs with literals, so they cannot grow. Copy a section here before it gains its first option.

use crate::base::config::{Check, Section};
use crate::dataplane::clients::ClientLimits;
use crate::dataplane::limits::bucket::Rate;
use crate::dataplane::limits::config as limits;
use crate::dataplane::limits::connections::ConnectionLimits;
use crate::server::admission::config::{self as admission, Admission, NetworkSection, SourceName};

/// Declares a struct with some fields of a section, and the conversions. Defaults and parsing are those of the section.
macro_rules! frozen {
    ($(#[$about:meta])* $name:ident of $current:path { $($field:ident: $type:ty,)* }) => {
        $(#[$about])*
        #[derive(Debug, Clone, PartialEq, serde::Serialize)]
        pub struct $name {
            $(#[doc = concat!("`", stringify!($field), "`")] pub $field: $type,)*
        }

        impl From<$current> for $name {
            fn from(current: $current) -> Self {
                Self { $($field: current.$field.into(),)* }
            }
        }

        impl From<$name> for $current {
            #[allow(clippy::needless_update, reason = "the section may grow")]
            fn from(frozen: $name) -> Self {
                Self { $($field: frozen.$field.into(),)* ..Self::default() }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                <$current>::default().into()
            }
        }

        impl $crate::base::config::Declared for $name {
            const DECLARATION: $crate::base::config::Declaration = <$current>::DECLARATION;
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::released::sections::narrow(&<$current>::deserialize(deserializer)?).map_err(serde::de::Error::custom)
            }
        }
    };
}
pub(super) use frozen;

/// Converts to a frozen struct, unless that would lose an option: without `require_policy`, a node would admit anybody.
pub(super) fn narrow<C, F>(current: &C) -> Result<F, String>
where
    C: Clone + serde::Serialize + From<F>,
    F: Clone + From<C>,
{
    let frozen = F::from(current.clone());
    let lost = crate::app::settings::changed_fields(current, &frozen.clone().into()).join(", ");
    if lost.is_empty() {
        return Ok(frozen);
    }
    Err(format!("{lost}: not supported by the structs of 0.2.0; use `causeway_node::embed` or `causeway_node::app::main`"))
}

frozen! {
    /// `[limits]`
    Limits of limits::Limits {
        connections: usize,
        unauthenticated: usize,
        unauthenticated_per_source: usize,
        accepts_per_second_per_source: u64,
        accept_burst_per_source: u64,
        accepts_per_second_per_core: u64,
        authenticated_per_ipv4: usize,
        authenticated_per_ipv6: usize,
        tls_handshakes_per_core: usize,
        queue_bytes_total: usize,
        client_queue_bytes: usize,
        connections_per_key: usize,
        key_rate_bits_per_second: u64,
        key_burst_bytes: u64,
        client_rate_bytes_per_second: u64,
        client_burst_bytes: u64,
        stun_answers_per_second: u64,
        egress_bytes_per_month: u64,
        egress_billing_day: u8,
        egress_throttle_bits_per_second: u64,
        usage_retention_days: u32,
    }
}

impl Section for Limits {
    type Settings = Self;

    fn settings(&self, check: &mut Check) -> Self {
        limits::Limits::from(self.clone()).settings(check).into()
    }
}

impl From<&Limits> for ClientLimits {
    fn from(limits: &Limits) -> Self {
        Self::from(&limits::Limits::from(limits.clone()))
    }
}

impl ConnectionLimits {
    /// The limits for a machine with this number of cores.
    // A `const fn` cannot call `From`, so this repeats `Self::of`.
    #[must_use]
    pub const fn new(limits: &Limits, cores: usize) -> Self {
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
}

frozen! {
    /// `[admission]`
    AdmissionSection of admission::AdmissionSection {
        sources: Vec<SourceName>,
        allow_file: String,
        deny_file: String,
        verify_url: String,
        verify_url_ca_file: String,
        verify_url_plain: bool,
        fail_open: bool,
        tailscaled_socket: String,
        tailscale_client_id: String,
        tailscale_client_secret_file: String,
        tailscale_api_url: String,
        allow_seconds: u64,
        deny_seconds: u64,
        stale_seconds: u64,
        recheck_seconds: u64,
        default_network: bool,
        connections: usize,
        rate_bits_per_second: u64,
        networks: Vec<NetworkSection>,
    }
}

impl Section for AdmissionSection {
    type Settings = Admission;

    fn settings(&self, check: &mut Check) -> Admission {
        admission::AdmissionSection::from(self.clone()).settings(check)
    }

    fn redact(&mut self) {
        let mut current = admission::AdmissionSection::from(self.clone());
        current.redact();
        *self = current.into();
    }
}
