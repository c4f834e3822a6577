//! The list of a fleet's DERP ports that tunnel endpoints receive, forward and cache: one `HOST:PORT` per line.

use super::address::{Place, Stack};
use crate::limits::TX3_RECORD_LEN_MAX;

/// The most relays in a list.
pub const RELAYS_MAX: usize = 32;

/// Encodes as many of `relays` as fit in a control record.
#[must_use]
pub fn encode(relays: &[Place]) -> String {
    let mut text = String::new();
    for line in relays.iter().take(RELAYS_MAX).map(|relay| format!("{relay}\n")) {
        if text.len() + line.len() <= TX3_RECORD_LEN_MAX {
            text += &line;
        }
    }
    text
}

/// Decodes a list. Invalid lines are ignored, so that a later release can add other kinds of line.
#[must_use]
pub fn decode(list: &[u8]) -> Vec<Place> {
    String::from_utf8_lossy(list).lines().filter_map(|line| Place::parse(Stack::Relay, line).ok()).take(RELAYS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_list_keeps_what_fits(hosts in prop::collection::vec(("[a-z]{1,60}|::1", 1..=u16::MAX), 0..50)) {
            let relays: Vec<_> = hosts.iter().map(|(host, port)| Place::new(Stack::Relay, host, *port).expect("valid")).collect();
            let text = encode(&relays);
            let read = decode(format!("not a relay\n{text}").as_bytes());
            prop_assert!(text.len() <= TX3_RECORD_LEN_MAX && read.starts_with(&relays[..relays.len().min(15)]));
            prop_assert_eq!(encode(&read), text);
        }
    }
}
