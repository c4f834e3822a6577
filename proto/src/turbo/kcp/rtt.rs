//! Estimates the round-trip time, and derives the retransmission timeout from it.

use super::StateError;
use crate::codec::Reader;

/// The timeout before the first sample.
const TIMEOUT_INITIAL_MS: u64 = 200;
const TIMEOUT_MIN_MS: u64 = 100;
/// The maximum timeout, however many timeouts came before.
pub(super) const TIMEOUT_MAX_MS: u64 = 60_000;
/// The minimum allowance for RTT variation, because kcp-go delays acknowledgements for at least this long.
const VARIATION_MIN_US: u64 = 10_000;

/// Smoothed round-trip time and its mean deviation in microseconds, as in RFC 6298.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Estimate {
    smoothed: u64,
    deviation: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RoundTrip(Option<Estimate>);

impl RoundTrip {
    pub(super) fn add(&mut self, sample_ms: u64) {
        let sample = 1000 * sample_ms.min(TIMEOUT_MAX_MS);
        self.0 = Some(match self.0 {
            None => Estimate { smoothed: sample, deviation: sample / 2 },
            Some(Estimate { smoothed, deviation }) => {
                Estimate { smoothed: (7 * smoothed + sample) / 8, deviation: (3 * deviation + smoothed.abs_diff(sample)) / 4 }
            }
        });
    }

    /// The retransmission timeout after `misses` consecutive timeouts. It grows linearly, as in kcp-go: with doubling,
    /// the pause could be as long as the outage.
    pub(super) fn timeout_ms(&self, misses: u32) -> u64 {
        let base = self.0.map_or(TIMEOUT_INITIAL_MS, |Estimate { smoothed, deviation }| {
            ((smoothed + VARIATION_MIN_US.max(4 * deviation)) / 1000).max(TIMEOUT_MIN_MS)
        });
        (base + base / 2 * u64::from(misses)).min(TIMEOUT_MAX_MS)
    }

    pub(super) fn save(&self, out: &mut Vec<u8>) {
        let Estimate { smoothed, deviation } = self.0.unwrap_or(Estimate { smoothed: 0, deviation: 0 });
        out.push(u8::from(self.0.is_some()));
        out.extend((smoothed as u32).to_be_bytes());
        out.extend((deviation as u32).to_be_bytes());
    }

    pub(super) fn restore(reader: &mut Reader<'_>) -> Result<Self, StateError> {
        let is_known = reader.u8()? != 0;
        let estimate = Estimate { smoothed: reader.u32()?.into(), deviation: reader.u32()?.into() };
        Ok(Self(is_known.then_some(estimate)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_follows_the_round_trip_and_grows_by_steps() {
        let mut round_trip = RoundTrip::default();
        assert_eq!(round_trip.timeout_ms(0), 200);
        round_trip.add(300);
        assert_eq!([0, 1, 2].map(|misses| round_trip.timeout_ms(misses)), [900, 1350, 1800]);
        for _ in 0..100 {
            round_trip.add(300);
        }
        assert_eq!(round_trip.timeout_ms(0), 310);
        assert_eq!(round_trip.timeout_ms(u32::MAX), 60_000);
        for _ in 0..100 {
            round_trip.add(0);
        }
        assert_eq!(round_trip.timeout_ms(0), 100);
        round_trip.add(u64::MAX);
        assert!(round_trip.timeout_ms(0) <= 60_000);
    }
}
