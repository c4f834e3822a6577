//! The node's monthly egress budget: what is used, the forecast, and the throttle.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use causeway_proto::checks::{Code, Finding};
use causeway_rpc::report::{DAY_SECONDS, day_of};
use causeway_rpc::wire::networks;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry as MetricsRegistry;
use time::OffsetDateTime;
use tokio::sync::watch;

use super::store::EgressHistory;
use crate::base::lifecycle::clock::wall_clock;
use crate::dataplane::clients::Registry;
use crate::dataplane::limits::config::Limits;

const WARNING_PERCENT: u128 = 80;

/// The forecast extrapolates the average of today and this many days before it.
const FORECAST_DAYS: u32 = 7;

/// A shorter history counts as this long, so that a node's first seconds do not dominate the forecast.
const FORECAST_BASE_MIN: Duration = Duration::from_secs(3600);

/// The days of history that are kept, which exceed a billing period.
pub(super) const DAYS_KEPT: u32 = 40;

/// The notice to clients. Tailscale shows it as a health warning.
const CLIENT_NOTICE: &str =
    "this relay has spent its monthly traffic budget: relayed traffic is throttled, direct connections are not";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Settings {
    /// The bytes allowed per billing period, or 0 for no budget.
    limit: u64,
    billing_day: u8,
    throttle_bytes_per_second: u64,
}

