#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::testing::LoneNode;

fn at(time: &str) -> SystemTime {
    humantime::parse_rfc3339(&format!("{time}:00:00Z")).unwrap()
}

fn limits(bytes: u64) -> Limits {
    Limits { egress_bytes_per_month: bytes, egress_billing_day: 15, ..Limits::default() }
}

#[test]
fn a_period_starts_on_the_billing_day_or_on_the_last_day_of_a_shorter_month() {
    let day = |date: &str| day_of(at(&format!("{date}T00")));
    for (today, billing_day, first, next) in [
        ("2026-12-14", 15, "2026-11-15", "2026-12-15"),
        ("2026-12-15", 15, "2026-12-15", "2027-01-15"),
        ("2027-02-27", 31, "2027-01-31", "2027-02-28"),
        ("2027-02-28", 31, "2027-02-28", "2027-03-31"),
        ("2028-02-28", 30, "2028-01-30", "2028-02-29"),
    ] {
        assert_eq!(billing_period(day(today), billing_day), day(first)..day(next), "{today}");
    }
}

#[test]
fn it_warns_then_throttles_until_the_billing_day_or_a_larger_budget() {
    let (clients, now) = (LoneNode::default().registry, at("2026-12-14T12"));
    let budget = Budget::new(&limits(1_000), Arc::clone(&clients), now);
    let state = |total, now| {
        budget.count(total, now);
        (budget.status(now).state, budget.warning(false).is_some(), clients.networks().egress().is_throttled())
    };
    assert_eq!(state(799, now), ("ok".to_owned(), false, false));
    assert_eq!(state(800, now), ("warning".to_owned(), true, false));
    assert_eq!(state(1_000, now), ("spent".to_owned(), true, true));
    budget.reload(&limits(2_000), now);
    assert_eq!(state(1_000, now), ("ok".to_owned(), false, false));
    assert_eq!(state(2_000, now), ("spent".to_owned(), true, true));
    // A clock that is briefly wrong does not refill it.
    assert_eq!(state(2_000, at("2036-01-01T00")).0, "ok");
    assert_eq!(state(2_000, at("2026-12-14T23")), ("spent".to_owned(), true, true));
    assert_eq!(state(2_000, at("2026-12-15T00")), ("ok".to_owned(), false, false));
}

#[test]
fn the_forecast_extends_the_last_week_also_across_the_billing_day() {
    let now = at("2026-11-17T00");
    let budget = Budget::new(&limits(0), LoneNode::default().registry, now);
    let today = day_of(now);
    let days = (today - 30..today).map(|day| (day, if day < today - 7 { 5 } else { 100 })).collect();
    budget.restore(EgressHistory { days, since_us: 0 }, now);
    let status = budget.status(now);
    assert_eq!((status.used_bytes, status.forecast_bytes, status.state.as_str()), (200, 3_000, "unlimited"));
}
