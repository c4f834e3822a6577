//! `causeway usage`.

use std::time::{Duration, SystemTime};

use causeway_rpc::report::day_of;
use clap::{Args, ValueEnum};

use crate::base::values::parse_duration;

#[derive(Debug, Args)]
pub(crate) struct UsageArgs {
    /// What each row stands for.
    #[arg(long, value_enum, default_value_t = By::Network)]
    pub(crate) by: By,
    /// The first day: a date such as 2026-12-01, or the day that was so long ago.
    #[arg(long, value_name = "DATE|TIME", default_value = "30d", value_parser = parse_day)]
    pub(crate) since: Day,
    /// The last day [default: today].
    #[arg(long, value_name = "DATE|TIME", value_parser = parse_day)]
    pub(crate) until: Option<Day>,
    /// Count only the clients of this network.
    #[arg(long, value_name = "NAME")]
    pub(crate) network: Option<String>,
    /// Print CSV, whatever --output says.
    #[arg(long)]
    pub(crate) csv: bool,
    /// Only warn of records that are lost. A node that does not answer still gives exit code 4.
    #[arg(long)]
    pub(crate) accept_loss: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum By {
    Network,
    User,
    Machine,
    Node,
    Protocol,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Day {
    Date(SystemTime),
    Ago(Duration),
}

impl Day {
    /// Days since 1970-01-01.
    pub(crate) fn number(self, now: SystemTime) -> u32 {
        match self {
            Self::Date(date) => day_of(date),
            Self::Ago(time) => now.checked_sub(time).map_or(0, day_of),
        }
    }
}

fn parse_day(text: &str) -> Result<Day, &'static str> {
    let date = humantime::parse_rfc3339(&format!("{text}T00:00:00Z")).ok().map(Day::Date);
    date.or_else(|| parse_duration(text).ok().map(Day::Ago))
        .ok_or("expected a date such as 2026-12-01, or a duration such as 30d")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_is_a_date_or_an_age() {
        let now = humantime::parse_rfc3339("1970-02-01T01:00:00Z").expect("a time");
        let number = |text| parse_day(text).map(|day| day.number(now)).ok();
        assert_eq!(["1970-01-03", "30d", "30m", "2h", "9999d"].map(number), [2, 1, 31, 30, 0].map(Some));
        assert_eq!(["1970-02-30", "30", "1M", "yesterday"].map(number), [None; 4]);
    }
}
