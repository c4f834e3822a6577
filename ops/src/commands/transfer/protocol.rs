//! The messages of a transfer (`tunnels.md` section 5), as the sender and the receiver exchange them.

use causeway_proto::transfer::Offer;
use causeway_proto::transfer::manifest::{Content, ENTRIES_MAX, Entry, Manifest};

use super::Hash;
use super::destination::{Destination, Received};
use super::meter::Counted;
use super::source::Source;
use super::wire::{Stopped, Wire};
use crate::failure::Failure;

/// The receiver has stored everything; then the sender has heard so.
const DONE: [u8; 1] = [1];

fn failed(why: impl std::fmt::Display) -> Stopped {
    Failure::Failed(anyhow::anyhow!("{why}")).into()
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

/// Sends what the receiver lacks. Returns the hash of the whole content once the receiver has stored it.
pub(super) fn give(source: &mut Source, wire: &mut Wire, counted: &Counted) -> Result<Hash, Stopped> {
    source.check()?;
    let offer = source.offer();
    if wire.is_version_1 && (offer.is_stream || offer.entries.is_some()) {
        return Err(failed("the receiver runs an older release of causeway, which takes only a single file: upgrade it"));
    }
    write_json(wire, &offer)?;
    source.entries().iter().try_for_each(|entry| write_json(wire, entry))?;

    let offset = u64::from_be_bytes(wire.read()?);
    let prefix = if wire.is_version_1 { None } else { Some(wire.read::<32>()?) };
    let start = source.resume(offset, prefix, || wire.check())?;
    if !wire.is_version_1 {
        wire.write(&start.to_be_bytes())?;
    } else if start != offset {
        return Err(failed("the receiver asked for an offset beyond the end of the file"));
    }
    counted.begin(start, offer.bytes);
    // Standard input may have nothing to read for a long time.
    wire.flush()?;

    loop {
        let chunk = source.next_chunk()?;
        let len = chunk.len();
        if !wire.is_version_1 {
            wire.write(&(len as u32).to_be_bytes())?;
        }
        if len == 0 {
            break;
        }
        wire.write_chunk(chunk)?;
        counted.add(len);
    }
    // A file that changed while it was read has arrived torn, but with a matching hash.
    source.check()?;
    let hash = source.hash();
    wire.write(&hash)?;
    wire.read::<1>()?;
    // The receiver has everything, whether or not this arrives.
    drop(wire.write(&DONE).and_then(|()| wire.flush()));
    Ok(hash)
}

/// Receives what the destination lacks, and completes it. Returns once the sender knows.
pub(super) fn take(destination: &mut Destination, wire: &mut Wire, counted: &Counted) -> Result<Received, Stopped> {
    let offer = Offer::from_json(&read_json(wire)?).ok_or_else(|| failed("the sender's offer is invalid"))?;
    let manifest = read_manifest(&offer, wire)?;
    let content = destination.open(&offer, manifest)?;
    wire.write(&content.len().to_be_bytes())?;
    if !wire.is_version_1 {
        wire.write(&content.hash())?;
        match u64::from_be_bytes(wire.read()?) {
            start if start == content.len() => {}
            0 => content.restart()?,
            _ => return Err(failed("the sender resumed at the wrong offset")),
        }
    }
    counted.begin(content.len(), offer.bytes);

    loop {
        let mut left = if wire.is_version_1 { offer.bytes - content.len() } else { u32::from_be_bytes(wire.read()?).into() };
        if left == 0 {
            break;
        }
        if !offer.is_stream && left > offer.bytes - content.len() {
            return Err(failed("the sender sent more than it offered"));
        }
        while left > 0 {
            let bytes = wire.read_some(usize::try_from(left).unwrap_or(usize::MAX))?;
            content.write(&bytes)?;
            counted.add(bytes.len());
            left -= bytes.len() as u64;
        }
    }
    if !offer.is_stream && content.len() != offer.bytes {
        return Err(failed("the sender sent less than it offered"));
    }
    let received = destination.complete(wire.read()?)?;
    wire.write(&DONE)?;
    wire.flush()?;
    if !wire.is_version_1 {
        wire.read::<1>()?;
    }
    Ok(received)
}

/// A single file or a stream becomes a manifest of one entry.
fn read_manifest(offer: &Offer, wire: &mut Wire) -> Result<Manifest, Stopped> {
    let mut manifest = Manifest::default();
    let mut push = |entry: Entry| {
        let path = entry.path.clone();
        manifest.push(entry).map_err(|why| failed(format!("the sender offered {path:?}: {why}")))
    };
    match offer.entries {
        None => push(Entry {
            path: causeway_proto::transfer::file_name(&offer.name),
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
