//! The result of one step for one node.

use std::fmt::Display;
use std::time::Duration;

use causeway_proto::network::clean_name;
use serde::{Serialize, Serializer};

use super::Code;

/// In the order in which a failure explains later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Map,
    Dns,
    Port,
    Certificate,
    Proxy,
    Clock,
    Stun4,
    Stun6,
    Login,
    Relay,
    Mesh,
    Speed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Status {
    Ok,
    Skipped,
    Warning,
    Failed,
}

#[derive(Debug, Clone, Serialize)]
pub(crate) struct Check {
    /// Empty for the map.
    pub(crate) node: String,
    pub(crate) step: Step,
    pub(crate) status: Status,
    pub(crate) code: Option<Code>,
    pub(crate) detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rtt_us: Option<u128>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) bits_per_second: Option<u128>,
}

impl Step {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Map => "map",
            Self::Dns => "dns",
            Self::Port => "port",
            Self::Certificate => "certificate",
            Self::Proxy => "proxy",
            Self::Clock => "clock",
            Self::Stun4 => "stun_ipv4",
            Self::Stun6 => "stun_ipv6",
            Self::Login => "login",
            Self::Relay => "relay",
            Self::Mesh => "mesh",
            Self::Speed => "speed",
        }
    }

    pub(super) fn ok(self, detail: impl Display) -> Check {
        // It may quote a server.
        let detail = clean_name(&detail.to_string());
        Check { node: String::new(), step: self, status: Status::Ok, code: None, detail, rtt_us: None, bits_per_second: None }
    }

    pub(super) fn ok_in(self, rtt: Duration, detail: impl Display) -> Check {
        Check { rtt_us: Some(rtt.as_micros()), ..self.ok(format_args!("{detail}, RTT {rtt:.1?}")) }
    }

    pub(super) fn skipped(self, why: impl Display) -> Check {
        Check { status: Status::Skipped, ..self.ok(why) }
    }

    pub(super) fn found(self, code: Code, detail: impl Display) -> Check {
        Check { status: code.entry().severity, code: Some(code), ..self.ok(detail) }
    }
}

impl Status {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }
}

impl Check {
    /// What it is about.
    pub(crate) fn place(&self) -> &str {
        if self.node.is_empty() { "map" } else { &self.node }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.status == Status::Failed
    }
}

impl Serialize for Step {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}
