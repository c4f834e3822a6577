//! Per-thread pools of read and write buffers, so that an idle connection holds none.

use std::cell::RefCell;

use bytes::{Buf as _, BytesMut};
use causeway_proto::limits::LINK_BODY_LEN_MAX;

use super::copy;

/// The size of a new read chunk. Frames are sliced from it without copying, and the rest serves the thread's next read.
const CHUNK: usize = 64 * 1024;

/// The least free space for a read: the plaintext of one TLS record.
pub(super) const READ_ROOM: usize = 16 * 1024;

/// The most memory that one frame can pin: the chunk that holds the largest packet frame.
pub(super) const CHUNK_MAX: usize = CHUNK + 2 * READ_ROOM;

const _: () = assert!(
    LINK_BODY_LEN_MAX + READ_ROOM + READ_ROOM / 2 <= CHUNK_MAX,
    "the longest frame of a packet, all but a byte of it, and room"
);

/// The write buffers kept per thread, and the largest worth keeping: a full batch plus one packet of the maximum size.
const WRITE_BUFFERS: usize = 4;
const WRITE_BUFFER_MAX: usize = 256 * 1024;

thread_local! {
    static READ: RefCell<BytesMut> = RefCell::default();
    static WRITE: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
}

/// Ensures that `pending` has free space for a read, preserving its contents.
pub(super) fn ensure_read_room(pending: &mut BytesMut) {
    if pending.capacity() - pending.len() >= READ_ROOM {
        return;
    }
    let wanted = pending.len() + READ_ROOM;
    let mut chunk = READ.with_borrow_mut(std::mem::take);
    // Once its frames are written, a chunk is reused from its start, which is still in the cache.
    if !chunk.try_reclaim(CHUNK.max(wanted)) && chunk.capacity() < wanted {
        chunk = BytesMut::with_capacity(CHUNK.max(wanted));
    }
    chunk.extend_from_slice(pending);
    *pending = chunk;
}

/// Returns the free space of `pending` to the pool, preserving its contents.
pub(super) fn release_read_room(pending: &mut BytesMut) {
    let room = pending.split_off(pending.len());
    *pending = if pending.is_empty() { BytesMut::new() } else { BytesMut::from(&pending[..]) };
    if room.capacity() >= READ_ROOM {
        READ.set(room);
    }
}

/// An empty buffer to write into, aligned for the copy into a TLS record.
pub(super) fn take_write_buffer() -> BytesMut {
    let Some(mut buffer) = WRITE.with_borrow_mut(Vec::pop) else { return BytesMut::new() };
    let padding = copy::padding(buffer.as_ptr(), copy::TLS_HEADER_LEN);
    buffer.resize(padding, 0);
    buffer.advance(padding);
    buffer
}

/// Returns a write buffer for reuse.
pub(super) fn return_write_buffer(mut buffer: BytesMut) {
    buffer.clear();
    if buffer.capacity() <= WRITE_BUFFER_MAX {
        WRITE.with_borrow_mut(|pool| {
            if pool.len() < WRITE_BUFFERS {
                pool.push(buffer);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_room_serves_the_next_read_and_pending_bytes_survive() {
        let mut pending = BytesMut::new();
        ensure_read_room(&mut pending);
        let chunk = pending.as_ptr();
        pending.extend_from_slice(b"frame");
        let frame = pending.split_to(5).freeze();
        release_read_room(&mut pending);
        assert_eq!(pending.capacity(), 0, "an idle connection holds nothing");
        ensure_read_room(&mut pending);
        assert_eq!(pending.as_ptr() as usize, chunk as usize + 5, "the same chunk goes on behind the frame");
        pending.extend_from_slice(b"part");
        release_read_room(&mut pending);
        assert_eq!((&pending[..], &frame[..]), (&b"part"[..], &b"frame"[..]));
        ensure_read_room(&mut pending);
        assert_eq!(&pending[..], b"part");
    }
}
