//! The messages of a transfer (`tunnels.md` section 5), as the sender and the receiver exchange them.

use causeway_proto::transfer::manifest::{Content, ENTRIES_MAX, Entry, Manifest, PATHS_LEN_MAX, is_local_name};
use causeway_proto::transfer::{Offer, file_name};

use super::destination::{Destination, Incoming};
use super::notice::{Notices, Stored};
use super::progress::Progress;
use super::source::Source;
use super::tree::Piece;
use super::wire::{Stopped, Wire};
use crate::base::failure::Failure;
use crate::base::output::one_line;

/// The final confirmation. The receiver sends it when it has stored everything, and the sender echoes it.
const DONE: [u8; 1] = [1];

/// Markers in place of a chunk's length. `KEEP` makes the receiver keep what it has of the next file, and `SKIP` makes
/// it drop the current one.
const KEEP: u32 = u32::MAX;
const SKIP: u32 = u32::MAX - 1;

/// The longest reason for a skip that is kept.
const REASON_LEN_MAX: usize = 200;

const COMPARING: &str = "comparing what has already arrived";

fn failed(why: impl std::fmt::Display) -> Stopped {
    Failure::Failed(anyhow::anyhow!(one_line(&why.to_string()))).into()
}

fn write_json(wire: &mut Wire, value: &impl serde::Serialize) -> Result<(), Stopped> {
    let json = serde_json::to_vec(value).map_err(failed)?;
    wire.write(&u16::try_from(json.len()).map_err(failed)?.to_be_bytes())?;
    wire.write(&json)
}

fn read_json(wire: &mut Wire) -> Result<Vec<u8>, Stopped> {
    let mut json = vec![0; u16::from_be_bytes(wire.read()?).into()];
    wire.read_exact(&mut json).map(|()| json)
}

fn write_notices(wire: &mut Wire, notices: &Notices) -> Result<(), Stopped> {
    notices.iter().try_for_each(|notice| write_json(wire, notice))?;
    wire.write(&0_u16.to_be_bytes())
}

fn read_notices(wire: &mut Wire) -> Result<Notices, Stopped> {
    let (mut notices, mut room) = (Notices::new(), 2 * PATHS_LEN_MAX);
    while let json @ [_, ..] = &read_json(wire)?[..] {
        room = room.checked_sub(json.len()).ok_or_else(|| failed("the peer reports too many entries"))?;
        notices.insert(serde_json::from_slice(json).map_err(|error| failed(format!("invalid notice: {error}")))?);
    }
    Ok(notices)
}

/// Sends what the receiver lacks. Returns once the receiver has stored it.
pub(super) fn give(source: &mut Source, wire: &mut Wire, progress: &Progress) -> Result<Stored, Stopped> {
    source.connect()?;
    let offer = source.offer();
    // Only a multi-entry transfer may skip entries. Any other transfer is all or nothing.
    let may_skip = offer.entries.is_some();
    let check = |notices: Notices| match notices.iter().find(|notice| notice.is_failure() && !may_skip) {
        Some(notice) => Err(failed(format!("{notice}: send it again"))),
        None => Ok(notices),
    };
    if !may_skip {
        check(source.check())?;
    }
    source.tree().inspect(|tree| progress.report(&tree.notices));
    write_json(wire, &offer)?;
    source.entries().iter().try_for_each(|entry| write_json(wire, entry))?;
    progress.begin(negotiate_start(source, wire, progress)?, offer.bytes);

    loop {
        progress.set_activity(if offer.is_stream { "waiting for standard input" } else { "reading the files" });
        let piece = source.next_piece(wire)?;
        progress.set_activity("waiting for the receiver");
        let (len, is_data) = (piece.len(), matches!(piece, Piece::Data(_)));
        match piece {
            Piece::Data(chunk) => wire.write(&(len as u32).to_be_bytes()).and_then(|()| wire.write_chunk(chunk))?,
            Piece::Kept(_) => wire.write(&KEEP.to_be_bytes()).and_then(|()| wire.flush())?,
            Piece::Skipped { why, .. } if may_skip => wire.write(&SKIP.to_be_bytes()).and_then(|()| write_json(wire, &why))?,
            Piece::Skipped { file, why, .. } => return Err(failed(format!("{file}: {why}: send it again"))),
        }
        if len == 0 {
            break;
        }
        progress.add(len, is_data);
    }
    let (hash, mut notices) = (source.hash(), check(source.check())?);
    write_notices(wire, &notices)?;
    wire.write(&hash)?;
    progress.set_activity("waiting for the receiver to store everything");
    notices.append(&mut read_notices(wire)?);
    wire.read::<1>()?;
    // Ignore errors: the receiver has stored everything, whether or not this echo reaches it.
    drop(wire.write(&DONE).and_then(|()| wire.flush()));
    Ok(Stored { hash, notices })
}

