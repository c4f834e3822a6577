//! The flags and environment variables that derper has.

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `-flag` alone is true.
    Bool,
    /// Any text.
    Text,
    /// A whole number.
    Int,
    /// A number.
    Float,
    /// A time, such as `1m30s`.
    Duration,
}

/// A flag.
#[derive(Debug, Clone, Copy)]
pub struct Flag {
    /// The flag's name, without dashes.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// Its value if it is not given; empty also where the default depends on the machine.
    pub default: &'static str,
}

const fn flag(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default }
}

/// The flags of derper 1.102 and later.
pub(crate) fn known_flags() -> impl Iterator<Item = &'static Flag> {
    const SINCE_1_106: [Flag; 2] = [flag("disallow-app-names", Kind::Text, ""), flag("tcp-save-syn", Kind::Bool, "false")];
    FLAGS.iter().chain(&SINCE_1_106)
}

/// All flags, as of derper 1.102.
pub const FLAGS: [Flag; 34] = [
    flag("a", Kind::Text, ":443"),
    flag("accept-connection-burst", Kind::Int, "9223372036854775807"),
    flag("accept-connection-limit", Kind::Float, "+Inf"),
    flag("ace", Kind::Bool, "false"),
    flag("acme-eab-key", Kind::Text, ""),
    flag("acme-eab-kid", Kind::Text, ""),
    flag("acme-email", Kind::Text, ""),
    flag("acme-ip-certs", Kind::Bool, "false"),
    flag("bootstrap-dns-names", Kind::Text, ""),
    flag("c", Kind::Text, ""),
    flag("certdir", Kind::Text, ""),
    flag("certmode", Kind::Text, "letsencrypt"),
    flag("derp", Kind::Bool, "true"),
    flag("dev", Kind::Bool, "false"),
    flag("home", Kind::Text, ""),
    flag("hostname", Kind::Text, "derp.tailscale.com"),
    flag("http-port", Kind::Int, "80"),
    flag("mesh-psk-file", Kind::Text, ""),
    flag("mesh-with", Kind::Text, ""),
    flag("rate-config", Kind::Text, ""),
    flag("secrets-cache-dir", Kind::Text, ""),
    flag("secrets-path-prefix", Kind::Text, "prod/derp"),
    flag("secrets-url", Kind::Text, ""),
    flag("socket", Kind::Text, ""),
    flag("stun", Kind::Bool, "true"),
    flag("stun-port", Kind::Int, "3478"),
    flag("tcp-keepalive-time", Kind::Duration, "10m0s"),
    flag("tcp-user-timeout", Kind::Duration, "15s"),
    flag("tcp-write-timeout", Kind::Duration, "2s"),
    flag("unpublished-bootstrap-dns-names", Kind::Text, ""),
    flag("verify-client-url", Kind::Text, ""),
    flag("verify-client-url-fail-open", Kind::Bool, "true"),
    flag("verify-clients", Kind::Bool, "false"),
    flag("version", Kind::Bool, "false"),
];

/// The environment variables a derper reads.
pub(crate) const VARIABLES: [&str; 9] = [
    "TAILSCALE_DERPER_MESH_KEY",
    "TS_ALLOW_DEBUG_IP",
    "TS_DEBUG_TRUSTED_CIDRS",
    "TS_DEBUG_KEY_PATH",
    "TS_DEBUG_DERP_PER_CLIENT_SEND_QUEUE_DEPTH",
    "TS_DERP_DISABLE_RTT_STATS",
    "TS_DEBUG_VERBOSE_DROPS",
    "DERP_DEBUG_LOGS",
    "DERP_PROBER_DEBUG_LOGS",
];
