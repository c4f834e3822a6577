//! Splits the large messages of the `Networks` service into streams, and joins them again.

use std::time::{SystemTime, UNIX_EPOCH};

use tonic::{Status, Streaming};

use crate::wire::networks::{NameList, Report};

/// Entries per message. With the longest names, a message stays below 1 MiB.
const CHUNK_LEN: usize = 500;

/// The length of a day, the unit in which reports count time.
pub const DAY_SECONDS: u64 = 24 * 3600;

/// The number of the UTC day on which `time` falls.
#[must_use]
pub fn day_of(time: SystemTime) -> u32 {
    u32::try_from(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / DAY_SECONDS).unwrap_or(u32::MAX)
}

impl Report {
    /// Appends the entries of `other`.
    pub fn append(&mut self, other: Self) {
        self.clients.extend(other.clients);
        self.usage.extend(other.usage);
        self.budgets.extend(other.budgets);
        self.unanswered.extend(other.unanswered);
        self.holdings.extend(other.holdings);
    }

    /// The messages in which to send the report.
    pub fn into_chunks(self) -> impl Iterator<Item = Self> {
        let Self { clients, usage, budgets, unanswered, holdings } = self;
        std::iter::once(Self { budgets, unanswered, ..Self::default() })
            .chain(holdings.into_iter().map(|held| Self { holdings: vec![held], ..Self::default() }))
            .chain(chunks(clients).map(|clients| Self { clients, ..Self::default() }))
            .chain(chunks(usage).map(|usage| Self { usage, ..Self::default() }))
    }

    /// Reads a report to its end.
    ///
    /// # Errors
    /// The stream has failed.
    pub async fn receive(mut stream: Streaming<Self>) -> Result<Self, Status> {
        let mut report = Self::default();
        while let Some(chunk) = stream.message().await? {
            report.append(chunk);
        }
        Ok(report)
    }
}

impl NameList {
    /// The messages in which to send the list.
    pub fn into_chunks(self) -> impl Iterator<Item = Self> {
        let Self { network, machines, .. } = self;
        std::iter::once(Self { network, count: u32::try_from(machines.len()).unwrap_or(u32::MAX), machines: Vec::new() })
            .chain(chunks(machines).map(|machines| Self { machines, ..Self::default() }))
    }
}

fn chunks<T>(items: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || Some(items.by_ref().take(CHUNK_LEN).collect::<Vec<_>>()).filter(|chunk| !chunk.is_empty()))
}
