//! A relay that is not known to work, as the link's probes have found it.

use std::collections::BTreeSet;

use causeway_client::Endpoint;
use causeway_proto::id::RegionId;

use super::map::Entry;

/// How a relay fails a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    /// Clients try the next entry at once.
    Refusing,
    /// Clients try the next entry after 1.5 s.
    Silent,
    /// It accepts the TCP connection, so clients try no other entry.
    Failing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) name: String,
    pub(super) server: Endpoint,
    pub(super) symptom: Symptom,
    /// It has been away for so long that the fleet's own map has dropped it.
    pub(super) is_unlisted: bool,
    /// The regions through which clients were connected to it when the outage began.
    pub(super) regions: BTreeSet<RegionId>,
    /// The number of this outage, which the entries in those regions get as their suffix.
    pub(super) number: u32,
}

pub(super) fn fault_of<'a>(entry: &Entry, faults: &'a [Fault]) -> Option<&'a Fault> {
    let server = entry.server()?;
    faults.iter().find(|fault| fault.server == server)
}
