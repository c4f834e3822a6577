//! The kinds of records, their limits, and how they are found and written.

use bytes::Bytes;
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command;

use crate::raft::fleet_state::FleetState;

/// A value that is identified by kind and name. The value is in the field `sealed`, even for the kinds that are not encrypted.
pub(crate) type Record = v1::Secret;

/// The kind of the certificates that the fleet's tx3 relays share.
pub(crate) const TX3: &str = "tx3";
/// The kind of the one record, named `url`, that holds the webhook.
pub(crate) const WEBHOOK: &str = "webhook";
pub(super) const TOKEN: &str = "token";
pub(super) const INVITATION: &str = "invitation";
pub(super) const TUNNEL_SETTING: &str = "tunnels";

pub(super) const TOKENS_MAX: usize = 256;
const INVITATIONS_MAX: usize = 1000;
/// Maximum number of records of each kind other than tokens and invitations.
const OF_KIND_MAX: usize = 16;
/// Maximum length of a record's kind or name, in bytes.
const NAME_LEN_MAX: usize = 64;
/// Maximum length of a record's value after encryption, in bytes.
const SEALED_LEN_MAX: usize = 16 * 1024;

pub(super) fn new(kind: &str, name: &str, value: Bytes) -> Record {
    Record { kind: kind.to_owned(), name: name.to_owned(), sealed: value }
}

/// Whether the record's value is encrypted. Tunnel records hold only hashes and are not, so they stay readable without the mesh
/// key that a standalone node generated.
pub(super) fn is_sealed(record: &Record) -> bool {
    record.kind != TUNNEL_SETTING && record.kind != INVITATION
}

/// The records of one kind, in the order of their creation.
pub(crate) fn of_kind<'a>(state: &'a FleetState, kind: &'a str) -> impl Iterator<Item = &'a Record> {
    state.secrets.iter().filter(move |record| record.kind == kind)
}

pub(crate) fn find<'a>(state: &'a FleetState, kind: &'a str, name: &str) -> Option<&'a Record> {
    of_kind(state, kind).find(|record| record.name == name)
}

/// The command that adds `record`, or replaces the one of its kind and name.
pub(crate) const fn put(record: Record) -> Command {
    Command::PutSecret(v1::PutSecret { secret: Some(record) })
}

pub(crate) fn removal(kind: &str, name: &str) -> v1::DropSecret {
    v1::DropSecret { kind: kind.to_owned(), name: name.to_owned() }
}

/// Checks a record against the limits, before it is proposed.
pub(crate) fn check(state: &FleetState, put: &v1::PutSecret) -> Result<(), String> {
    let Some(record) = &put.secret else { return Err("there is no secret".to_owned()) };
    if [&record.kind, &record.name].iter().any(|text| text.is_empty() || text.len() > NAME_LEN_MAX) {
        return Err(format!("kind and name of a secret have 1 to {NAME_LEN_MAX} bytes"));
    }
    if record.sealed.len() > SEALED_LEN_MAX {
        return Err(format!("a secret has at most {SEALED_LEN_MAX} bytes"));
    }
    let others = of_kind(state, &record.kind).filter(|other| other.name != record.name);
    let limit = match record.kind.as_str() {
        INVITATION => INVITATIONS_MAX,
        TOKEN => TOKENS_MAX,
        _ => OF_KIND_MAX,
    };
    if others.count() >= limit {
        return Err(format!("the fleet keeps {limit} secrets of this kind already: remove one first"));
    }
    Ok(())
}
