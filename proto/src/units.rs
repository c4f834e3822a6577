//! Sizes and rates as people type them, such as `1TB` and `20Mbit` (`configuration.md`).

use std::fmt;

use serde::de::{self, Deserializer, Unexpected, Visitor};

/// What a plain number means in a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Unit {
    Bytes,
    BytesPerSecond,
    BitsPerSecond,
}

/// Why a text is not a valid size or rate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UnitError {
    #[error("expected {}", .0.expected())]
    Invalid(Unit),
    #[error("the unit could mean bits or bytes: expected {}", .0.expected())]
    Ambiguous(Unit),
    #[error("the value amounts to 0, which turns most limits off: write 0 without a unit if that is meant")]
    TooSmall,
    #[error("the value is too large")]
    TooLarge,
}

impl Unit {
    /// The unit in the name of a configuration key.
    #[must_use]
    pub fn of_key(key: &str) -> Option<Self> {
        if key.ends_with("bits_per_second") {
            Some(Self::BitsPerSecond)
        } else if key.ends_with("bytes_per_second") {
            Some(Self::BytesPerSecond)
        } else {
            key.contains("_bytes").then_some(Self::Bytes)
        }
    }

    const fn expected(self) -> &'static str {
        match self {
            Self::Bytes => "a whole number of bytes, or a size such as \"256MiB\" or \"1.5TB\"",
            Self::BytesPerSecond => "a whole number of bytes per second, or a rate such as \"20Mbit\" or \"2.5MB/s\"",
            Self::BitsPerSecond => "a whole number of bits per second, or a rate such as \"20Mbit\" or \"2.5MB/s\"",
        }
    }

    /// Converts `text` to this unit, rounding down.
    ///
    /// # Errors
    /// [`UnitError`].
    pub fn parse(self, text: &str) -> Result<u64, UnitError> {
        let text = text.trim().replace('_', "");
        let text = text.strip_prefix('+').unwrap_or(&text);
        let (number, suffix) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.is_empty() || fraction.contains('.') || (suffix.is_empty() && number != whole) {
            return Err(UnitError::Invalid(self));
        }
        let own_bits = if self == Self::BitsPerSecond { 1 } else { 8 };
        let bits = if suffix.is_empty() { own_bits } else { self.bits_in(suffix.trim_start())? };
        let digits: u128 = format!("{whole}{fraction}").parse().map_err(|_| UnitError::TooLarge)?;
        let scaled = digits.checked_mul(bits).ok_or(UnitError::TooLarge)?;
        let value = fraction.bytes().fold(scaled / own_bits, |value, _| value / 10);
        if value == 0 && !suffix.is_empty() {
            return Err(UnitError::TooSmall);
        }
        value.try_into().map_err(|_| UnitError::TooLarge)
    }

    /// The bits that a suffix such as `MiB` or `kbit/s` stands for.
    fn bits_in(self, suffix: &str) -> Result<u128, UnitError> {
        let (factor, name) = split_prefix(suffix);
        let (lower, is_rate) = (name.to_ascii_lowercase(), self != Self::Bytes);
        let per_second = ["/s", "/sec", "ps"].iter().find_map(|end| lower.strip_suffix(end)).filter(|_| is_rate);
        let has_capital = suffix.contains(char::is_uppercase);
        let bits = match per_second.unwrap_or(&lower) {
            "byte" | "bytes" => 8,
            "bit" | "bits" if is_rate => 1,
            "b" if name == "bps" || (name.starts_with("b/") && has_capital) => 1,
            "b" if name.starts_with('B') && name != "BPS" => 8,
            "b" if !is_rate && !has_capital => 8,
            "" if !is_rate => 8,
            "b" | "" => return Err(UnitError::Ambiguous(self)),
            _ => return Err(UnitError::Invalid(self)),
        };
        Ok(factor * bits)
    }

    fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<u64>>(self, deserializer: D) -> Result<T, D::Error> {
        deserializer.deserialize_any(self)?.try_into().map_err(|_| de::Error::custom(UnitError::TooLarge))
    }
}

/// The factor of a decimal or binary prefix, and what follows it.
fn split_prefix(suffix: &str) -> (u128, &str) {
    for (power, letter) in (1..).zip(['k', 'm', 'g', 't', 'p']) {
        if let Some(rest) = suffix.strip_prefix([letter, letter.to_ascii_uppercase()]) {
            return rest.strip_prefix(['i', 'I']).map_or((1000_u128.pow(power), rest), |rest| (1024_u128.pow(power), rest));
        }
    }
    (1, suffix)
}

impl Visitor<'_> for Unit {
    type Value = u64;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.expected())
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<u64, E> {
        Ok(number)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<u64, E> {
        number.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(number), &self))
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<u64, E> {
        self.parse(text).map_err(E::custom)
    }
}

/// Deserializes a size.
///
/// # Errors
/// As [`Unit::parse`].
pub fn bytes<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    Unit::Bytes.deserialize(deserializer)
}

/// Deserializes a rate, as bytes per second.
///
/// # Errors
/// As [`Unit::parse`].
pub fn bytes_per_second<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    Unit::BytesPerSecond.deserialize(deserializer)
}

/// Deserializes a rate, as bits per second.
///
/// # Errors
/// As [`Unit::parse`].
pub fn bits_per_second<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    Unit::BitsPerSecond.deserialize(deserializer)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Unit::{BitsPerSecond, Bytes, BytesPerSecond};
    use super::*;

    #[test]
    fn units_are_converted_and_never_guessed() {
        for (unit, texts, expected) in [
            (Bytes, &["1TB", "1 TB", "1tb", "1T", "1_000GB", "0.001PB", "1000000000000"][..], Ok(1_000_000_000_000)),
            (Bytes, &["1.5GiB", "1536Mi", "1536\u{a0}mib"], Ok(3 << 29)),
            (BitsPerSecond, &["20Mbit", "20 Mbit/s", "20mbit", "20MBit", "20Mbps", "20Mb/s", "2.5MB/s", "2.5MB"], Ok(20_000_000)),
            (BytesPerSecond, &["20Mbit", "2.5MBps", "+2500000"], Ok(2_500_000)),
            (Bytes, &["", "TB", "-1TB", "1,5TB", "1.000", "1.2.3GB", "20Mbit", "1MB/s", "1XB"], Err(UnitError::Invalid(Bytes))),
            (Bytes, &["1Tb"], Err(UnitError::Ambiguous(Bytes))),
            (BitsPerSecond, &["20M", "20Mb", "20mb/s", "20MBPS"], Err(UnitError::Ambiguous(BitsPerSecond))),
            (BytesPerSecond, &["7bit", "0.1B", "0Mbit"], Err(UnitError::TooSmall)),
            (Bytes, &["20000PB"], Err(UnitError::TooLarge)),
        ] {
            for text in texts {
                assert_eq!(unit.parse(text), expected, "{text}");
            }
        }
    }

    proptest! {
        #[test]
        fn fractions_are_exact(number in 1..=u64::MAX) {
            prop_assert_eq!(Bytes.parse(&format!("{}.{:06}MB", number / 1_000_000, number % 1_000_000)), Ok(number));
        }

        #[test]
        fn both_units_of_a_rate_agree(text in "[0-9]{0,45}(\\.[0-9]{0,45})? ?[kMGTPé]?i?(B|bit|b)?(/s|ps)?") {
            crate::testing::fuzz::units(text.as_bytes());
        }
    }
}
