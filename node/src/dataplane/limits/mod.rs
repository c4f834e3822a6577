//! Connection limits and rate limits.

pub(crate) mod buckets;
pub(crate) mod config;
pub(crate) mod connections;
mod queue;
pub(crate) mod shared_rate;
pub(crate) mod slots;
pub(crate) mod turn;

pub(crate) use causeway_proto::token_bucket as bucket;
