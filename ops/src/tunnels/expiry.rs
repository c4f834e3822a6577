//! Warns a user before the invitation expires.

use std::time::{Duration, SystemTime};

use causeway_client::tx3::{Expiry, Relays};
use causeway_proto::time::{unix_us, whole_ms};
use causeway_rpc::invitations::EXPIRY_WARNING;

use crate::base::output::{milliseconds, timestamp};

/// A command warns once when each of these times is left.
const REMINDERS: [Duration; 4] =
    [EXPIRY_WARNING, Duration::from_secs(24 * 3600), Duration::from_secs(3600), Duration::from_secs(300)];

/// What a command has reported.
#[derive(Default)]
pub(super) struct Reported {
    expires_at_us: Option<u64>,
    reminders: usize,
}

impl Reported {
    /// A message, if the expiry that `relays` have reported has changed or a reminder is due.
    pub(super) fn news(&mut self, relays: &Relays) -> Option<String> {
        let expiry = *relays.expiry().borrow();
        self.news_at(expiry, unix_us(SystemTime::now()))
    }

    fn news_at(&mut self, expiry: Expiry, now_us: u64) -> Option<String> {
        let at = match expiry {
            Expiry::Unknown => return None,
            Expiry::Never => return self.expires_at_us.take().map(|_| "your invitation no longer expires".to_owned()),
            Expiry::AtUs(at) => at,
        };
        let left = Duration::from_micros(at.saturating_sub(now_us));
        let reminders = REMINDERS.iter().filter(|reminder| left <= **reminder).count();
        if self.expires_at_us == Some(at) && reminders <= self.reminders {
            return None;
        }
        *self = Self { expires_at_us: Some(at), reminders };
        let when = format!("your invitation expires at {} UTC", timestamp(at));
        if reminders == 0 {
            return Some(when);
        }
        // Omit a remaining time of zero, because this machine's clock may be ahead of the relay's.
        let left = if left.is_zero() { String::new() } else { format!(", in {}", milliseconds(whole_ms(left))) };
        Some(format!("warning: {when}{left}: ask the operator to renew it with `causeway tunnel extend`"))
    }
}

/// A warning if the invitation expires soon.
pub(super) fn warning(relays: &Relays) -> Option<String> {
    let mut reported = Reported::default();
    let news = reported.news(relays);
    if reported.reminders > 0 { news } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reminder_comes_once_also_across_an_older_relay() {
        const MINUTE_US: u64 = 60_000_000;
        const END: u64 = 30 * 24 * 60;
        let mut reported = Reported::default();
        let mut minutes_left = Vec::new();
        for minute in 0..END {
            assert_eq!(reported.news_at(Expiry::Unknown, minute * MINUTE_US), None);
            if let Some(news) = reported.news_at(Expiry::AtUs(END * MINUTE_US), minute * MINUTE_US) {
                assert_eq!(news.starts_with("warning"), minute > 0);
                minutes_left.push(END - minute);
            }
        }
        assert_eq!(minutes_left, [END, 7 * 24 * 60, 24 * 60, 60, 5]);
    }
}
