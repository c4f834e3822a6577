//! Connects each stream to the service that it names in its first bytes, or in the "stock" dialect to the
//! only service.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tunnel::{Channel, connect_service};
use causeway_client::turbo::Stream;
use causeway_proto::tunnel::CHECKED_PREFIX;
use causeway_proto::turbo::dialect::{Answer, ClientId, DERP};
use causeway_proto::turbo::mesh::Hello;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy, copy_buf, simplex, sink, split};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::NAME;
use super::config::{Dialect, ECHO, Live};
use super::metrics::Outcome;
use super::sessions::Sessions;
use crate::base::lifecycle::descriptors::Descriptor;
use crate::dataplane::networks::{Client, Metered};
use crate::dataplane::transport::Transport;

/// How long a stream may take to name its service. The name may be queued behind the data of other streams.
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// Timeout for connecting to a service.
const CONNECT_DEADLINE: Duration = Duration::from_secs(10);

/// Bytes that the echo service buffers for a client that does not read.
const ECHO_LEN: usize = 64 * 1024;

impl Live {
    fn admits(&self, client: Option<&ClientId>) -> bool {
        self.clients.as_ref().is_none_or(|clients| client.is_some_and(|client| clients.contains(client)))
    }
}

/// A connection to a service.
enum Service {
    Echo,
    /// A TCP connection with two reserved descriptors, because a [`Channel`] duplicates the socket while it waits for the last
    /// data to be sent.
    Socket(TcpStream, (Descriptor, Descriptor)),
}

impl Service {
    async fn connect(place: &str) -> io::Result<Self> {
        if place == ECHO {
            return Ok(Self::Echo);
        }
        let descriptors = Descriptor::reserve().zip(Descriptor::reserve());
        let descriptors = descriptors.ok_or_else(|| io::Error::other("the limit on open files is reached"))?;
        let socket = timeout(CONNECT_DEADLINE, connect_service(place)).await??;
        causeway_client::dialled::report(&socket);
        socket.set_nodelay(true)?;
        Ok(Self::Socket(socket, descriptors))
    }

    /// Copies between the client's stream and the service. The service's connection is reset unless both directions close
    /// gracefully.
    async fn forward(self, channel: Channel<Metered<Stream>>) -> io::Result<()> {
        match self {
            Self::Echo => {
                let (from, to) = simplex(ECHO_LEN);
                channel.forward(from, to).await
            }
            Self::Socket(mut socket, _descriptors) => channel.forward_socket(&mut socket).await,
        }
    }
}

impl Sessions {
    /// Serves a stream until it ends.
    pub(super) async fn serve(self: Arc<Self>, stream: Stream, hello: Hello) {
        let metrics = self.metrics().clone();
        metrics.streams.inc();
        let served = match self.dialect {
            Dialect::Causeway => self.serve_by_name(stream, &hello).await,
            Dialect::Stock => self.serve_stock(self.metered(stream, &hello)).await,
        };
        metrics.streams.dec();
        if let Err(outcome) = served {
            tracing::debug!(remote = %hello.remote, ?outcome, "turbo stream refused");
            metrics.stream(outcome);
        }
    }

    /// Meters a stream to a service as traffic of the default network. Tunnelled DERP is not metered here, because it counts as
    /// DERP traffic.
    fn metered(&self, stream: Stream, hello: &Hello) -> Metered<Stream> {
        let id = hello.client.map_or_else(|| hello.remote.ip().to_canonical().to_string(), |client| client.to_string());
        Metered::new(stream, self.networks.meter(Arc::clone(self.networks.default_network()), Client::other(NAME, &id, "")))
    }

