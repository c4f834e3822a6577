//! Remembers the relays that commands have learned, so that an invitation or an address outlives the nodes that it names.

use std::sync::Arc;

use causeway_client::tx3::{Learned, Place, Relays};
use causeway_proto::limits::TX3_RECORD_LEN_MAX;
use causeway_proto::tunnel::ticket::Ticket;
use causeway_proto::tx3::relay_list;
use causeway_secret_file::input;
use sha2::{Digest, Sha256};

use crate::base::files::write_private;
use crate::base::output::note;
use crate::client::connection::Settings;

/// The relays of `ticket`, or those that the user has `typed` instead, with what earlier commands have learned for it.
///
/// The file is only a cache, so errors are ignored. Its first line is the relay that worked last.
pub(crate) fn remembered(ticket: &Ticket, typed: Vec<Place>, settings: &Settings) -> Arc<Relays> {
    let name = data_encoding::HEXLOWER.encode(&Sha256::digest(ticket.address().to_string())[..16]);
    let file = settings.config_dir.as_ref().map(|dir| dir.join("relays").join(name));
    let list = file.as_ref().and_then(|file| input::read(file, TX3_RECORD_LEN_MAX).ok()).unwrap_or_default();
    let mut stored = relay_list::decode(&list).into_iter();
    let learned = Learned { working: stored.next().filter(|_| typed.is_empty()), fleet: stored.collect() };
    let store = move |Learned { working, fleet }: &Learned| {
        let Some((file, working)) = file.as_ref().zip(working.clone()) else { return };
        let list = relay_list::encode(&[&[working], &fleet[..]].concat());
        drop(write_private(file, list.as_bytes()));
    };
    Arc::new(
        Relays::new(if typed.is_empty() { ticket.address().places().to_vec() } else { typed }, learned, store).announcing(note),
    )
}

/// Returns a relay list that is not cached on disk, for a transfer code, which is used only once.
pub(crate) fn transient(given: &[Place]) -> Arc<Relays> {
    Arc::new(Relays::new(given.to_vec(), Learned::default(), |_| {}).announcing(note))
}
