//! The local end of the `connect` commands: standard input and output, or a listener.

use std::io::{self, IsTerminal};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use causeway_client::tunnel::Channel;
use causeway_proto::text::printable;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncRead, AsyncWrite, Stdout};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::StreamReader;
use tokio_util::sync::CancellationToken;

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::signals::{Signals, Stop};
use crate::base::stdio::{close_standard_output, complete_input};

/// Maximum number of open streams for one listener. It is below a node's default limits. Further connections wait in the kernel's
/// backlog.
const STREAMS_MAX: usize = 240;

/// Maximum number of streams that are being opened at once.
const OPENING_MAX: usize = 8;

/// The delay after a failure to accept, which may mean that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long data is still forwarded after a hangup, so that the last message of ssh gets through.
const HANGUP_GRACE: Duration = Duration::from_millis(300);

const STOPPED: &str = "`causeway connect` was stopped";

/// Opens streams to one remote service.
pub(crate) trait Remote {
    type Stream: AsyncRead + AsyncWrite + Unpin;

    async fn open(&self) -> Result<Channel<Self::Stream>, Failure>;

    /// Names the cause of a stream's failure. `was_silent` is true for a `Channel::Plain` stream on which nothing has arrived.
    fn explain(&self, error: &io::Error, was_silent: bool) -> String;

    /// Closes the connection that the streams share, and reports a `failure` to the other end.
    async fn close(&self, _failure: Option<&str>) {}
}

/// Forwards the connections to `listen` until interrupted, or else standard input and output until both have ended.
pub(crate) async fn run(remote: impl Remote, listen: Option<SocketAddr>) -> Result<(), Failure> {
    let signals = Signals::install()?;
    let mut forwarding = pin!(async {
        match listen {
            Some(listen) => serve(&remote, listen).await,
            None => forward_stdio(&remote, signals.clone()).await,
        }
    });
    let signal = tokio::select! {
        forwarded = &mut forwarding => {
            remote.close(forwarded.as_ref().err().map(ToString::to_string).as_deref()).await;
            return signals.conclude(forwarded);
        }
        signal = signals.stopped() => signal,
    };
    if signal == Stop::Hangup {
        drop(timeout(HANGUP_GRACE, &mut forwarding).await);
    }
    remote.close(Some(STOPPED)).await;
    match signal {
        _ if listen.is_some() => Ok(()),
        Stop::Interrupt => Err(Failure::Failed(anyhow::anyhow!("interrupted before the end of the stream"))),
        // Exit without a message, because the process that could read it has gone.
        Stop::Hangup => Err(Failure::Other { code: 1, text: String::new() }),
    }
}

/// Accepts connections at `listen`, and forwards each over its own stream. Dropping this future resets all open connections.
async fn serve(remote: &impl Remote, listen: SocketAddr) -> Result<(), Failure> {
    let failed = |error| Failure::Failed(anyhow::Error::new(error).context(format!("--listen {listen}")));
    let listener = bind(listen).map_err(failed)?;
    note(&format!("listening on {}", listener.local_addr().map_err(failed)?));
    let (opening, mut streams) = (Semaphore::new(OPENING_MAX), FuturesUnordered::new());
    let accept = async || loop {
        match listener.accept().await {
            Ok((socket, _)) => return socket,
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    };
    let mut was_full = false;
    loop {
        was_full &= streams.len() > STREAMS_MAX / 2;
        tokio::select! {
            socket = accept(), if streams.len() < STREAMS_MAX => {
                streams.push(forward_socket(remote, socket, &opening));
                if streams.len() == STREAMS_MAX && !std::mem::replace(&mut was_full, true) {
                    note(&format!("{STREAMS_MAX} connections are open, which is the limit: further ones wait until one closes"));
                }
            }
            Some(forwarded) = streams.next() => if let Err(why) = forwarded {
                note(&printable(&why));
            },
        }
    }
}

/// Binds a listener with a backlog that is large enough for bursts.
fn bind(listen: SocketAddr) -> io::Result<TcpListener> {
    let socket = if listen.is_ipv4() { tokio::net::TcpSocket::new_v4() } else { tokio::net::TcpSocket::new_v6() }?;
    // Set `SO_REUSEADDR` only on Unix. On Windows, it would let another program take the port.
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind(listen)?;
    socket.listen(4096)
}

async fn forward_socket(remote: &impl Remote, mut socket: TcpStream, opening: &Semaphore) -> Result<(), String> {
    // The local program must see a reset, and not an empty response, if no stream can be opened.
    socket.set_zero_linger().map_err(|error| error.to_string())?;
    let channel = {
        let _turn = opening.acquire().await;
        remote.open().await.map_err(|failure| failure.to_string())?
    };
    let forwarded = channel.forward_socket(&mut socket).await;
    forwarded.map_err(|error| format!("a connection was reset: {}", remote.explain(&error, false)))
}

async fn forward_stdio(remote: &impl Remote, signals: Signals) -> Result<(), Failure> {
    let channel = remote.open().await?;
    let is_plain = matches!(channel, Channel::Plain(_));
    let mut output = Output { stdout: tokio::io::stdout(), is_empty: true, closed: CancellationToken::new() };
    // At a terminal, the user should not have to close the input after the service has finished.
    let ends_input = if io::stdin().is_terminal() { output.closed.clone() } else { CancellationToken::new() };
    let chunks = ReceiverStream::new(complete_input(signals).map_err(anyhow::Error::new)?).map(|chunk| chunk.map(Bytes::from));
    let input = pin!(StreamReader::new(chunks.take_until(ends_input.cancelled())));
    let forwarded = channel.forward(input, &mut output).await;
    forwarded.map_err(|error| Failure::Failed(anyhow::anyhow!(remote.explain(&error, is_plain && output.is_empty))))
}

/// Standard output, which a shutdown closes.
struct Output {
    stdout: Stdout,
    is_empty: bool,
    closed: CancellationToken,
}

fn of_stdout(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("standard output: {error}"))
}

impl AsyncWrite for Output {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.is_empty = false;
        Pin::new(&mut self.stdout).poll_write(cx, data).map_err(of_stdout)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stdout).poll_flush(cx).map_err(of_stdout)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        self.closed.cancel();
        Poll::Ready(close_standard_output())
    }
}
