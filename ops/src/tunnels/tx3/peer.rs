//! The local tx3 peer and its identity.

use std::path::{Path, PathBuf};

use causeway_client::tx3::{Framing, Identity, Options, Peer};
use causeway_proto::tunnel::CHECKED_PREFIX;

use super::options::IdentityArgs;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::client::connection::Settings;
use crate::tunnels::target::{configured_trust, failed, options};

/// Creates the local peer. An unusable CA file or proxy is an error only if `verifies_relay` is set, which is the case for a
/// relay address without a certificate digest.
///
/// Other addresses pin the certificate. Release 0.1.0 connected to them without reading either setting, so they must keep
/// working.
pub(super) fn peer(args: &IdentityArgs, verifies_relay: bool, settings: &Settings) -> Result<Peer, Failure> {
    let (trust, options) = (configured_trust(None, settings), options(Framing::Either));
    let options = if verifies_relay {
        Options { trust: trust?, ..options? }
    } else {
        let options = options.unwrap_or_else(|failure| {
            note(&format!("{failure}; connecting without a proxy"));
            Options { framing: Framing::Either, ..Options::default() }
        });
        // An HTTPS proxy may still need the CA.
        Options { trust: trust.unwrap_or_default(), ..options }
    };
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
