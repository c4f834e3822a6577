//! Connects hosts to the hub through an emulated link ("wire") with delay, limited bandwidth and packet loss (`wire.c`).

use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::netns::{Host, Network, UPLINK};
use crate::talking::Talking;

/// The link's buffer, for a flow that exceeds its bandwidth.
const BUFFER_BYTES: u32 = 1 << 20;

/// The properties of an emulated link, in both directions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wire {
    /// The round-trip time.
    pub round_trip_ms: u32,
    /// The frames lost per million.
    pub loss_ppm: u32,
    /// The bandwidth from and to the host; 0: no limit.
    pub mbit: [u32; 2],
    /// How the bandwidth varies, as on a radio link.
    pub variation: Variation,
}

/// In each period, the bandwidth takes a random value around its mean.
#[derive(Clone, Copy, Debug, Default)]
pub struct Variation {
    /// The most that it differs from the mean; below 100.
    pub percent: u32,
    /// How long each value lasts.
    pub period_ms: u32,
}

impl Wire {
    /// Adds a host at the end of such a link, which lasts until the second value is dropped. Connections over it start with the
    /// congestion control algorithms `at_hub` and `at_host`.
    ///
    /// # Errors
    /// A C compiler, or the privilege to create networks, is missing.
    pub fn lay(self, network: &mut Network, at_hub: &str, at_host: &str) -> anyhow::Result<(Host, Talking)> {
        let mut laid = None;
        let host = network.client_by(|hub, cable, host| {
            laid = Some((self.connect((hub, cable), (host, UPLINK))?, cable.to_owned()));
            Ok(())
        })?;
        let (wire, cable) = laid.context("laid")?;
        // Set it per route, because a namespace's default is limited to the algorithms that the machine allows for all users.
        let number = cable.trim_start_matches(char::is_alphabetic);
        network.hub().ip(&format!("route replace 10.90.{number}.0/24 dev {cable} congctl {at_hub}"))?;
        host.ip(&format!("route replace 10.90.0.0/24 dev {UPLINK} congctl {at_host}"))?;
        Ok((host, wire))
    }

    /// Connects two hosts until the result is dropped. Each gets a device of the given name, which is down and has no address.
    ///
    /// # Errors
    /// As [`Self::lay`].
    pub fn connect(self, (hub, hub_device): (&Host, &str), (host, host_device): (&Host, &str)) -> anyhow::Result<Talking> {
        let dir = tempfile::tempdir()?;
        let (source, program) = (dir.path().join("wire.c"), dir.path().join("wire"));
        std::fs::write(&source, include_str!("wire.c"))?;
        let compiled = Command::new("cc").args(["-O2", "-o"]).args([&program, &source]).status().context("run cc")?;
        ensure!(compiled.success(), "the wire does not compile");
        let mut wire = Command::new(program);
        wire.args([&hub.namespace(), hub_device, &host.namespace(), host_device]);
        wire.args(
            [self.round_trip_ms * 500, self.mbit[0], self.mbit[1], BUFFER_BYTES, self.loss_ppm].map(|number| number.to_string()),
        );
        wire.args([self.variation.percent, self.variation.period_ms].map(|number| number.to_string()));
        Talking::start(wire, "up")
    }
}
