//! Describes a relay that is not known to work, according to the probes of `causeway link`.

use std::collections::BTreeSet;

use causeway_client::Endpoint;
use causeway_proto::id::RegionId;

use super::map::Entry;

/// How a relay fails a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Symptom {
    /// The port refuses connections, so clients try the next entry at once.
    Refusing,
    /// The relay does not answer, so clients try the next entry after 1.5 s.
    Silent,
    /// The relay accepts the TCP connection and then fails, so clients try no other entry.
    Failing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) name: String,
    pub(super) server: Endpoint,
    pub(super) symptom: Symptom,
    /// The relay has been down for so long that the fleet's own map no longer lists it.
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
