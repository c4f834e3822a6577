//! The subset of STUN that Tailscale clients use: binding requests and responses (`docs/protocols/stun.md`).

pub mod message;
