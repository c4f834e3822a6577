//! Who may log in: decides on a proven key before it is registered, and again while it is connected (`derp.md` section 10).
//!
//! [`policy`] holds the configured networks, `placement` chooses among them, and `rules` asks the sources of one. The sources are
//! [`list`], and behind [`cache`] also [`verify_url`], [`tailscaled`] and `devices`. [`watch`] follows changes of the sources,
//! and rechecks the clients that are connected. `approvals` keeps the answers that count during an outage.

pub(crate) mod approvals;
mod availability;
pub mod cache;
pub(crate) mod config;
mod devices;
mod generations;
mod headscale;
pub mod list;
pub mod metrics;
mod placement;
pub mod policy;
mod preview;
mod retry_after;
mod rules;
mod source;
pub mod tailscaled;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;
pub mod verify_url;
pub mod watch;
mod withdrawal;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use causeway_proto::key::{NodePrivate, NodePublic};
use causeway_proto::network::NetworkId;
use futures::future::BoxFuture;
use sha2::{Digest, Sha256};

pub use policy::Policy;

/// A login, or a client that is connected, to decide on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Applicant {
    /// Key that the login proved.
    pub key: NodePublic,
    /// Where it comes from, IPv4 unmapped.
    pub source: IpAddr,
}

impl Applicant {
    const ANYWHERE: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    /// For a source that is asked about keys alone, so that one answer holds wherever a client comes from.
    const fn anywhere(self) -> Self {
        Self { source: Self::ANYWHERE, ..self }
    }
}

/// What was decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Let in.
    Allow,
    /// Closed without a word.
    Deny(Denial),
}

impl Decision {
    /// Whether it is a denial for another reason than an outage.
    const fn is_refusal(self) -> bool {
        matches!(self, Self::Deny(denial) if !denial.is_outage())
    }
}

/// Why a client is not let in; each is a value of the metric label `reason`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Denial {
    /// Not in the allow list.
    NotListed,
    /// In the deny list.
    Listed,
    /// The admission URL says no.
    UrlDenied,
    /// The admission URL answers with another status than 200, below 500.
    UrlStatus,
    /// The admission URL answers with a status of 500 or more.
    UrlFailing,
    /// The admission URL answers with something else than the JSON object that is wanted.
    UrlAnswer,
    /// The admission URL does not answer.
    UrlUnreachable,
    /// The local Tailscale daemon does not know the key.
    DaemonUnknown,
    /// The local Tailscale daemon answers with another status than 200 or 404.
    DaemonStatus,
    /// The local Tailscale daemon does not answer.
    DaemonUnreachable,
    /// The local Tailscale daemon is not connected to its network, and knows nobody.
    DaemonNotRunning,
}

impl Denial {
    /// Every reason, in the order of their metric labels.
    pub const ALL: [Self; 11] = [
        Self::NotListed,
        Self::Listed,
        Self::UrlDenied,
        Self::UrlStatus,
        Self::UrlFailing,
        Self::UrlAnswer,
        Self::UrlUnreachable,
        Self::DaemonUnknown,
        Self::DaemonStatus,
        Self::DaemonUnreachable,
        Self::DaemonNotRunning,
    ];

    /// The metric label.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::NotListed => "not_listed",
            Self::Listed => "listed",
            Self::UrlDenied => "url_denied",
            Self::UrlStatus => "url_status",
            Self::UrlFailing => "url_failing",
            Self::UrlAnswer => "url_answer",
            Self::UrlUnreachable => "url_unreachable",
            Self::DaemonUnknown => "daemon_unknown",
            Self::DaemonStatus => "daemon_status",
            Self::DaemonUnreachable => "daemon_unreachable",
            Self::DaemonNotRunning => "daemon_not_running",
        }
    }

    /// The reason in words.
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
        }
    }

    /// Whether whoever decides was asked in vain: that is no reason to close a client that is connected. Only a clear no is.
    #[must_use]
    pub const fn is_outage(self) -> bool {
        !matches!(self, Self::NotListed | Self::Listed | Self::UrlDenied | Self::DaemonUnknown)
    }
}

/// A hash that is the same on every node and in every release.
fn digest(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> u64 {
    let hash = parts.into_iter().fold(Sha256::new(), |hash, part| hash.chain_update(Sha256::digest(part))).finalize();
    u64::from_be_bytes(std::array::from_fn(|index| hash[index]))
}

/// The unknown client about which probes ask.
static STRANGER: LazyLock<Applicant> =
    LazyLock::new(|| Applicant { key: NodePrivate::generate().public(), source: Ipv4Addr::LOCALHOST.into() });

/// A denial, and where it came from.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denied {
    pub(crate) denial: Denial,
    /// `None` if several networks refused the client, or a rule for all of them did.
    pub(crate) network: Option<NetworkId>,
}

impl From<Denial> for Denied {
    fn from(denial: Denial) -> Self {
        Self { denial, network: None }
    }
}

/// Decides on logins. Stock derpers, which know the DERP mesh key, are not asked about.
pub trait Admission: Send + Sync {
    /// Decides within the login deadline; whoever takes longer has denied.
    fn decide(&self, applicant: Applicant) -> BoxFuture<'_, Decision>;

    /// As [`Self::decide`], with the network that admits the client.
    #[doc(hidden)]
    fn network_of<'a>(&'a self, applicant: Applicant, _app_name: &'a str) -> BoxFuture<'a, Result<NetworkId, Denied>> {
        Box::pin(async move {
            match self.decide(applicant).await {
                Decision::Allow => Ok(NetworkId::DEFAULT),
                Decision::Deny(denial) => Err(denial.into()),
            }
        })
    }

    /// Which of those who decide cannot at the moment, and why, in sentences: each is asked about `key`, which is nobody's. Nothing is
    /// remembered of it.
    fn faults(&self, key: NodePublic) -> BoxFuture<'_, Vec<String>> {
        let _nobodys = key;
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Whether clients that report this app name are refused.
    fn denies_app(&self, _app_name: &str) -> bool {
        false
    }

    /// Whether it is configured to admit any key that is not in a deny list.
    #[doc(hidden)]
    fn admits_strangers(&self) -> bool {
        false
    }

    /// Another number after each change by which a decision may differ from the last one.
    fn generation(&self) -> u64 {
        0
    }
}

/// Lets in whoever proves a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Open;

impl Admission for Open {
    fn admits_strangers(&self) -> bool {
        true
    }

    fn decide(&self, _: Applicant) -> BoxFuture<'_, Decision> {
        Box::pin(std::future::ready(Decision::Allow))
    }
}
