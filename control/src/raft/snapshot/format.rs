//! The snapshot file format, in which every block has a checksum.
//!
//! ```text
//! "CWSNAP01"; from feature level 2 on "CWSNAP02", so that release 0.1.0 rejects the file instead of losing newer fields
//! block: header (RaftSnapshotHeader)      block: length u32, CRC-32C of length and bytes u32, bytes
//! block: fleet (FleetSnapshot)
//! blocks: presence table
//! end: length 0, CRC-32C of the count u32, count of blocks u64
//! ```

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Bytes;
use causeway_rpc::v1;
use causeway_secret_file::input;
use prost::Message;

use super::{SnapshotContent, SnapshotError};
use crate::base::level::{LEVEL_FIRST, TooNew};
use crate::presence::table::BLOCK_SIZE_MAX;
use crate::presence::{Table, TableSnapshot};
use crate::raft::codec::{log_id_from, log_id_to, stored_membership_from, stored_membership_to};
use crate::raft::fleet_state::FleetState;
use crate::raft::types::{GROUP_ID, SnapshotMeta};

const MAGIC_FIRST: [u8; 8] = *b"CWSNAP01";
const MAGIC: [u8; 8] = *b"CWSNAP02";

const fn magic_for(level: u32) -> [u8; 8] {
    if level == LEVEL_FIRST { MAGIC_FIRST } else { MAGIC }
}

/// Whether this file is marked so that releases which do not support `level` refuse it.
pub(super) fn is_marked_for(file: &File, level: u32) -> bool {
    let mut magic = [0; MAGIC.len()];
    file.read_exact_at(&mut magic, 0).is_ok() && magic == magic_for(level)
}

/// Writes a whole snapshot and syncs it.
pub(super) fn write(file: File, meta: &SnapshotMeta, fleet: &FleetState, table: &TableSnapshot) -> io::Result<File> {
    let mut out = BufWriter::new(file);
    encode(&mut out, meta, fleet, table)?;
    let file = out.into_inner().map_err(io::IntoInnerError::into_error)?;
    crate::base::platform::on_disk(|| file.sync_all())?;
    Ok(file)
}

pub(super) fn encode(mut out: impl Write, meta: &SnapshotMeta, fleet: &FleetState, table: &TableSnapshot) -> io::Result<()> {
    out.write_all(&magic_for(fleet.level()))?;
    let header = v1::RaftSnapshotHeader {
        group_id: GROUP_ID,
        vote: None,
        last_log_id: meta.last_log_id.as_ref().map(log_id_to),
        last_membership: Some(stored_membership_to(&meta.last_membership)),
        length: 0,
        sender: None,
    };
    write_block(&mut out, &header.encode_to_vec())?;
    write_block(&mut out, &fleet.to_snapshot().encode_to_vec())?;
    let mut count: u64 = 2;
    for block in table.blocks() {
        write_block(&mut out, &block)?;
        count += 1;
    }
    let count = count.to_be_bytes();
    out.write_all(&0_u32.to_be_bytes())?;
    out.write_all(&crc32c::crc32c(&count).to_be_bytes())?;
    out.write_all(&count)
}

/// Writes one block. Its stored length is one more than its size, so that an empty block differs from the end mark.
fn write_block(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len() + 1).map_err(|_| io::Error::other("a snapshot block is too long"))?;
    out.write_all(&length.to_be_bytes())?;
    out.write_all(&checksum(length, bytes).to_be_bytes())?;
    out.write_all(bytes)
}

fn checksum(length: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&length.to_be_bytes()), bytes)
}

/// Reads an open file from its beginning; `path` is for messages only.
pub(super) fn read(path: &Path, file: &File) -> Result<SnapshotContent, SnapshotError> {
    let damaged = |what: String| SnapshotError::Damaged { path: path.to_owned(), what };
    let io_error = |source: io::Error| match source.kind() {
        io::ErrorKind::UnexpectedEof => damaged("it is cut short".to_owned()),
        io::ErrorKind::InvalidData => damaged(source.to_string()),
        _ => SnapshotError::Io { path: path.to_owned(), source },
    };
    let mut input = BufReader::with_capacity(1 << 20, ReadFrom { file, at: 0 });
    let mut magic = [0; MAGIC.len()];
    input.read_exact(&mut magic).map_err(io_error)?;
    if magic != MAGIC && magic != MAGIC_FIRST {
        return Err(damaged("unknown format".to_owned()));
    }
    let mut blocks = Blocks { input, count: 0, failed: None };
    let header = blocks.next().and_then(|block| v1::RaftSnapshotHeader::decode(block).ok());
    let fleet = blocks.next().and_then(|block| v1::FleetSnapshot::decode(block).ok());
    let table = Table::from_blocks(&mut blocks);
    if let Some(error) = blocks.failed {
        return Err(io_error(error));
    }
    let (Some(header), Some(fleet)) = (header, fleet) else { return Err(damaged("its header cannot be read".to_owned())) };
    let fleet = FleetState::from_snapshot(fleet);
    TooNew::check(fleet.level()).map_err(|source| SnapshotError::TooNew { path: path.to_owned(), source })?;
    let last_membership =
        stored_membership_from(header.last_membership.unwrap_or_default()).map_err(|error| damaged(error.to_string()))?;
    Ok(SnapshotContent {
        meta: SnapshotMeta { last_log_id: header.last_log_id.as_ref().map(log_id_from), last_membership },
        fleet,
        table: table.map_err(|error| damaged(error.to_string()))?,
    })
}

/// Reads with its own offset, so that several readers can share one open file.
pub(super) struct ReadFrom<'a> {
    pub(super) file: &'a File,
    pub(super) at: u64,
}

impl Read for ReadFrom<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

/// Iterates over the blocks of a file up to its end mark. An error ends the iteration and is stored in `failed`.
struct Blocks<R> {
    input: R,
    count: u64,
    failed: Option<io::Error>,
}

impl<R: Read> Blocks<R> {
    fn read(&mut self) -> io::Result<Option<Bytes>> {
        let invalid = |what| io::Error::new(io::ErrorKind::InvalidData, what);
        let (mut length, mut expected) = ([0; 4], [0; 4]);
        self.input.read_exact(&mut length)?;
        self.input.read_exact(&mut expected)?;
        let (length, expected) = (u32::from_be_bytes(length), u32::from_be_bytes(expected));
        if length == 0 {
            let mut count = [0; 8];
            self.input.read_exact(&mut count)?;
            let whole = crc32c::crc32c(&count) == expected && u64::from_be_bytes(count) == self.count;
            return if whole { Ok(None) } else { Err(invalid("blocks are missing")) };
        }
        let size = length as usize - 1;
        if size > BLOCK_SIZE_MAX {
            return Err(invalid("a block is too long"));
        }
        let mut bytes = Vec::new();
        input::read_part(&mut self.input, size as u64, &mut bytes)?;
        if bytes.len() != size {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if checksum(length, &bytes) != expected {
            return Err(invalid("a checksum is wrong"));
        }
        self.count += 1;
        Ok(Some(bytes.into()))
    }
}

impl<R: Read> Iterator for Blocks<R> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.failed.is_some() {
            return None;
        }
        self.read().unwrap_or_else(|error| {
            self.failed = Some(error);
            None
        })
    }
}
