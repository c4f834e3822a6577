//! Whole-fleet tests: real processes on loopback, driven as an operator drives them.
//!
//! `cluster` runs a fleet by `causeway dev` and reads its ready file, `client` connects DERP clients to its nodes,
//! `proxy` cuts single node-to-node connections, `cutting_proxy` any TCP connections by seed, `netns` makes networks with silent addresses, `ssh` machines on them that SSH reaches, `metrics` reads what a node counts, `logs`
//! holds what must never stand in a log, `numbered` lets pairs of clients talk and counts what arrives, `lone` runs single nodes with configurations of their own, `derper` runs a stock derper,
//! `registering` opens a quicpipe relay to single datagrams, `programs` builds the binaries, `files` copies and searches,
//! `wire` puts hosts far away, `talking` drives small programs, `ports` finds free ports,
//! `rig` runs a whole tailnet with Headscale and `tailscaled`.

pub mod client;
pub mod cluster;
pub mod cutting_proxy;
pub mod derper;
pub mod files;
pub mod logs;
pub mod lone;
pub mod metrics;
pub mod netns;
pub mod numbered;
pub mod ports;
pub mod programs;
pub mod proxy;
pub mod registering;
pub mod rig;
pub mod ssh;
pub mod tailscaled;
pub mod talking;
pub mod wire;
