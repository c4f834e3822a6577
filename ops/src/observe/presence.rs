//! Looks up a key's presence: which nodes have claimed the key, which a node does for each client that connects to it.

use bytes::Bytes;
use causeway_proto::presence::KeySpace;
use causeway_proto::turbo::mesh::SessionName;
use causeway_rpc::v1;
use clap::ValueEnum;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Table, timestamp, yes_no};
use crate::base::values::{AnyKeyArg, KeyArg};
use crate::client::api::Operator;
use crate::client::names::{key_text, kind_text, node_id_text};

/// A key space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Space {
    /// Public keys of DERP clients.
    Derp,
    /// Certificate digests of tx3 targets.
    Certificate,
    /// IDs of Turbo Tunnel sessions.
    Session,
    /// QUIC connection IDs of quicpipe peers.
    ConnectionId,
}

impl Space {
    /// Returns the space that the syntax of `key` implies, or else `self`.
    #[must_use]
    pub(crate) const fn of(self, key: &AnyKeyArg) -> Self {
        match key.space {
            Some(KeySpace::Certificate) => Self::Certificate,
            Some(KeySpace::Session) => Self::Session,
            _ => self,
        }
    }

    /// Returns the name used on the command line.
    #[must_use]
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Derp => "derp",
            Self::Certificate => "certificate",
            Self::Session => "session",
            Self::ConnectionId => "connection-id",
        }
    }
}

/// One key and all claims on it, preferred first.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Entry {
    /// The key as text: 64 hex digits, prefixed with `nodekey:` for a DERP client or `session:` for a session.
    pub key: String,
    /// All claims, in the connected node's order of preference.
    pub claims: Vec<Claim>,
    /// The key space, as `--space` takes it.
    pub space: &'static str,
    /// The nodes that may have a claim which the connected node does not know.
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "serialize_names")]
    pub unseen: Vec<v1::UnseenNode>,
}

pub(crate) fn serialize_names<S: serde::Serializer>(nodes: &[v1::UnseenNode], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(nodes.iter().map(|node| &node.name))
}

impl Entry {
    /// Asks a node for the claims on `key` in `space`.
    ///
    /// # Errors
    /// [`Failure::NotFound`] if there are none, and no node is unseen. See [`Failure`] for the others.
    pub(crate) async fn fetch(operator: &mut Operator, key: KeyArg, space: Space, consistent: bool) -> Result<Self, Failure> {
        let request = v1::GetPresenceRequest { key: bytes_of(key), consistent, space: number(space) };
        Ok(Self::new(operator.get_presence(request).await?.into_inner(), space))
    }

    pub(crate) fn new(entry: v1::PresenceEntry, asked: Space) -> Self {
        let claim = |claim: v1::PresenceClaim| {
            let rank = claim.rank.unwrap_or_default();
            Claim {
                node: claim.node_name,
                node_id: node_id_text(rank.node_id),
                region: claim.region_code,
                home: claim.home,
                kind: kind_text(claim.kind),
                clock_us: rank.clock_us,
                epoch: claim.epoch,
                valid: claim.valid,
                preferred: claim.preferred,
                why: claim.why,
            }
        };
        let claims = entry.claims.into_iter().map(claim).collect();
        Self { key: text_of(asked, &entry.key), claims, space: asked.name(), unseen: entry.unseen }
    }

    /// Formats the entry as a table for people.
    #[must_use]
    pub(crate) fn text(&self) -> String {
        let header = ["NODE", "REGION", "PREFERRED", "VALID", "HOME", "KIND", "CLAIMED (UTC)", "WHY"];
        let table = Table::of(header, &self.claims, |claim| {
            [
                claim.node.clone(),
                claim.region.clone(),
                yes_no(claim.preferred),
                yes_no(claim.valid),
                yes_no(claim.home),
                claim.kind.to_owned(),
                timestamp(claim.clock_us),
                claim.why.clone(),
            ]
        });
        format!("{}\n{table}", self.key)
    }
}

/// One node's claim on a key.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Claim {
    /// Name of the node.
    pub node: String,
    /// 16 hex digits.
    pub node_id: String,
    /// Code of its region.
    pub region: String,
    /// Whether the client has marked this connection as its home.
    pub home: bool,
    /// derp, tx3, turbo or quicpipe.
    pub kind: &'static str,
    /// When the claim was made, in microseconds since the Unix epoch.
    pub clock_us: u64,
    /// The epoch of the node's process that made the claim.
    pub epoch: u64,
    /// Whether the claim is valid.
    pub valid: bool,
    /// Whether packets are routed to this claim.
    pub preferred: bool,
    /// The reasons for its position in the order of preference.
    pub why: String,
}

pub(crate) fn bytes_of(key: KeyArg) -> Bytes {
    Bytes::copy_from_slice(key.0.as_bytes())
}

pub(crate) fn number(space: Space) -> i32 {
    let space = match space {
        Space::Derp => v1::KeySpace::Derp,
        Space::Certificate => v1::KeySpace::Certificate,
        Space::Session => v1::KeySpace::Session,
        Space::ConnectionId => v1::KeySpace::ConnectionId,
    };
    space.into()
}

pub(crate) fn text_of(space: Space, key: &[u8]) -> String {
    let digits = || data_encoding::HEXLOWER.encode(key);
    match space {
        Space::Derp => key_text(key),
        Space::Session => key.try_into().map_or_else(|_| digits(), |name| SessionName::from_bytes(name).to_string()),
        Space::Certificate | Space::ConnectionId => digits(),
    }
}
