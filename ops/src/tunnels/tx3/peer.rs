//! The local tx3 peer and its identity.

use std::path::{Path, PathBuf};

use causeway_client::tx3::{Framing, Identity, Options, Peer};
use causeway_proto::tunnel::CHECKED_PREFIX;

use super::options::IdentityArgs;
use crate::base::failure::Failure;
use crate::client::connection::Settings;
use crate::tunnels::target::{configured_trust, failed, options};

/// Creates the local peer.
pub(super) fn peer(args: &IdentityArgs, settings: &Settings) -> Result<Peer, Failure> {
    let options = Options { trust: configured_trust(None, settings)?, ..options(Framing::Either)? };
    let peer = Peer::new(identity_in(&identity_file(args, settings)?)?).map_err(|error| failed(&error))?;
    Ok(peer.with_options(options))
}

/// The ALPN name that requests the service `name` over a framed stream that acknowledges its end (`Channel::Checked`). An empty
/// `name` selects the first service.
pub(super) fn checked_name(name: &str) -> String {
    format!("{CHECKED_PREFIX}{name}")
}

pub(crate) fn identity_file(args: &IdentityArgs, settings: &Settings) -> Result<PathBuf, Failure> {
    settings.own_file(args.identity.as_deref(), "tx3.pem", "identity", "--identity")
}

pub(crate) fn identity_in(file: &Path) -> Result<Identity, Failure> {
    Identity::load_or_make(file).map_err(|error| Failure::Failed(anyhow::Error::new(error).context("--identity")))
}