impl From<&Limits> for Settings {
    fn from(limits: &Limits) -> Self {
        Self {
            limit: limits.egress_bytes_per_month,
            billing_day: limits.egress_billing_day,
            throttle_bytes_per_second: limits.egress_throttle_bits_per_second / 8,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Level {
    Unlimited,
    Ok,
    Warning,
    Spent,
}

#[derive(Debug)]
struct State {
    settings: Settings,
    /// Egress by day, saved or not.
    days: BTreeMap<u32, u64>,
    unsaved: BTreeMap<u32, u64>,
    /// The egress of the nodes that this one has replaced.
    inherited: BTreeMap<u32, u64>,
    is_throttle_deferred: bool,
    /// The process's total egress at the last call of `count`.
    counted: u64,
    since: SystemTime,
    /// The current throttle in bytes per second, or 0 for none.
    throttle: u64,
    level: Level,
}

#[derive(Debug)]
pub(crate) struct Budget {
    clients: Arc<Registry>,
    state: Mutex<State>,
    is_spent: watch::Sender<bool>,
    /// The gauges for the limit, the used bytes and the forecast.
    gauges: [Gauge; 3],
}

impl Budget {
    pub(super) fn new(limits: &Limits, clients: Arc<Registry>, now: SystemTime) -> Self {
        let (days, unsaved, inherited) = Default::default();
        let state = State {
            settings: limits.into(),
            days,
            unsaved,
            inherited,
            is_throttle_deferred: false,
            counted: 0,
            since: now,
            throttle: 0,
            level: Level::Ok,
        };
        Self { clients, state: Mutex::new(state), is_spent: watch::Sender::new(false), gauges: Default::default() }
    }

    pub(super) fn reload(&self, limits: &Limits, now: SystemTime) {
        self.update(now, |state| state.settings = limits.into());
    }

    /// Adds what earlier runs have counted.
    pub(super) fn restore(&self, history: EgressHistory, now: SystemTime) {
        self.update(now, |state| {
            history.days.into_iter().for_each(|(day, bytes)| *state.days.entry(day).or_default() += bytes);
            state.since = state.since.min(UNIX_EPOCH + Duration::from_micros(history.since_us));
        });
    }

    /// Reads from the node's own ledger the egress of the nodes that it has replaced, which counts against its budget.
    pub(super) fn inherit(&self, own: &networks::Ledger, now: SystemTime) {
        self.update(now, |state| {
            state.inherited.clear();
            for (day, bytes) in own.egress.iter().filter(|(id, _)| **id != own.id).flat_map(|(_, egress)| &egress.days) {
                let sum = state.inherited.entry(*day).or_default();
                *sum = sum.saturating_add(*bytes);
            }
        });
    }

    /// Keeps a spent budget from starting the throttle, so that clients can be moved first.
    pub(crate) fn defer_throttle(&self, is_deferred: bool) {
        self.update(wall_clock(), |state| state.is_throttle_deferred = is_deferred && state.throttle == 0);
    }

    pub(crate) fn is_spent(&self) -> bool {
        *self.is_spent.borrow()
    }

    /// Waits until `is_spent` equals `wanted`.
    pub(crate) async fn until_spent(&self, wanted: bool) {
        // `self` owns the sender, so this cannot fail.
        drop(self.is_spent.subscribe().wait_for(|is_spent| *is_spent == wanted).await);
    }

    /// Records `total`, the egress of this process so far.
    pub(super) fn count(&self, total: u64, now: SystemTime) {
        self.update(now, |state| {
            let (today, new) = (day_of(now), total.saturating_sub(state.counted));
            if new > 0 {
                state.counted = total;
                *state.days.entry(today).or_default() += new;
                *state.unsaved.entry(today).or_default() += new;
            }
        });
    }

    pub(super) fn take_unsaved(&self) -> BTreeMap<u32, u64> {
        std::mem::take(&mut self.state.lock().unsaved)
    }

    /// Applies `change`, and then throttles the node or stops throttling it.
    fn update(&self, now: SystemTime, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        // Prune by count, not by date, because a clock that jumps ahead and back must not erase the period.
        while state.days.len() > DAYS_KEPT as usize {
            state.days.pop_first();
        }
        let (status, level) = state.status(now);
        for (gauge, bytes) in self.gauges.iter().zip([status.limit_bytes, status.used_bytes, status.forecast_bytes]) {
            gauge.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
        state.level = level;
        let is_spent = level == Level::Spent;
        self.is_spent.send_if_modified(|before| std::mem::replace(before, is_spent) != is_spent);
        let throttle = if is_spent && !state.is_throttle_deferred { state.settings.throttle_bytes_per_second } else { 0 };
        if std::mem::replace(&mut state.throttle, throttle) != throttle {
            self.clients.networks().throttle(throttle, tokio::time::Instant::now().into_std());
            self.clients.notify_all(if throttle > 0 { CLIENT_NOTICE } else { "" });
            if throttle == 0 {
                tracing::info!("the egress budget is available again; traffic is no longer throttled");
            }
        }
    }

    pub(crate) fn status(&self, now: SystemTime) -> networks::Budget {
        self.state.lock().status(now).0
    }

    /// The warning about the budget. It has no figures, because each new text is logged.
    pub(crate) fn warning(&self, is_in_policy: bool) -> Option<Finding> {
        match self.state.lock().level {
            Level::Unlimited | Level::Ok => None,
            Level::Warning => {
                Some(Code::EgressBudgetLow.of_fleet(format!(
                    "{WARNING_PERCENT} % of the monthly egress budget is used: `causeway budget` has a forecast"
                )))
            }
            Level::Spent => {
                let place = if is_in_policy {
                    "the fleet's policy (`causeway policy get`, then `causeway policy apply`)"
                } else {
                    "the node's configuration (then `causeway node reload`)"
                };
                Some(Code::EgressBudgetSpent.of_fleet(format!(
                    "the monthly egress budget is spent, so clients are moved or throttled: raise \
                     limits.egress_bytes_per_month in {place}, or wait for the billing day"
                )))
            }
        }
    }

    pub(crate) fn register_metrics(&self, registry: &mut MetricsRegistry) {
        let [limit, used, forecast] = self.gauges.clone();
        registry.register("causeway_egress_budget_bytes", "The monthly egress budget; 0 if there is none", limit);
        registry.register("causeway_egress_used_bytes", "Bytes sent in this billing period", used);
        registry.register("causeway_egress_forecast_bytes", "Bytes expected by the end of this billing period", forecast);
    }
}

impl State {
    fn status(&self, now: SystemTime) -> (networks::Budget, Level) {
        let (today, limit) = (day_of(now), self.settings.limit);
        let period = billing_period(today, self.settings.billing_day);
        let total =
            |of: &BTreeMap<u32, u64>, days: Range<u32>| of.range(days).map(|(_, bytes)| *bytes).fold(0, u64::saturating_add);
        let inherited_bytes = total(&self.inherited, period.clone());
        let used = total(&self.days, period.clone()).saturating_add(inherited_bytes);

        let first_day = today.saturating_sub(FORECAST_DAYS);
        let base = now.duration_since(start_of(first_day).max(self.since)).unwrap_or_default().max(FORECAST_BASE_MIN);
        let left = start_of(period.end).duration_since(now).unwrap_or_default();
        let to_come = u128::from(total(&self.days, first_day..today + 1)) * left.as_millis() / base.as_millis();

        let (level, state) = match limit {
            0 => (Level::Unlimited, "unlimited"),
            _ if used >= limit => (Level::Spent, "spent"),
            _ if u128::from(used) * 100 >= u128::from(limit) * WARNING_PERCENT => (Level::Warning, "warning"),
            _ => (Level::Ok, "ok"),
        };
        let status = networks::Budget {
            node: String::new(),
            limit_bytes: limit,
            used_bytes: used,
            inherited_bytes,
            forecast_bytes: used.saturating_add(u64::try_from(to_come).unwrap_or(u64::MAX)),
            first_day: period.start,
            reset_day: period.end,
            state: state.to_owned(),
        };
        (status, level)
    }
}

fn start_of(day: u32) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(u64::from(day) * DAY_SECONDS)
}

/// The days of the period that includes `today`. In a month without the billing day, a period starts on its last day.
fn billing_period(today: u32, billing_day: u8) -> Range<u32> {
    let starts_period = |day: &u32| {
        let date = OffsetDateTime::from(start_of(*day)).date();
        date.day() == billing_day.min(date.month().length(date.year()))
    };
    (0..=today).rev().find(starts_period).unwrap_or(0)..(today + 1..).find(starts_period).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;
