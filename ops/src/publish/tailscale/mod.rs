//! Tailscale's hosted control plane: its API, and the DERP regions in a tailnet policy file.

pub(crate) mod api;
pub(super) mod observed;
pub(crate) mod policy;

/// What a link with failover assumes about hosted Tailscale.
pub(crate) const ORDER_UNKNOWN: &str = "Failover assumes that Tailscale serves each region's nodes in the policy's order, which has \
    never been observed. Run `tailscale debug derp-map` on a client: if a region starts with a node whose name has an `@`, run \
    `causeway link --no-failover`.";
