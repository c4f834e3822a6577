//! Reads an accepted mesh link connection in large pieces, where rustls would make a system call for every 4 KiB.

use std::io::{self, BufRead as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use causeway_control::MeshStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

use crate::dataplane::pump::copy;

const READ_LEN: usize = 64 * 1024;

/// The length of a TLS record's header after its first byte: the version and the length field.
const HEADER_REST_LEN: usize = 4;

pub(super) struct LargeReads {
    stream: MeshStream,
    /// TLS records that were read from the socket, and not yet passed to rustls.
    records: BytesMut,
    piece: Piece,
}

impl LargeReads {
    pub(super) fn new(stream: MeshStream) -> Self {
        Self { stream, records: BytesMut::new(), piece: Piece::Lacks(1) }
    }
}

/// How much input rustls gets before it decrypts: one record, and the first byte of the next.
///
/// With more, rustls would `memmove` the incomplete record within its buffer, which musl does byte by byte. With less, rustls
/// would shrink its buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Piece {
    Lacks(usize),
    /// The handshake read part of a record, so the record boundaries are unknown.
    Unaligned,
}

impl Piece {
    /// How many bytes of `records` to pass to rustls, or 0 if more must be read first.
    fn limit(&mut self, records: &[u8]) -> usize {
        if *self == Self::Lacks(0) {
            *self = match records.first_chunk::<HEADER_REST_LEN>() {
                Some(&[3, 3, high, low]) => Self::Lacks(HEADER_REST_LEN + usize::from(u16::from_be_bytes([high, low])) + 1),
                Some(_) => Self::Unaligned,
                None => return 0,
            };
        }
        if let Self::Lacks(len) = *self { len.min(records.len()) } else { records.len() }
    }

    /// Records that rustls took `len` bytes. Returns whether it may have a complete record.
    const fn advance(&mut self, len: usize) -> bool {
        let Self::Lacks(lacking) = self else { return true };
        *lacking -= len;
        *lacking <= 1
    }
}

/// Reads a slice with [`copy::append`].
struct Records<'a>(&'a [u8]);

impl io::Read for Records<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let (read, rest) = self.0.split_at(self.0.len().min(out.len()));
        copy::append(&mut ReadBuf::new(out), read);
        self.0 = rest;
        Ok(read.len())
    }
}

impl AsyncRead for LargeReads {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, records, piece } = &mut *self;
        let MeshStream::Server(server) = stream else { return Pin::new(stream).poll_read(cx, out) };
        let ((socket, tls), room) = (server.get_mut(), out.remaining());
        while out.remaining() > 0 {
            let (has_read, limit) = (out.remaining() < room, piece.limit(records));
            let mut reader = tls.reader();
            match reader.fill_buf() {
                Ok([]) => break,
                Ok(plaintext) => {
                    let len = plaintext.len().min(out.remaining());
                    copy::append(out, &plaintext[..len]);
                    reader.consume(len);
                    continue;
                }
                Err(_) if has_read && limit == 0 => break,
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Poll::Ready(Err(error)),
                Err(_) => {}
            }
            if limit == 0 {
                records.reserve(READ_LEN);
                if ready!(poll_read_buf(Pin::new(&mut *socket), cx, records))? > 0 {
                    continue;
                }
            }
            // An empty read signals EOF to rustls.
            let len = tls.read_tls(&mut Records(&records[..limit]))?;
            records.advance(len);
            if piece.advance(len) {
                tls.process_new_packets().map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for LargeReads {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Checks that at most an incomplete header is ever held back. The first byte is the size of a read.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(data: &[u8]) {
    let Some((read_len, stream)) = data.split_first() else { return };
    let (mut piece, mut records) = (Piece::Lacks(1), BytesMut::new());
    for read in stream.chunks(usize::from(*read_len) + 1) {
        records.extend_from_slice(read);
        while let len @ 1.. = piece.limit(&records) {
            records.advance(len);
            piece.advance(len);
        }
        assert!(records.len() < HEADER_REST_LEN);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The offsets at which rustls decrypts, if it takes 4 KiB at a time of a stream that arrives in `read_len` bytes.
    fn decrypted_at(stream: &[u8], read_len: usize) -> Vec<usize> {
        let (mut piece, mut given, mut offsets) = (Piece::Lacks(1), 0, Vec::new());
        for read in (read_len..stream.len()).step_by(read_len).chain([stream.len()]) {
            while let len @ 1.. = piece.limit(&stream[given..read]).min(4_096) {
                given += len;
                offsets.extend(piece.advance(len).then_some(given));
            }
        }
        offsets
    }

    proptest! {
        #[test]
        fn rustls_decrypts_each_record_when_it_is_complete(
            lens in prop::collection::vec(17..16_402_u16, 1..8),
            read_len in prop_oneof![1..8_usize, 8..70_000_usize],
            read_by_handshake in 2..17_usize,
        ) {
            let (mut stream, mut ends) = (Vec::new(), vec![0]);
            for len in lens {
                stream.extend([23, 3, 3].into_iter().chain(len.to_be_bytes()).chain(vec![0xff; len.into()]));
                ends.push(stream.len());
            }
            let offsets = decrypted_at(&stream, read_len);
            let is_at = |offset: usize, end: usize| (end..=end + 1).contains(&offset);
            prop_assert!(offsets.iter().all(|offset| ends.iter().any(|end| is_at(*offset, *end))), "{offsets:?}");
            prop_assert!(ends.iter().all(|end| offsets.iter().any(|offset| is_at(*offset, *end))), "{offsets:?}");

            let unaligned = &stream[read_by_handshake + 1..];
            prop_assert_eq!(decrypted_at(unaligned, read_len).pop(), Some(unaligned.len()));
        }
    }
}
