//! A whole tailnet in network namespaces: an unmodified Headscale, unmodified `tailscaled` clients and relays in three cities.
//!
//! A [`Site`] is one such tailnet, whose relays are a Causeway fleet or independent derpers. [`Event`]s happen to it. The tests in
//! `it/tailnet.rs` assert where its clients end up, and the failover benchmark compares the two kinds of relay with [`judge`].

pub mod clients;
mod events;
pub mod headscale;
pub mod judge;
mod machine;
mod network;
mod pings;
mod relays;
mod site;

use std::time::{Duration, Instant};

use causeway_test_support::{fixture, skip};

pub use events::Event;
pub use machine::Image;
pub use network::{City, FRA, NYC, SIN};
pub use relays::{Link, Relay};
pub use site::{Layout, Site};

/// Most polls start a process, and dozens of sites share the machine.
const POLL: Duration = Duration::from_secs(1);

/// Whether this machine can run a site. Skips the test if not.
#[must_use]
pub fn is_available() -> bool {
    if !["headscale", "tailscaled", "tailscale"].iter().all(|name| fixture(name).is_some()) || !crate::netns::is_available() {
        return false;
    }
    let tun = std::fs::File::options().read(true).write(true).open("/dev/net/tun");
    tun.inspect_err(|error| skip(format!("cannot open /dev/net/tun: {error}"))).is_ok()
}

/// Waits until `condition` holds, and returns `false` if it still does not after `limit`.
async fn holds_within(limit: Duration, mut condition: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<bool> {
    let began = Instant::now();
    while !condition()? {
        if began.elapsed() >= limit {
            return Ok(false);
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(true)
}
