//! The systemd units of `causeway link`: one publishes the DERP map, and the other manages Headscale.

use std::path::Path;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::host::service::{Service, succeed};

const PACKAGED_UNIT: &str = "/usr/lib/systemd/system/causeway-link@.service";

pub(super) struct Units {
    pub(super) link: String,
    pub(super) manager: String,
}

impl Units {
    /// The units for `network`. `None` unless this machine has systemd and the package's unit file.
    pub(super) fn of(network: &str) -> Option<Self> {
        let are_installed = Service::here() == Service::Systemd && Path::new(PACKAGED_UNIT).exists();
        are_installed.then(|| Self { link: format!("causeway-link@{network}"), manager: format!("causeway-manager@{network}") })
    }
}

pub(super) async fn start(unit: &str) -> anyhow::Result<()> {
    succeed("systemctl", &["enable", "--quiet", unit]).await?;
    succeed("systemctl", &["restart", unit]).await
}

pub(super) async fn disable(unit: &str) -> anyhow::Result<()> {
    succeed("systemctl", &["disable", "--quiet", "--now", unit]).await
}

/// Stops the running units, and then runs `change`. If `change` fails, starts them again.
pub(super) async fn stop_for<T>(units: Option<&Units>, change: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut stopped = Vec::new();
    for unit in units.into_iter().flat_map(|units| [&units.manager, &units.link]) {
        if succeed("systemctl", &["is-active", "--quiet", unit]).await.is_ok() {
            succeed("systemctl", &["stop", unit]).await?;
            stopped.push(unit);
        }
    }
    let outcome = change.await;
    if outcome.is_err() {
        for unit in stopped {
            if let Err(error) = succeed("systemctl", &["start", unit]).await {
                note(&format!("warning: {error:#}"));
            }
        }
    }
    outcome
}
