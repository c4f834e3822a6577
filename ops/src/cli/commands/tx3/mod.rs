//! `causeway tx3`: byte streams to services behind a NAT.

mod targets;

use std::path::PathBuf;

use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table};
use crate::cli::args::Tx3Command;
use crate::client::connection::Settings;
use crate::operate::relay_key;
use crate::tunnels::tx3::peer::{identity_file, identity_in};
use crate::tunnels::tx3::relay::{PLACES_MAX, relay_of_node};
use crate::tunnels::tx3::{connect, expose, import};

#[derive(Serialize)]
struct OwnDigest {
    digest: String,
    identity_file: PathBuf,
}

#[derive(Serialize)]
struct RelayAddress {
    address: String,
}

/// Runs `causeway tx3 ...`.
///
/// # Errors
/// [`Failure::Unreachable`] if relay or target do not answer; see each command.
pub(crate) async fn run(command: Tx3Command, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        Tx3Command::Expose(args) => expose::run(args, settings, output).await,
        Tx3Command::Connect(args) => connect::run(args, settings).await,
        Tx3Command::Digest { identity } => {
            let file = identity_file(&identity, settings)?;
            let digest = identity_in(&file)?.digest().to_string();
            Ok(output.one(&OwnDigest { digest: digest.clone(), identity_file: file }, || digest)?)
        }
        Tx3Command::Ls => targets::list(settings, output).await,
        Tx3Command::Get { digest } => targets::get(digest, settings, output).await,
        Tx3Command::Kick { digest } => targets::kick(digest, settings, output).await,
        Tx3Command::Certificates { add, remove } => {
            let operator = &mut settings.open().await?;
            if let Some(key) = remove {
                relay_key::remove(operator, key).await?;
            }
            let digests = relay_key::list(operator, add).await?;
            Ok(output.list(&digests, |digests| Table::of(["CERTIFICATE"], digests, |digest| [digest.clone()]))?)
        }
        Tx3Command::RelayAddress { here } => {
            let places_max = if here { 1 } else { PLACES_MAX };
            let address = relay_of_node(settings, places_max).await?.to_string();
            Ok(output.one(&RelayAddress { address: address.clone() }, || address)?)
        }
        Tx3Command::ImportConfig { file, out } => import::run(&file, &out, output),
    }
}
