//! Tailscale's hosted control plane: its API, and the DERP regions in a tailnet policy file.

pub(crate) mod api;
pub(super) mod observed;
pub(crate) mod policy;