    async fn serve_by_name(&self, mut stream: Stream, hello: &Hello) -> Result<(), Outcome> {
        let name = timeout(REQUEST_DEADLINE, read_name(&mut stream)).await;
        let name = name.map_err(|_| Outcome::Silent)?.map_err(|_| Outcome::Silent)?;
        if let (DERP, Some(derp)) = (name.as_str(), &self.derp) {
            self.answer(&mut stream, Answer::Joined).await?;
            derp.serve_tunnelled(Transport::Tunnel(Box::new(stream)), hello.remote).await;
            return Ok(());
        }
        let (name, is_checked) = name.strip_prefix(CHECKED_PREFIX).map_or((name.as_str(), false), |name| (name, true));
        let service = match self.connect(name, hello.client.as_ref()).await {
            Ok(service) => service,
            Err((answer, outcome)) => {
                drop(stream.write_u8(answer as u8).await);
                return Err(outcome);
            }
        };
        self.answer(&mut stream, Answer::Joined).await?;
        let stream = self.metered(stream, hello);
        let channel = if is_checked { Channel::Checked(stream) } else { Channel::Plain(stream) };
        tokio::select! {
            forwarded = service.forward(channel) => if let Err(error) = forwarded {
                tracing::debug!(service = name, %error, "turbo stream failed");
            },
            () = self.removed(hello.client.as_ref()) => tracing::debug!(service = name, "closed the stream of a removed client"),
        }
        Ok(())
    }

    async fn connect(&self, name: &str, client: Option<&ClientId>) -> Result<Service, (Answer, Outcome)> {
        let live = self.live();
        let place = live.services.get(name).filter(|_| live.admits(client)).ok_or((Answer::Unknown, Outcome::Unknown))?;
        Service::connect(place).await.map_err(|error| {
            tracing::info!(service = name, place, %error, "failed to connect to a Turbo Tunnel service");
            (Answer::Unreachable, Outcome::Unreachable)
        })
    }

    /// Waits until the client is removed from `turbo.clients`.
    async fn removed(&self, client: Option<&ClientId>) {
        loop {
            let reloaded = self.reloaded.notified();
            if !self.live().admits(client) {
                return;
            }
            reloaded.await;
        }
    }

    async fn answer(&self, stream: &mut Stream, answer: Answer) -> Result<(), Outcome> {
        stream.write_u8(answer as u8).await.map_err(|_| Outcome::Silent)?;
        self.metrics().stream(Outcome::Joined);
        Ok(())
    }

    async fn serve_stock(&self, stream: Metered<Stream>) -> Result<(), Outcome> {
        let live = self.live();
        let name = live.services.keys().next().ok_or(Outcome::Unknown)?;
        let service = self.connect(name, None).await.map_err(|(_, outcome)| outcome)?;
        self.metrics().stream(Outcome::Joined);
        match service {
            Service::Echo => {
                let (from, to) = simplex(ECHO_LEN);
                drop(join_stock(stream, tokio::io::join(from, to)).await);
            }
            Service::Socket(mut socket, _descriptors) => {
                if join_stock(stream, &mut socket).await.is_err() {
                    drop(socket.set_zero_linger());
                }
            }
        }
        Ok(())
    }
}

async fn read_name(stream: &mut Stream) -> io::Result<String> {
    let mut name = vec![0; stream.read_u8().await?.into()];
    stream.read_exact(&mut name).await?;
    String::from_utf8(name).map_err(|_| io::ErrorKind::InvalidData.into())
}

/// Copies between a stream of the "stock" dialect and its service. That dialect has no half-close, so the stream closes when the
/// service closes, as it does with a server built on Go's smux.
pub(super) async fn join_stock(stream: impl AsyncRead + AsyncWrite, service: impl AsyncRead + AsyncWrite) -> io::Result<()> {
    let (mut from_client, mut to_client) = split(stream);
    let (from_service, mut to_service) = split(service);
    // Unlike `copy`, `copy_buf` does not read ahead, so a reset cannot overtake buffered data.
    let mut from_service = BufReader::new(from_service);
    let to_service = async {
        if copy(&mut from_client, &mut to_service).await.is_ok() {
            to_service.shutdown().await?;
        } else {
            // Either side may have failed. If it was the client, this read fails too and ends the stream. If it was the service,
            // discard the client's data so that the service's reply is still forwarded.
            copy(&mut from_client, &mut sink()).await?;
        }
        std::future::pending().await
    };
    tokio::select! {
        ended = to_service => ended,
        ended = copy_buf(&mut from_service, &mut to_client) => ended.map(|_| ()),
    }
}
