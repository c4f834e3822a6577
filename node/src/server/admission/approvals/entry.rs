//! The stored approvals and the latest denial that one admission source has given for one client key.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::policy::Answer;

use super::{Time, Unsaved};

const ADDRESSES_MAX: usize = 4;

/// The answers about one key. These entries form a node's largest table, so the common case avoids
/// allocation.
#[derive(Default)]
pub(super) enum Entry {
    #[default]
    Empty,
    Approved(Ipv4Addr, Time),
    Other(Box<History>),
}

impl Entry {
    /// The approved addresses with the time of each approval, newest first.
    pub(super) fn approvals(&self) -> impl Iterator<Item = (IpAddr, Time)> {
        let (single, several) = match self {
            Self::Approved(address, at) => (Some((IpAddr::V4(*address), *at)), &[][..]),
            Self::Empty => (None, &[][..]),
            Self::Other(history) => (None, &history.approvals[..]),
        };
        single.into_iter().chain(several.iter().copied())
    }

    pub(super) fn last_approval(&self) -> Option<(IpAddr, Time)> {
        self.approvals().next()
    }

    fn denied(&self) -> Option<&Denied> {
        match self {
            Self::Empty | Self::Approved(..) => None,
            Self::Other(history) => history.denied.as_deref(),
        }
    }

    pub(super) fn denied_at(&self) -> Option<Time> {
        self.denied().map(|denied| denied.at)
    }

    pub(super) fn withdrawn_at(&self) -> Option<Time> {
        self.denied().map(|denied| denied.withdrawn_at)
    }

    pub(super) fn latest(&self) -> Option<Time> {
        self.last_approval().map(|(_, at)| at).max(self.denied_at())
    }

    pub(super) fn answers(&self, source: u64, key: &NodePublic, now: Time) -> impl Iterator<Item = Answer> {
        let denial = self.denied_at().map(|at| (Bytes::new(), at));
        let approvals = self.approvals().map(|(address, at)| {
            let address = match address {
                IpAddr::V4(address) => address.to_ipv6_mapped(),
                IpAddr::V6(address) => address,
            };
            (Bytes::copy_from_slice(&address.octets()), at)
        });
        let answer = move |(address, at)| Answer {
            source,
            key: Bytes::copy_from_slice(key.as_bytes()),
            address,
            age_ms: now.abs_diff(at),
        };
        denial.into_iter().chain(approvals).map(answer)
    }

    pub(super) fn approve(&mut self, address: IpAddr, at: Time) -> Unsaved {
        self.edit(|history| history.approve(address, at))
    }

    pub(super) fn deny(&mut self, at: Time) -> Unsaved {
        self.edit(|history| history.deny(at))
    }

    /// Forgets the approvals before `oldest`. Returns whether there were any.
    pub(super) fn expire(&mut self, oldest: Time) -> bool {
        let has_expired = self.approvals().any(|(_, at)| at < oldest);
        if has_expired {
            self.edit(|history| history.approvals.retain(|(_, at)| *at >= oldest));
        }
        has_expired
    }

    fn edit<T>(&mut self, change: impl FnOnce(&mut History) -> T) -> T {
        let mut history = match self {
            Self::Empty => History::default(),
            Self::Approved(address, at) => History { approvals: vec![(IpAddr::V4(*address), *at)], denied: None },
            Self::Other(history) => std::mem::take(&mut **history),
        };
        let result = change(&mut history);
        match (&history.approvals[..], &mut *self) {
            (&[(IpAddr::V4(address), at)], _) if history.denied.is_none() => *self = Self::Approved(address, at),
            (_, Self::Other(boxed)) => **boxed = history,
            _ => *self = Self::Other(Box::new(history)),
        }
        result
    }
}

#[derive(Default)]
pub(super) struct History {
    /// The approved addresses with the time of each approval, newest first. No approval is older than the denial.
    approvals: Vec<(IpAddr, Time)>,
    /// The latest denial. Boxed, because few keys have one.
    denied: Option<Box<Denied>>,
}

struct Denied {
    at: Time,
    /// The time of the first denial after an approval. A refused client's retries do not update it.
    withdrawn_at: Time,
}

impl History {
    fn approve(&mut self, address: IpAddr, at: Time) -> Unsaved {
        let before = self.approvals.extract_if(.., |(known, _)| *known == address).last();
        let at = before.map_or(at, |(_, before)| before.max(at));
        self.approvals.reserve_exact(1);
        self.approvals.insert(self.approvals.partition_point(|(_, other)| *other > at), (address, at));
        self.approvals.truncate(ADDRESSES_MAX);
        if before.is_some() { Unsaved::Renewals } else { Unsaved::Approvals }
    }

    fn deny(&mut self, at: Time) -> Unsaved {
        let ended = self.approvals.extract_if(.., |(_, approved_at)| *approved_at <= at).count();
        let denied = self.denied.get_or_insert_with(|| Box::new(Denied { at, withdrawn_at: at }));
        if ended > 0 {
            denied.withdrawn_at = at;
        }
        denied.at = denied.at.max(at);
        if ended > 0 { Unsaved::Denials } else { Unsaved::Nothing }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_compact_form_loses_nothing(steps in prop::collection::vec((0..5_usize, 0..20_i64), 0..20)) {
            let addresses: [IpAddr; 3] = [[192, 0, 2, 1].into(), [192, 0, 2, 2].into(), [1_u8; 16].into()];
            let (mut entry, mut plain) = (Entry::default(), History::default());
            for (step, at) in steps {
                match step {
                    0..3 => prop_assert_eq!(entry.approve(addresses[step], at), plain.approve(addresses[step], at)),
                    3 => prop_assert_eq!(entry.deny(at), plain.deny(at)),
                    _ => prop_assert_eq!(entry.expire(at), plain.approvals.extract_if(.., |(_, old)| *old < at).count() > 0),
                }
                prop_assert!(entry.approvals().eq(plain.approvals.iter().copied()));
                prop_assert_eq!(entry.denied_at(), plain.denied.as_ref().map(|denied| denied.at));
            }
        }
    }
}
