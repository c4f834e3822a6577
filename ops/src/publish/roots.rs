//! The root certificates with which `derpmap sync` verifies nodes.

use causeway_client::Trust;

use crate::base::output::note;
use crate::client::connection::Settings;

pub(super) enum Roots {
    System,
    /// From `--tls-ca`.
    Given(Trust),
    /// From `tls_ca` or `CAUSEWAY_TLS_CA`, which may be meant for the relays of another command.
    Configured(Trust),
}

impl Roots {
    pub(super) fn of(settings: &Settings) -> Self {
        match settings.tls_ca.as_ref().map(Trust::ca_file) {
            None => Self::System,
            Some(Ok(ca)) => Self::Configured(ca),
            Some(Err(error)) => {
                note(&format!("warning: ignoring the CA in CAUSEWAY_TLS_CA or in `tls_ca` of config.toml: {error}"));
                Self::System
            }
        }
    }

    pub(super) const fn ca(&self) -> Option<&Trust> {
        match self {
            Self::System => None,
            Self::Given(ca) | Self::Configured(ca) => Some(ca),
        }
    }
}
