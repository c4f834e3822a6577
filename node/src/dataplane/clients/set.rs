//! Selects the active connection of a key: the newest, and then the last writer (`derp.md` section 7). No I/O.

/// The connections of one key, least recently active first. The last one is active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ClientSet<T> {
    by_recency: Vec<T>,
}

impl<T> Default for ClientSet<T> {
    fn default() -> Self {
        Self { by_recency: Vec::new() }
    }
}

impl<T: PartialEq + Clone> ClientSet<T> {
    /// Adds a connection and makes it active. If the set already has `max`, removes and returns the least recently active one,
    /// which the caller must close.
    pub(crate) fn add(&mut self, connection: T, max: usize) -> Option<T> {
        let evicted = (self.by_recency.len() >= max.max(1)).then(|| self.by_recency.remove(0));
        self.by_recency.push(connection);
        evicted
    }

    /// Makes `connection` active after a frame from it. Returns whether the active connection changed.
    pub(crate) fn heard(&mut self, connection: &T) -> bool {
        if self.active() == Some(connection) {
            return false;
        }
        let Some(position) = self.by_recency.iter().position(|member| member == connection) else { return false };
        let member = self.by_recency.remove(position);
        self.by_recency.push(member);
        true
    }

    /// Removes a connection, so that the most recent of the rest is active. Returns false if it is not in the set.
    pub(crate) fn remove(&mut self, connection: &T) -> bool {
        let Some(position) = self.by_recency.iter().position(|member| member == connection) else { return false };
        self.by_recency.remove(position);
        true
    }

    /// The connection that gets the packets.
    #[must_use]
    pub(crate) fn active(&self) -> Option<&T> {
        self.by_recency.last()
    }

    /// All connections, the most recent first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.by_recency.iter().rev()
    }

    /// How many connections the key has.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.by_recency.len()
    }

    /// Whether the key has no connection.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_recency.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    enum Step {
        Add(u32),
        Heard(u32),
        Leave(u32),
    }
    use Step::{Add, Heard, Leave};

    /// Each case lists steps, and the active connection after each (`derp.md` section 7, policy last writer).
    #[test]
    fn the_newest_is_active_then_the_last_writer() {
        let cases: [&[(Step, Option<u32>)]; 4] = [
            &[(Add(1), Some(1)), (Leave(1), None)],
            &[(Add(1), Some(1)), (Add(2), Some(2)), (Heard(1), Some(1)), (Heard(1), Some(1)), (Leave(1), Some(2))],
            &[
                (Add(1), Some(1)),
                (Add(2), Some(2)),
                (Add(3), Some(3)),
                (Heard(1), Some(1)),
                (Leave(1), Some(3)),
                (Leave(3), Some(2)),
            ],
            &[(Add(1), Some(1)), (Add(2), Some(2)), (Leave(1), Some(2)), (Leave(1), Some(2)), (Heard(9), Some(2))],
        ];
        for steps in cases {
            let mut set = ClientSet::default();
            for (step, active) in steps {
                match step {
                    Add(connection) => assert_eq!(set.add(*connection, 4), None),
                    Heard(connection) => {
                        set.heard(connection);
                    }
                    Leave(connection) => {
                        set.remove(connection);
                    }
                }
                assert_eq!(set.active(), active.as_ref());
            }
        }
    }

    #[test]
    fn a_fifth_connection_ends_the_one_inactive_longest() {
        let mut set = ClientSet::default();
        for connection in 1..=4 {
            assert_eq!(set.add(connection, 4), None);
        }
        assert!(set.heard(&1));
        assert_eq!(set.add(5, 4), Some(2));
        assert_eq!(set.iter().copied().collect::<Vec<_>>(), [5, 1, 4, 3]);
        assert_eq!(set.len(), 4);
    }
}
