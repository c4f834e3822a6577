//! The DERP regions in a policy file of Tailscale, or of Headscale 0.30 and later.

pub(super) mod observed;
pub(crate) mod text;
