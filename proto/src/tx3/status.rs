//! What a relay reports about itself, the other relays and a target's invitation (`tunnels.md` section 4.1).

use std::fmt;

use super::relay_list::RELAYS_MAX;
use crate::codec::{Reader, UnexpectedEnd};

/// What keeps a relay from serving well. The fields are ordered by severity, so the lesser of two conditions is the better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Condition {
    /// The relay's DERP port accepts no new connections.
    pub is_closed: bool,
    /// The fleet has other relays, and none of them can connect to this one.
    pub is_cut_off: bool,
    /// The relay's egress budget is spent.
    pub is_throttled: bool,
    /// Some relays can connect to this one, but a relay that is running cannot, or most of the fleet cannot.
    pub lacks_links: bool,
}

impl Condition {
    /// Whether it has no fault.
    #[must_use]
    pub fn is_good(self) -> bool {
        self == Self::default()
    }

    /// Returns the wire form.
    #[must_use]
    pub fn to_byte(self) -> u8 {
        u8::from(self.is_closed) << 3
            | u8::from(self.is_cut_off) << 2
            | u8::from(self.is_throttled) << 1
            | u8::from(self.lacks_links)
    }

    /// Parses the wire form, ignoring unknown bits.
    #[must_use]
    pub const fn from_byte(byte: u8) -> Self {
        Self { is_closed: byte & 8 != 0, is_cut_off: byte & 4 != 0, is_throttled: byte & 2 != 0, lacks_links: byte & 1 != 0 }
    }
}

impl fmt::Display for Condition {
    /// Writes the predicate of a sentence whose subject is the relay, such as "is in full service".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults = [
            (self.is_closed, "is draining or withdrawn from service"),
            (self.is_cut_off, "is cut off from the fleet's other relays (or they are down)"),
            (self.lacks_links, "is cut off from some of the fleet's relays (or they are down)"),
            (self.is_throttled, "is throttled because its monthly traffic budget is spent"),
        ];
        let present: Vec<_> = faults.into_iter().filter_map(|(is_present, text)| is_present.then_some(text)).collect();
        if present.is_empty() { f.write_str("is in full service") } else { f.write_str(&present.join(" and ")) }
    }
}

/// The control record that precedes each list of relays.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// When the target's invitation expires, in Unix microseconds.
    pub expires_at_us: Option<u64>,
    /// The condition of the relay that sends it.
    pub own: Condition,
    /// The condition of each relay in the list.
    pub listed: Vec<Condition>,
}

impl Status {
    pub(super) fn encode(&self) -> Vec<u8> {
        let listed = self.listed.iter().take(RELAYS_MAX);
        let mut payload = self.expires_at_us.unwrap_or(0).to_be_bytes().to_vec();
        payload.extend([self.own.to_byte(), listed.len() as u8]);
        payload.extend(listed.map(|condition| condition.to_byte()));
        payload
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, UnexpectedEnd> {
        let mut reader = Reader::new(payload);
        let expiry = u64::from_be_bytes(reader.array()?);
        let [own, count] = reader.array()?;
        let listed = reader.rest().get(..count.into()).ok_or(UnexpectedEnd)?;
        Ok(Self {
            expires_at_us: (expiry != 0).then_some(expiry),
            own: Condition::from_byte(own),
            listed: listed.iter().copied().map(Condition::from_byte).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_status_may_grow_but_not_shrink(
            expires_at_us in prop::option::of(1..=u64::MAX),
            own in any::<u8>().prop_map(Condition::from_byte),
            listed in prop::collection::vec(any::<u8>().prop_map(Condition::from_byte), 0..=RELAYS_MAX),
            later_fields: Vec<u8>,
        ) {
            let status = Status { expires_at_us, own, listed };
            let payload = status.encode();
            prop_assert!((0..payload.len()).all(|len| Status::decode(&payload[..len]).is_err()));
            prop_assert_eq!(Status::decode(&[payload, later_fields].concat()).ok(), Some(status));
        }

        #[test]
        fn a_lower_byte_is_a_better_condition(one in 0..16_u8, other in 0..16_u8) {
            prop_assert_eq!(Condition::from_byte(one).cmp(&Condition::from_byte(other)), one.cmp(&other));
        }
    }
}
