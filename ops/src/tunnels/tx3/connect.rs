//! Implements `causeway tx3 connect`: connects to a service that a tx3 peer (the target) exposes, and forwards standard input and
//! output or local TCP connections to it.

use std::io;
use std::time::Duration;

use causeway_client::tunnel::{Channel, Frame, FrameReader, PeerReset};
use causeway_client::tx3::{Address, ConnectError, Peer, Stream};
use tokio::time::timeout;

use crate::base::failure::Failure;
use crate::client::connection::Settings;
use crate::tunnels::byte_stream::{self, Remote};
use crate::tunnels::target::failed;
use crate::tunnels::tx3::options::ConnectArgs;
use crate::tunnels::tx3::peer::{checked_name, peer};

/// The error for a connection that closes before any data arrives.
///
/// A target that does not allow this client rejects it only after the client has finished its TLS handshake, and the TLS alert
/// that says so is often lost.
const CLOSED_WITHOUT_DATA: &str = "the target closed the connection without sending data; it may not allow you: its operator must pass your digest to \
     --allow, and `causeway tx3 digest` prints it";

/// Connects, and forwards until both directions have ended.
///
/// # Errors
/// [`Failure::Unreachable`] if there is no answer, [`Failure::NotFound`] if there is no such service, [`Failure::Failed`] if
/// another peer answers.
pub(crate) async fn run(args: ConnectArgs, settings: &Settings) -> Result<(), Failure> {
    let peer = peer(&args.identity, settings)?;
    byte_stream::run(Service { peer, address: args.address, name: args.service, timeout: settings.timeout }, args.listen).await
}

struct Service {
    peer: Peer,
    address: Address,
    name: Option<String>,
    timeout: Duration,
}

impl Service {
    /// Connects, offering up to two ALPN names.
    ///
    /// `checked` selects a framed stream that acknowledges its end. The plain service name, if there is one, selects a raw
    /// stream, for the original tx3 tools.
    async fn connect(&self, checked: &str) -> Result<Stream, ConnectError> {
        let name = self.name.as_deref();
        let names: Vec<&str> = [checked].into_iter().chain(name).collect();
        match self.peer.connect_offering(&self.address, &names, self.timeout).await {
            Ok(stream) if stream.service().is_none() && name.is_some() => Err(ConnectError::NoService),
            // A target with named services rejects ALPN names that it does not know, such as `checked`, but accepts a connection
            // without ALPN. No service was requested, so retry that way.
            Err(ConnectError::NoService) if name.is_none() => self.peer.connect_to(&self.address, None, self.timeout).await,
            connected => connected,
        }
    }
}

impl Remote for Service {
    type Stream = Stream;

    async fn open(&self) -> Result<Channel<Stream>, Failure> {
        let checked = checked_name(self.name.as_deref().unwrap_or_default());
        let mut stream = self.connect(&checked).await.map_err(|error| failed(&error))?;
        if stream.service() != Some(&checked) {
            return Ok(Channel::Plain(stream));
        }
        // The target confirms with an empty frame that it has reached its service.
        let mut frames = FrameReader::new(&mut stream);
        match timeout(self.timeout, frames.next()).await {
            Ok(Ok(Frame::Data([]))) => Ok(Channel::Checked(stream)),
            Ok(Ok(_)) => Err(Failure::Failed(anyhow::anyhow!("the target sent an unexpected frame"))),
            Ok(Err(error)) if PeerReset::reason(&error).is_some() => Err(Failure::Unreachable(error.to_string())),
            Ok(Err(error)) => Err(Failure::Failed(anyhow::anyhow!(self.explain(&error, true)))),
            Err(_) => Err(Failure::Unreachable("the target did not respond in time".to_owned())),
        }
    }

    fn explain(&self, error: &io::Error, was_silent: bool) -> String {
        if was_silent { format!("{CLOSED_WITHOUT_DATA}: {error}") } else { error.to_string() }
    }
}
