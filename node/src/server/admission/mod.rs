//! Admission control: decides whether an authenticated key may log in, and rechecks it while the client is connected (`derp.md`
//! section 10).
//!
//! [`policy`] holds the configured networks, `placement` chooses among them, and `rules` asks the sources of one. The sources are
//! [`list`], and behind [`cache`] also [`verify_url`], [`tailscaled`] and `devices`. [`watch`] follows changes of the sources,
//! and rechecks the clients that are connected. `approvals` keeps the answers that are reused during an outage.

pub(crate) mod approvals;
mod availability;
pub(crate) mod cache;
pub(crate) mod config;
mod deny_files;
mod devices;
mod generations;
mod headscale;
pub(crate) mod list;
pub(crate) mod metrics;
mod placement;
pub(crate) mod policy;
mod preview;
mod retry_after;
mod rules;
mod source;
pub(crate) mod tailscaled;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub(crate) mod verify_url;
pub(crate) mod watch;
mod withdrawal;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_proto::network::NetworkId;
use futures::future::BoxFuture;
use sha2::{Digest, Sha256};

pub(crate) use policy::Policy;

/// A client to decide on, at login or at a recheck.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Applicant {
    /// The key that the client authenticated with.
    pub key: NodePublic,
    /// The client's address. An IPv4-mapped address is converted to IPv4.
    pub source: IpAddr,
}

impl Applicant {
    const ANYWHERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    /// Replaces the client's address with a placeholder. For a source that checks only keys, one answer then covers all
    /// addresses.
    const fn anywhere(self) -> Self {
        Self { source: Self::ANYWHERE, ..self }
    }
}

/// An admission decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The client is admitted.
    Allow,
    /// The connection is closed without an explanation.
    Deny(Denial),
}

/// What a network, or one of its sources, says about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    /// A source has approved this client.
    Approved,
    /// Any stranger would be admitted too: the network has at most a deny list, or `fail_open` applies.
    Unchecked,
    Denied(Denial),
}

impl Verdict {
    /// Whether this is a denial that an outage did not cause.
    const fn is_refusal(self) -> bool {
        matches!(self, Self::Denied(denial) if !denial.is_outage())
    }
}

impl From<Decision> for Verdict {
    fn from(decision: Decision) -> Self {
        match decision {
            Decision::Allow => Self::Approved,
            Decision::Deny(denial) => Self::Denied(denial),
        }
    }
}

/// Why a client is not admitted. Each variant is a value of the metric label `reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum Denial {
    /// The key is not in the allow list.
    NotListed,
    /// The key or the app is in the deny list.
    Listed,
    /// The admission URL denies the client.
    UrlDenied,
    /// The admission URL answers with a status below 500 other than 200.
    UrlStatus,
    /// The admission URL answers with a status of 500 or more.
    UrlFailing,
    /// The response of the admission URL is not the expected JSON object.
    UrlAnswer,
    /// The admission URL does not answer.
    UrlUnreachable,
    /// The local Tailscale daemon does not know the key.
    DaemonUnknown,
    /// The local Tailscale daemon answers with a status other than 200 or 404.
    DaemonStatus,
    /// The local Tailscale daemon does not answer.
    DaemonUnreachable,
    /// The local Tailscale daemon is not connected to its network, and so knows no peers.
    DaemonNotRunning,
    /// The network's link reports that the machine's login has expired.
    Expired,
}

impl Denial {
    /// The metric label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        self.into_str()
    }

    /// A description of the reason, for operators.
    pub(crate) const fn cause(self) -> &'static str {
        match self {
            Self::NotListed => "the key is not in `allow_file`, or not among the tailnet's valid devices",
            Self::Listed => "the key or the app is in `deny_file`",
            Self::UrlDenied => "the service at `verify_url` denies the key; check that the machine is registered there",
            Self::UrlStatus => "`verify_url` returned an unexpected HTTP status; see `causeway cluster status`",
            Self::UrlFailing => "`verify_url` returned a server error; see `causeway cluster status`",
            Self::UrlAnswer => "`verify_url` returned an invalid response; see `causeway cluster status`",
            Self::UrlUnreachable => "an admission source was unavailable; see `causeway cluster status`",
            Self::DaemonUnknown => "the node's tailscaled does not know the key; check that the ACLs let it see the machine",
            Self::DaemonStatus => "tailscaled returned an error; see `causeway cluster status`",
            Self::DaemonUnreachable => "tailscaled was unreachable; see `causeway cluster status`",
            Self::DaemonNotRunning => "tailscaled was not connected to its tailnet; see `causeway cluster status`",
            Self::Expired => "the machine's login has expired in Headscale; log in again on the machine",
        }
    }

    /// Whether the source failed to give an answer. Only an explicit denial disconnects a connected client; an outage does not.
    #[must_use]
    pub(crate) const fn is_outage(self) -> bool {
        !matches!(self, Self::NotListed | Self::Listed | Self::UrlDenied | Self::DaemonUnknown | Self::Expired)
    }
}

/// A hash that is the same on every node and in every release.
fn digest(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let hash = parts.into_iter().fold(Sha256::new(), |hash, part| hash.chain_update(Sha256::digest(part))).finalize();
    u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
}

/// A client with a random key that no source knows. Probes ask the sources about it.
static STRANGER: LazyLock<Applicant> =
    LazyLock::new(|| Applicant { key: NodePrivate::generate().public(), source: Ipv4Addr::LOCALHOST.into() });

/// A denial, and where it came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Denied {
    pub(crate) denial: Denial,
    /// The network that refused the client. `None` if several did, or a rule that applies to all networks did.
    pub(crate) network: Option<NetworkId>,
}

impl From<Denial> for Denied {
    fn from(denial: Denial) -> Self {
        Self { denial, network: None }
    }
}

/// Decides on logins. Tailscale's derper servers that present the DERP mesh key are not checked.
pub(crate) trait Admission: Send + Sync {
    /// Returns the network that admits the client. A decision that misses the login deadline counts as a denial.
    fn network_of<'a>(&'a self, applicant: Applicant, app_name: &'a str) -> BoxFuture<'a, Result<NetworkId, Denied>>;

    /// Probes each source with `key`, which belongs to no client, and describes those that cannot decide. The answers are not
    /// cached.
    fn faults(&self, key: NodePublic) -> BoxFuture<'_, Vec<String>> {
        let _unused = key;
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Whether clients that report this app name are refused.
    fn denies_app(&self, _app_name: &str) -> bool {
        false
    }

    /// Whether the configuration admits any key that is not in a deny list.
    fn admits_strangers(&self) -> bool {
        false
    }

    /// A counter that changes whenever earlier decisions may have become outdated.
    fn generation(&self) -> u64 {
        0
    }
}
