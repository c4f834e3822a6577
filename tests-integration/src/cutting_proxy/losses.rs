//! Drops single packets of Turbo Tunnel's upstream dialect, deterministically for a given seed.

use std::io;

use bytes::{BufMut as _, BytesMut};
use causeway_proto::turbo::carrier::{Decoder, SESSION_ID_LEN};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::Direction;

/// The buffer space reserved for one read.
const READ_LEN: usize = 64 * 1024;

/// Forwards packets until the connection closes, and drops the fraction `share` of them.
pub(super) async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    direction: Direction,
    share: f64,
    seed: u64,
) -> io::Result<()> {
    if direction == Direction::ToServer {
        let mut session = [0; SESSION_ID_LEN];
        from.read_exact(&mut session).await?;
        to.write_all(&session).await?;
    }
    let mut rng = StdRng::seed_from_u64(seed ^ direction as u64);
    let (mut decoder, mut received, mut out) = (Decoder::new(), BytesMut::new(), BytesMut::new());
    loop {
        received.reserve(READ_LEN);
        if from.read_buf(&mut received).await? == 0 {
            return Ok(());
        }
        while let Some(packet) = decoder.decode(&mut received) {
            if !rng.random_bool(share) {
                out.put_u16(packet.len() as u16);
                out.extend_from_slice(&packet);
            }
        }
        to.write_all_buf(&mut out).await?;
    }
}
