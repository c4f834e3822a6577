//! The `[prober]` section.

use std::time::Duration;

use causeway_client::Trust;

use crate::base::config::{Check, Section, optional_path, section};

section! {
    /// Checks of this node and others, made as a client would make them (docs/operations/health.md).
    pub struct ProberSection {
        /// Whether this node makes probes. It answers other nodes' probes either way.
        enabled: bool = true;
        /// Longest time between probes of one node, {range}.
        interval_seconds: u64 = 30, range: 1..=3_600;
        /// PEM file with the root certificates that verify other nodes' DERP ports. Empty: the system's.
        ca_file: String;
        /// Warn if the IP addresses in [advertise] are missing, or differ from those of its host name in DNS. Turn this
        /// off with dynamic DNS (docs/operations/addresses.md).
        check_addresses: bool = true;
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ProberSettings {
    pub(super) interval: Duration,
    /// `None`: the system's roots.
    pub(super) trust: Option<Trust>,
    pub(super) checks_addresses: bool,
}

impl Section for ProberSection {
    /// `None` if the prober is disabled.
    type Settings = Option<ProberSettings>;

    fn settings(&self, check: &mut Check) -> Self::Settings {
        self.enabled.then(|| {
            let trust = optional_path(&self.ca_file).map(|file| check.files.trust(Some(&file)));
            let trust = trust.and_then(|trust| trust.map_err(|why| check.wrong("prober.ca_file", why)).ok());
            ProberSettings { interval: Duration::from_secs(self.interval_seconds), trust, checks_addresses: self.check_addresses }
        })
    }
}
