//! Standard input, with its latest bytes kept so that a transfer can resume.

use std::collections::VecDeque;

use crate::base::failure::Failure;
use crate::base::stdio::Chunks;

/// How many of the latest bytes are kept: more than can be in flight when a connection is lost.
const WINDOW: usize = 64 << 20;

pub(super) struct Replay {
    input: Chunks,
    kept: VecDeque<u8>,
    /// The offset of the first kept byte.
    start: u64,
}

impl Replay {
    pub(super) const fn new(input: Chunks) -> Self {
        Self { input, kept: VecDeque::new(), start: 0 }
    }

    /// How much has been read so far.
    pub(super) fn len(&self) -> u64 {
        self.start + self.kept.len() as u64
    }

    /// Waits for more input, or for its end. Cancel safe.
    pub(super) async fn fill(&mut self) -> Result<(), Failure> {
        if let Some(chunk) = self.input.recv().await {
            let chunk = chunk.map_err(|error| anyhow::anyhow!("standard input: {error}"))?;
            let excess = (self.kept.len() + chunk.len()).saturating_sub(WINDOW);
            self.kept.drain(..excess);
            self.start += excess as u64;
            self.kept.extend(&chunk);
        }
        Ok(())
    }

    /// Returns up to `len_max` bytes from `offset`, which is at most [`Self::len`].
    pub(super) fn read_at(&self, offset: u64, len_max: usize) -> Result<Vec<u8>, Failure> {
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

    #[tokio::test]
    async fn only_the_window_can_be_read_again() {
        let (chunks, input) = tokio::sync::mpsc::channel(1);
        let mut replay = Replay::new(input);
        for number in 0..70 {
            chunks.try_send(Ok(vec![number; 1 << 20])).expect("room");
            replay.fill().await.expect("read");
            assert_eq!(replay.read_at(u64::from(number) << 20, 2).expect("new input"), [number; 2]);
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
