//! `causeway login`, and the invitation that it stores.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use causeway_client::session::{Limits, retry};
use causeway_client::tx3::{Framing, Identity, Options, Peer, Place, Relays};
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use serde::Serialize;
use zeroize::Zeroizing;

use super::pasted;
use super::relays::remembered;
use super::target::{failed, options};
use crate::base::failure::Failure;
use crate::base::files::write_private;
use crate::base::output::Output;
use crate::base::text;
use crate::client::connection::Settings;

const FILE: &str = "invitation";

#[derive(Serialize)]
struct LoggedIn {
    relays: Vec<String>,
    file: PathBuf,
}

pub(crate) async fn login(
    typed: Option<String>,
    relays: Vec<Place>,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let dir = settings.config_dir.as_ref();
    let dir = dir.ok_or_else(|| Failure::Usage("no home directory in which to store the invitation: set HOME".to_owned()))?;
    let invitation = pasted::read(typed.as_deref(), "invitation", |text| Ticket::parse(Kind::Invitation, text)).await?;
    let peer = Peer::new(Identity::generate().map_err(anyhow::Error::new)?).map_err(|error| failed(&error))?;
    let (peer, limits) =
        (peer.with_options(invited(&invitation, remembered(&invitation, relays, settings))?), Limits::at_first(Duration::ZERO));
    retry(|| peer.bind(invitation.address()), |error| limits.after(error)).await.map_err(|error| failed(&error))?;

    let file = dir.join(FILE);
    let content = Zeroizing::new(invitation.expose_text() + "\n");
    write_private(&file, content.as_bytes()).with_context(|| file.display().to_string())?;
    let relays = invitation.address().places().iter().map(ToString::to_string).collect();
    Ok(output.one(&LoggedIn { relays, file }, || {
        format!("logged in to {}: you can now run `causeway expose` and `causeway send`", invitation.relay_list())
    })?)
}

/// The invitation that `causeway login` has stored, if any.
pub(crate) fn stored(settings: &Settings) -> Result<Option<Ticket>, Failure> {
    let Some(file) = settings.config_dir.as_ref().map(|dir| dir.join(FILE)) else { return Ok(None) };
    let invalid = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
    match text::read(&file).map(Zeroizing::new) {
        Ok(text) => Ticket::parse(Kind::Invitation, &text).map(Some).map_err(|error| invalid(error.to_string())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(invalid(error.to_string())),
    }
}

/// Options for a peer that reconnects by itself, and reaches `relays` on their DERP port.
pub(crate) fn resumable(relays: Arc<Relays>) -> Result<Options, Failure> {
    Ok(Options { is_resumable: true, relays: Some(relays), ..options(Framing::WebSocket)? })
}

/// The same for a peer that registers with `invitation`.
pub(crate) fn invited(invitation: &Ticket, relays: Arc<Relays>) -> Result<Options, Failure> {
    Ok(Options { credential: Some(Zeroizing::new(invitation.secret().to_vec())), ..resumable(relays)? })
}
