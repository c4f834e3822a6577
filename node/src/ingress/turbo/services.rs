//! Where a stream goes: by the name that it begins with, or, in the stock dialect, to the only service.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::turbo::{Io, Stream};
use causeway_proto::turbo::dialect::{Answer, ClientId, DERP};
use causeway_proto::turbo::mesh::Hello;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy, copy_bidirectional, duplex, split};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::config::{Dialect, ECHO, Live};
use super::metrics::Outcome;
use super::sessions::Sessions;
use crate::transport::Transport;

/// How long a stream may take to name its service: it may lie behind others.
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// How long a service may take to be connected to.
const CONNECT_DEADLINE: Duration = Duration::from_secs(10);

/// What an echo holds of a client that does not read.
const ECHO_LEN: usize = 64 * 1024;

impl Live {
    /// Where a client gets by this name.
    fn place(&self, name: &str, client: Option<&ClientId>) -> Option<&str> {
        let is_let_in = self.clients.as_ref().is_none_or(|clients| client.is_some_and(|client| clients.contains(client)));
        self.services.get(name).filter(|_| is_let_in).map(String::as_str)
    }
}

impl Sessions {
    /// Serves a stream until it ends.
    pub(super) async fn serve(self: Arc<Self>, stream: Stream, hello: Hello) {
        let metrics = self.metrics().clone();
        metrics.streams.inc();
        let served = match self.dialect {
            Dialect::Causeway => self.serve_by_name(stream, &hello).await,
            Dialect::Stock => self.serve_stock(stream).await,
        };
        metrics.streams.dec();
        if let Err(outcome) = served {
            tracing::debug!(remote = %hello.remote, ?outcome, "turbo stream refused");
            metrics.stream(outcome);
        }
    }

    async fn serve_by_name(&self, mut stream: Stream, hello: &Hello) -> Result<(), Outcome> {
        let name = timeout(REQUEST_DEADLINE, read_name(&mut stream)).await;
        let name = name.map_err(|_| Outcome::Silent)?.map_err(|_| Outcome::Silent)?;
        let live = self.live();
        let (answer, outcome) = match (name.as_str(), &self.derp) {
            (DERP, Some(derp)) => {
                self.answer(&mut stream, Answer::Joined).await?;
                derp.serve_tunnelled(Transport::Tunnel(Box::new(stream)), hello.remote).await;
                return Ok(());
            }
            (name, _) => match live.place(name, hello.client.as_ref()) {
                Some(place) => match self.connect(place).await {
                    Ok(mut service) => {
                        self.answer(&mut stream, Answer::Joined).await?;
                        // However it ends, both sides know.
                        drop(copy_bidirectional(&mut stream, &mut service).await);
                        return Ok(());
                    }
                    Err(error) => {
                        tracing::info!(service = name, place, %error, "failed to connect to a Turbo Tunnel service");
                        (Answer::Unreachable, Outcome::Unreachable)
                    }
                },
                None => (Answer::Unknown, Outcome::Unknown),
            },
        };
        drop(stream.write_u8(answer as u8).await);
        Err(outcome)
    }

    async fn answer(&self, stream: &mut Stream, answer: Answer) -> Result<(), Outcome> {
        stream.write_u8(answer as u8).await.map_err(|_| Outcome::Silent)?;
        self.metrics().stream(Outcome::Joined);
        Ok(())
    }

    async fn serve_stock(&self, stream: Stream) -> Result<(), Outcome> {
        let live = self.live();
        let place = live.services.values().next().ok_or(Outcome::Unknown)?;
        let service = self.connect(place).await.map_err(|error| {
            tracing::info!(place, %error, "failed to connect to the Turbo Tunnel service");
            Outcome::Unreachable
        })?;
        self.metrics().stream(Outcome::Joined);
        drop(join_stock(stream, service).await);
        Ok(())
    }

    async fn connect(&self, place: &str) -> io::Result<Box<dyn Io>> {
        if place == ECHO {
            let (near, far) = duplex(ECHO_LEN);
            self.spawn(async move {
                let (mut from, mut to) = split(far);
                // Whoever gives up in the middle wants no more.
                drop(copy(&mut from, &mut to).await);
                drop(to.shutdown().await);
            });
            return Ok(Box::new(near));
        }
        let connected = timeout(CONNECT_DEADLINE, TcpStream::connect(place)).await;
        let socket = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))?;
        socket.set_nodelay(true)?;
        Ok(Box::new(socket))
    }
}

async fn read_name(stream: &mut Stream) -> io::Result<String> {
    let mut name = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut name).await?;
    String::from_utf8(name).map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Older clients take one end of a stream for both, so the service's end is the end, as with stock servers.
pub(super) async fn join_stock(stream: Stream, service: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let ((mut from_client, mut to_client), (mut from_service, mut to_service)) = (split(stream), split(service));
    let to_service = async {
        copy(&mut from_client, &mut to_service).await?;
        to_service.shutdown().await?;
        std::future::pending().await
    };
    tokio::select! {
        ended = to_service => ended,
        ended = copy(&mut from_service, &mut to_client) => ended.map(|_| ()),
    }
}
