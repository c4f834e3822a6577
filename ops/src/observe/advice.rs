//! Advice that both the commands and the web console give.

/// The advice for nodes that admit any client.
pub(crate) const RESTRICT_ADMISSION: &str = "`causeway policy apply` restricts that.";

pub(crate) const NO_LINK: &str =
    "no link reports to this fleet, so clients may not have these relays in their map: see `causeway link`";

/// The advice for relays that do not answer the probes of `causeway link`.
pub(crate) const SILENT_RELAY: &str = "If a silent relay is running, check the network between the two";

/// The assumption about hosted Tailscale that `causeway link` makes when failover is on.
pub(crate) const ORDER_UNKNOWN: &str = "Failover assumes that Tailscale serves each region's nodes in the policy's order, which has \
    never been observed. Run `tailscale debug derp-map` on a client: if a region starts with a node whose name has an `@`, run \
    `causeway link --no-failover`.";
