//! Standard input, with its latest bytes kept so that a transfer can resume.

use std::collections::VecDeque;
use std::io;

use tokio::sync::mpsc;

use crate::failure::Failure;

/// More than can be in flight when a connection is lost.
const WINDOW: usize = 64 << 20;

pub(super) struct Replay {
    input: mpsc::Receiver<io::Result<Vec<u8>>>,
    kept: VecDeque<u8>,
    /// The offset of the first kept byte.
    start: u64,
}

impl Replay {
    pub(super) const fn new(input: mpsc::Receiver<io::Result<Vec<u8>>>) -> Self {
        Self { input, kept: VecDeque::new(), start: 0 }
    }

    /// How much has been read so far.
    pub(super) fn len(&self) -> u64 {
        self.start + self.kept.len() as u64
    }

    /// Returns up to `len_max` bytes from `offset`, which is at most [`Self::len`]. Waits for input if there are none; returns none at its end.
    pub(super) fn read_at(&mut self, offset: u64, len_max: usize) -> Result<Vec<u8>, Failure> {
        if offset == self.len()
            && let Some(chunk) = self.input.blocking_recv()
        {
            let chunk = chunk.map_err(|error| anyhow::anyhow!("standard input: {error}"))?;
            let excess = (self.kept.len() + chunk.len()).saturating_sub(WINDOW);
            self.kept.drain(..excess);
            self.start += excess as u64;
            self.kept.extend(&chunk);
        }
        let skip = offset.checked_sub(self.start).ok_or_else(|| {
            anyhow::anyhow!("the receiver lacks more than the last {} MiB, and standard input cannot be read again", WINDOW >> 20)
        })? as usize;
        let (front, back) = self.kept.as_slices();
        let bytes = if skip < front.len() { &front[skip..] } else { &back[skip - front.len()..] };
        Ok(bytes[..bytes.len().min(len_max)].to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_window_can_be_read_again() {
        let (chunks, input) = mpsc::channel(1);
        let mut replay = Replay::new(input);
        for number in 0..70 {
            chunks.try_send(Ok(vec![number; 1 << 20])).expect("room");
            assert_eq!(replay.read_at(replay.len(), 2).expect("new input"), [number; 2]);
        }
        drop(chunks);
        assert!(replay.kept.capacity() <= WINDOW);
        assert!(replay.read_at(70 << 20, 2).expect("the end").is_empty());
        for number in [6, 63, 64, 69] {
            assert_eq!(replay.read_at(u64::from(number) << 20, 1).expect("kept"), [number]);
        }
        assert!(replay.read_at((6 << 20) - 1, 1).expect_err("gone").to_string().contains("cannot be read again"));
    }
}
