//! `causeway turbo`: byte streams that survive dropped connections.

use std::path::PathBuf;

use causeway_proto::turbo::mesh::SessionName;
use causeway_rpc::v1;
use serde::Serialize;

use super::registered::{Place, all};
use crate::base::failure::Failure;
use crate::base::output::{Output, Table};
use crate::cli::args::TurboCommand;
use crate::client::connection::Settings;
use crate::tunnels::turbo::{connect, key_file, key_in};

#[derive(Serialize)]
struct OwnId {
    id: String,
    identity_file: PathBuf,
}

/// A session, and the node that has it.
#[derive(Serialize)]
struct Known {
    session: String,
    #[serde(flatten)]
    place: Place,
}

fn table(sessions: &[Known]) -> Table {
    Table::of(["SESSION", "NODE", "REGION", "SINCE (UTC)"], sessions, |known| known.place.row(&known.session))
}

/// Runs `causeway turbo ...`.
///
/// # Errors
/// The failure of the subcommand.
pub(crate) async fn run(command: TurboCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    match command {
        TurboCommand::Connect(args) => connect(args, settings).await,
        TurboCommand::Id { key } => {
            let identity_file = key_file(&key, settings)?;
            let id = key_in(&identity_file)?.id().to_string();
            Ok(output.one(&OwnId { id: id.clone(), identity_file }, || id)?)
        }
        TurboCommand::Ls => {
            let name = |key: &[u8]| key.try_into().ok().map(|bytes| SessionName::from_bytes(bytes).to_string());
            let sessions = all(settings, v1::KeySpace::Session).await?.into_iter();
            let mut sessions: Vec<_> = sessions.filter_map(|(key, place)| Some(Known { session: name(&key)?, place })).collect();
            sessions.sort_by_key(|known| known.place.registered_us);
            Ok(output.list(&sessions, table)?)
        }
    }
}
