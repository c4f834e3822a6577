//! Keeps copies of payloads off the slow path of musl's `memcpy`.
//!
//! On x86-64 that function is `rep movsq`, which is up to six times slower unless source and destination have the same offset
//! in a word. Our own copies use fixed-size blocks, which compile to vector moves. For the copies inside rustls, we align the buffers.

use bytes::BytesMut;
use tokio::io::ReadBuf;

pub(crate) const WORD: usize = 8;

/// rustls copies a record's plaintext to and from this offset in the record.
pub(crate) const TLS_HEADER_LEN: usize = 5;

/// Below this length, blocks also beat an aligned `rep movsq`.
const LONG: usize = 1024;

/// How many bytes to skip from `start`, to arrive at `offset` in a word.
pub(crate) fn padding(start: *const u8, offset: usize) -> usize {
    offset.wrapping_sub(start.addr()) % WORD
}

/// A buffer that payloads are appended to.
pub(crate) trait Destination {
    /// Where the next byte goes.
    fn end(&self) -> *const u8;

    /// Must be inlined, so that the compiler knows a block's length.
    fn put(&mut self, bytes: &[u8]);
}

impl Destination for BytesMut {
    fn end(&self) -> *const u8 {
        self.as_ptr_range().end
    }

    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

impl Destination for ReadBuf<'_> {
    fn end(&self) -> *const u8 {
        self.filled().as_ptr_range().end
    }

    #[inline(always)]
    fn put(&mut self, bytes: &[u8]) {
        self.put_slice(bytes);
    }
}

/// Appends `bytes` to `out`.
pub(crate) fn append(out: &mut impl Destination, bytes: &[u8]) {
    let is_aligned = out.end().addr() % WORD == bytes.as_ptr().addr() % WORD;
    if cfg!(all(target_env = "musl", target_arch = "x86_64")) && (bytes.len() < LONG || !is_aligned) {
        append_in_blocks(out, bytes);
    } else {
        out.put(bytes);
    }
}

fn append_in_blocks(out: &mut impl Destination, bytes: &[u8]) {
    // The compiler calls `memcpy` for more than 128 bytes.
    let rest = append_blocks::<128>(out, bytes);
    let rest = append_blocks::<32>(out, rest);
    let rest = append_blocks::<8>(out, rest);
    append_blocks::<1>(out, rest);
}

/// Returns the bytes that do not fill a block.
fn append_blocks<'a, const LEN: usize>(out: &mut impl Destination, bytes: &'a [u8]) -> &'a [u8] {
    let (blocks, rest) = bytes.as_chunks::<LEN>();
    for block in blocks {
        out.put(block);
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_append_exactly_the_bytes_of_any_length() {
        let bytes: Vec<u8> = (0..=250).cycle().take(600).collect();
        for len in 3..bytes.len() {
            let mut growing = BytesMut::from(&bytes[..3]);
            append_in_blocks(&mut growing, &bytes[3..len]);
            assert_eq!(growing, bytes[..len]);
            let mut exact = vec![0; len];
            append_in_blocks(&mut ReadBuf::new(&mut exact), &bytes[..len]);
            assert_eq!(exact, bytes[..len]);
        }
    }

    #[test]
    fn padding_is_the_shortest_way_to_the_offset() {
        let paddings = [64, 68, 69, 70].map(|start| padding(std::ptr::without_provenance(start), TLS_HEADER_LEN));
        assert_eq!(paddings, [5, 1, 0, 7]);
    }
}
