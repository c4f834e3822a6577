//! The `[stun]` configuration section and its validation.

use std::net::SocketAddr;

use socket2::Type;

use crate::base::config::{Check, Section, section};

section! {
    pub struct StunSection {
        /// UDP address. Empty: off.
        listen: String = "[::]:3478".into();
        /// Answer only requests that carry Tailscale's SOFTWARE attribute.
        require_software: bool = true;
    }
}

/// The validated settings of the STUN listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stun {
    /// UDP address.
    pub listen: SocketAddr,
    /// Answer only requests that carry Tailscale's SOFTWARE attribute.
    pub require_software: bool,
}

impl Section for StunSection {
    /// `None` if STUN is disabled.
    type Settings = Option<Stun>;

    fn settings(&self, check: &mut Check) -> Option<Stun> {
        let listen = check.optional_listener("stun.listen", Type::DGRAM, &self.listen)?;
        Some(Stun { listen, require_software: self.require_software })
    }
}
