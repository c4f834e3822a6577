//! The faults that the proxy injects: their text format, and their selection by seed.

use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// A direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// `c2s`
    ToServer,
    /// `s2c`
    ToClient,
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum How {
    /// `fin`: gracefully.
    #[default]
    Fin,
    /// `rst`: by a reset.
    Rst,
}

/// The faults to inject. Without any, connections are left alone. The text form separates them with spaces.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Faults {
    /// `after=300ms` or `after=300ms+-50ms`: each is cut after a time.
    pub after: Option<RangeInclusive<Duration>>,
    /// `bytes=5000`, `bytes=5000+-3000` or `bytes=5000,s2c`: each is cut after that many bytes to the server, or to the
    /// client.
    pub bytes: Option<(Direction, RangeInclusive<u64>)>,
    /// `how=fin` or `how=rst`: what both ends see of a cut.
    pub how: How,
    /// `stall=2s`: before it is cut, a connection stays open for this long and carries nothing.
    pub stall: Duration,
    /// `refuse=0.2`: this fraction of connections is cut before they have carried anything.
    pub refuse: f64,
    /// `mute=c2s` or `mute=s2c`: data in this direction is discarded.
    pub mute: Option<Direction>,
    /// `loss=0.05`: this fraction of the packets is dropped, on a connection that uses Turbo Tunnel's upstream dialect.
    pub loss: f64,
    /// `hold-old`: the server's side of a cut connection stays open until the next is cut.
    pub hold_old: bool,
}

/// What happens to one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Chooses the packets that are lost.
    pub seed: u64,
    /// Cut the connection at once.
    pub is_refused: bool,
    /// Cut it after this time.
    pub after: Option<Duration>,
    /// Cut it after this many bytes in that direction.
    pub bytes: Option<(Direction, u64)>,
}

impl Faults {
    /// The faults of connection `number`, which are the same for the same seed.
    #[must_use]
    pub fn cut(&self, seed: u64, number: u64) -> Cut {
        let seed = seed.rotate_left(32) ^ number;
        let mut rng = StdRng::seed_from_u64(seed);
        Cut {
            seed,
            is_refused: rng.random_bool(self.refuse),
            after: self.after.clone().map(|range| rng.random_range(range)),
            bytes: self.bytes.clone().map(|(direction, range)| (direction, rng.random_range(range))),
        }
    }
}

impl FromStr for Faults {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut faults = Self::default();
        for part in text.split_whitespace() {
            faults.read(part).with_context(|| format!("`{part}`"))?;
        }
        Ok(faults)
    }
}

impl Faults {
    fn read(&mut self, part: &str) -> anyhow::Result<()> {
        match part.split_once('=').unwrap_or((part, "")) {
            ("after", value) => self.after = Some(range(value, duration, Duration::saturating_sub, Duration::saturating_add)?),
            ("bytes", value) => {
                let (value, way) = value.split_once(',').unwrap_or((value, "c2s"));
                let number = |text: &str| text.parse().context("a number");
                self.bytes = Some((direction(way)?, range(value, number, u64::saturating_sub, u64::saturating_add)?));
            }
            ("how", "fin") => self.how = How::Fin,
            ("how", "rst") => self.how = How::Rst,
            ("stall", value) => self.stall = duration(value)?,
            ("refuse", value) => self.refuse = share(value)?,
            ("loss", value) => self.loss = share(value)?,
            ("mute", value) => self.mute = Some(direction(value)?),
            ("hold-old", "") => self.hold_old = true,
            _ => bail!("none of after=, bytes=, how=fin, how=rst, stall=, refuse=, mute=, loss=, hold-old"),
        }
        Ok(())
    }
}

/// `VALUE` or `VALUE+-VALUE`.
fn range<T: Copy>(
    text: &str,
    parse: impl Fn(&str) -> anyhow::Result<T>,
    less: impl Fn(T, T) -> T,
    more: impl Fn(T, T) -> T,
) -> anyhow::Result<RangeInclusive<T>> {
    let Some((middle, spread)) = text.split_once("+-") else {
        let value = parse(text)?;
        return Ok(value..=value);
    };
    let (middle, spread) = (parse(middle)?, parse(spread)?);
    Ok(less(middle, spread)..=more(middle, spread))
}

fn duration(text: &str) -> anyhow::Result<Duration> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let number = number.parse().context("a time, such as 300ms or 2s")?;
    match unit {
        "ms" => Ok(Duration::from_millis(number)),
        "s" => Ok(Duration::from_secs(number)),
        _ => bail!("a time ends in ms or s"),
    }
}

fn share(text: &str) -> anyhow::Result<f64> {
    let share = text.parse()?;
    ensure!((0.0..=1.0).contains(&share), "a share is between 0 and 1");
    Ok(share)
}

fn direction(text: &str) -> anyhow::Result<Direction> {
    match text {
        "c2s" => Ok(Direction::ToServer),
        "s2c" => Ok(Direction::ToClient),
        _ => bail!("a direction is c2s or s2c"),
    }
}