/// Learns what the receiver has, and returns the offset at which to start.
fn negotiate_start(source: &mut Source, wire: &mut Wire, progress: &Progress) -> Result<u64, Stopped> {
    progress.set_activity("waiting for the receiver to prepare its destination");
    let offset = u64::from_be_bytes(wire.read()?);
    let prefix = wire.read()?;
    progress.set_activity(COMPARING);
    let start = source.resume(offset, prefix, wire)?;
    wire.write(&start.to_be_bytes())?;
    while let len @ 1.. = u64::from_be_bytes(wire.read()?) {
        source.set_kept(u32::from_be_bytes(wire.read()?) as usize, len, wire.read()?);
    }
    // Flush now, because the next read from standard input may block for a long time.
    wire.flush().map(|()| start)
}

/// Receives what the destination lacks, and stores it. Returns once the sender has echoed the confirmation.
pub(super) fn take(destination: &mut Destination, wire: &mut Wire, progress: &Progress) -> Result<(), Stopped> {
    progress.set_activity("waiting for the sender's offer");
    let offer = Offer::from_json(&read_json(wire)?).ok_or_else(|| failed("the sender's offer is invalid"))?;
    let manifest = read_manifest(&offer, wire)?;
    let content = destination.open(&offer, manifest, wire, progress)?;
    progress.set_activity(COMPARING);
    wire.write(&content.len().to_be_bytes())?;
    wire.write(&content.hash())?;
    match u64::from_be_bytes(wire.read()?) {
        start if start == content.len() => {}
        0 => content.restart()?,
        _ => return Err(failed("the sender resumed at the wrong offset")),
    }
    for (index, len, hash) in content.kept_files(wire)? {
        wire.write(&[&len.to_be_bytes()[..], &(index as u32).to_be_bytes(), &hash].concat())?;
    }
    wire.write(&0_u64.to_be_bytes())?;
    progress.begin(content.len(), offer.bytes);
    take_content(content, &offer, wire, progress)?;

    let sent = Stored { notices: read_notices(wire)?, hash: wire.read()? };
    progress.set_activity("writing everything to the disk");
    let stored = destination.complete(sent, progress)?;
    write_notices(wire, &stored.notices)?;
    wire.write(&DONE)?;
    wire.flush()?;
    progress.set_activity("waiting for the sender to confirm");
    wire.read::<1>()?;
    Ok(())
}

fn take_content(content: &mut Incoming, offer: &Offer, wire: &mut Wire, progress: &Progress) -> Result<(), Stopped> {
    const WAITING: &str = "waiting for data from the sender";
    let is_per_entry = offer.entries.is_some();
    loop {
        progress.set_activity(WAITING);
        let mut left = match u32::from_be_bytes(wire.read()?) {
            KEEP if is_per_entry => {
                progress.set_activity(COMPARING);
                progress.add(content.keep(wire)?, false);
                continue;
            }
            SKIP if is_per_entry => {
                let why: String = serde_json::from_slice(&read_json(wire)?).map_err(failed)?;
                progress.add(content.skip(&why[..why.floor_char_boundary(REASON_LEN_MAX)])?, false);
                continue;
            }
            len => u64::from(len),
        };
        if left == 0 {
            break;
        }
        if !offer.is_stream && left > offer.bytes - content.len() {
            return Err(failed("the sender sent more than it offered"));
        }
        while left > 0 {
            let bytes = wire.read_some(usize::try_from(left).unwrap_or(usize::MAX))?;
            progress.set_activity("waiting for the destination to accept more");
            content.write(&bytes)?;
            progress.set_activity(WAITING);
            progress.add(bytes.len() as u64, true);
            left -= bytes.len() as u64;
        }
    }
    if offer.is_stream || content.len() == offer.bytes { Ok(()) } else { Err(failed("the sender sent less than it offered")) }
}

/// Reads the manifest that follows `offer`. For a single file or a stream, builds a manifest of one entry instead.
fn read_manifest(offer: &Offer, wire: &mut Wire) -> Result<Manifest, Stopped> {
    let mut manifest = Manifest::default();
    let mut push = |entry: Entry| {
        let path = entry.path.clone();
        manifest.push(entry).map_err(|why| failed(format!("the sender offered {path:?}: {why}")))
    };
    match offer.entries {
        None => push(Entry {
            path: if is_local_name(&offer.name) { offer.name.clone() } else { file_name(&offer.name) },
            content: Content::File(if offer.is_stream { u64::MAX } else { offer.bytes }),
            mode: offer.mode,
            modified_ns: offer.modified_ns,
        })?,
        Some(count) if offer.is_stream || !(1..=ENTRIES_MAX as u64).contains(&count) => {
            return Err(failed(format!("the sender offered {count} entries: expected 1 to {ENTRIES_MAX}")));
        }
        Some(count) => {
            for _ in 0..count {
                push(serde_json::from_slice(&read_json(wire)?).map_err(|error| failed(format!("invalid manifest: {error}")))?)?;
            }
        }
    }
    if offer.is_stream || manifest.bytes() == offer.bytes {
        Ok(manifest)
    } else {
        Err(failed("the sender's manifest contradicts its offer"))
    }
}

#[cfg(test)]
mod tests;
