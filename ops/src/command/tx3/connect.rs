//! `causeway tx3 connect`.

use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{ConnectError, Peer, Stream};
use causeway_proto::text::with_causes;

use super::{failed, peer};
use crate::cli::ConnectArgs;
use crate::command::{byte_stream, interrupted};
use crate::connect::Settings;
use crate::failure::Failure;

/// A target says so only when the connection stands already, and often cannot make itself heard then.
const NOTHING_SAID: &str = "the target closed the connection without sending data; it may not allow you: its operator must pass your digest to \
     --allow, and `causeway tx3 digest` prints it";

/// Connects, and passes on what comes until both sides have ended.
///
/// # Errors
/// [`Failure::Unreachable`] if nobody answers, [`Failure::NotFound`] if there is no such service, [`Failure::Failed`] if somebody else answers.
pub(super) async fn run(args: ConnectArgs, settings: &Settings) -> Result<(), Failure> {
    let peer = peer(&args.identity, settings)?;
    let target = Arc::new(Target { peer, args, timeout: settings.timeout });
    let listen = target.args.listen;
    match listen {
        Some(listen) => {
            let connect = move || {
                let target = Arc::clone(&target);
                async move { target.connect().await.map_err(|error| with_causes(&error)) }
            };
            interrupted()?.run_until_cancelled(byte_stream::serve(listen, connect)).await.unwrap_or(Ok(()))
        }
        None => Ok(byte_stream::talk(target.connect().await.map_err(|error| failed(&error))?, NOTHING_SAID).await?),
    }
}

struct Target {
    peer: Peer,
    args: ConnectArgs,
    timeout: Duration,
}

impl Target {
    async fn connect(&self) -> Result<Stream, ConnectError> {
        self.peer.connect_to(&self.args.address, self.args.service.as_deref(), self.timeout).await
    }
}
