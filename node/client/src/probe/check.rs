//! The result of one step for one node.

#![expect(missing_docs, reason = "the names are those of the doctor's output")]

use std::fmt::Display;
use std::time::Duration;

use causeway_proto::checks::{Code, Severity};
use causeway_proto::network::clean_name;
use serde::{Serialize, Serializer};

/// The steps of a check, ordered so that an earlier failure explains later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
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
pub enum Status {
    Ok,
    Skipped,
    Warning,
    Failed,
}

#[derive(Debug, Clone, Serialize)]
pub struct Check {
    /// The name of the node that was checked. Empty for a check of the DERP map itself.
    pub node: String,
    pub step: Step,
    pub status: Status,
    pub code: Option<Code>,
    pub detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rtt_us: Option<u128>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bits_per_second: Option<u128>,
}

impl Step {
    #[must_use]
    pub const fn name(self) -> &'static str {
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

    #[must_use]
    pub fn ok(self, detail: impl Display) -> Check {
        // The detail may quote an untrusted server.
        let detail = clean_name(&detail.to_string());
        Check { node: String::new(), step: self, status: Status::Ok, code: None, detail, rtt_us: None, bits_per_second: None }
    }

    #[must_use]
    pub fn ok_in(self, rtt: Duration, detail: impl Display) -> Check {
        Check { rtt_us: Some(rtt.as_micros()), ..self.ok(format_args!("{detail}, RTT {rtt:.1?}")) }
    }

    #[must_use]
    pub fn skipped(self, why: impl Display) -> Check {
        Check { status: Status::Skipped, ..self.ok(why) }
    }

    #[must_use]
    pub fn found(self, code: Code, detail: impl Display) -> Check {
        let status = if code.entry().severity == Severity::Failure { Status::Failed } else { Status::Warning };
        Check { status, code: Some(code), ..self.ok(detail) }
    }
}

impl Status {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warning => "warning",
            Self::Failed => "failed",
        }
    }
}

impl Check {
    /// The subject of the check: a node's name, or "map".
    #[must_use]
    pub fn place(&self) -> &str {
        if self.node.is_empty() { "map" } else { &self.node }
    }

    #[must_use]
    pub fn has_failed(&self) -> bool {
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
