//! Real `causewayd` processes: how they start, refuse to start, serve and end.
#![allow(clippy::disallowed_methods, reason = "tests read their own files")]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod acme;
mod aside;
mod certificates;
mod front;
mod harness;
mod lifecycle;
mod limits;
mod operator;
mod pebble;
mod relay;
mod startup;
mod stock_metrics;
mod stored;
mod traces;
