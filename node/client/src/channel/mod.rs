//! Forwards between a tunnel stream and a local connection. Success means that every byte has arrived, in both directions.

pub(crate) mod connect;
pub(crate) mod frames;
mod socket;

use std::future::pending;
use std::io;
use std::pin::pin;
use std::time::Duration;

use futures::future::{FusedFuture, FutureExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, sink, split};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};
use tokio::{join, try_join};

use self::frames::{Frame, FrameReader, FrameWriter, PAYLOAD_LEN_MAX, PeerReset, invalid};
use self::socket::{LINGER_MAX, Socket};

/// How long the last frame may take to reach the peer.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between keepalive frames on a `Channel::Supervised` stream.
pub const KEEPALIVE: Duration = Duration::from_secs(2);
/// How long the peer of a `Channel::Supervised` stream may be silent before the stream fails.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The read size on a `Channel::Supervised` stream, which does not share its connection with other streams.
const BULK_LEN: usize = 4 * PAYLOAD_LEN_MAX;

/// How long a `Channel::Plain` stream stays open after a failure. Closing it at once would destroy the data in flight, which its
/// peer does not acknowledge.
const PLAIN_LINGER: Duration = Duration::from_secs(1);

/// A tunnel stream, and the framing that both ends have agreed on.
#[derive(Debug)]
pub enum Channel<S> {
    /// A framed stream that marks and acknowledges its end.
    Checked(S),
    /// A framed stream that also has keepalives, for a connection that is replaced when it goes silent.
    Supervised(S),
    /// Unframed bytes, for the original tx3, kcp-go and smux programs.
    Plain(S),
}

/// The kind of local input and output.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Local {
    /// A TCP socket. When writing to it fails, reading ends too, after the data that it has already received.
    Socket,
    /// A separate input and output. The input may stay open when the output fails.
    Pipes,
}

/// Where forwarding failed.
enum Failed {
    /// The local connection failed, and the peer does not know yet.
    Local(io::Error),
    Aborted(String),
    Tunnel(io::Error),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Channel<S> {
    /// Forwards between the tunnel and `stream` until both directions have ended.
    ///
    /// On any other outcome the socket is reset. If the other end was reset, the data that preceded that reset is delivered
    /// first. Dropping this future resets the socket too, unless the peer's data is complete.
    ///
    /// # Errors
    /// The socket, the tunnel or the peer's local connection has failed.
    pub async fn forward_socket(self, stream: &mut TcpStream) -> io::Result<()> {
        let is_plain = matches!(self, Self::Plain(_));
        let socket = Socket::new(stream)?;
        let forwarded = tokio::select! {
            forwarded = self.forward_local(Local::Socket, &socket, &socket, pending()) => forwarded,
            never = socket.half_close_when_sent() => never,
        };
        if let Err(error) = &forwarded {
            drop(stream.set_zero_linger());
            // A plain stream has no other way to report a reset than to fail.
            if is_plain || PeerReset::reason(error).is_some() {
                socket.linger().await;
            }
        }
        socket.half_close_if_complete();
        forwarded
    }

    /// Forwards until both directions have ended. `output` is shut down only if the peer's data is complete.
    ///
    /// # Errors
    /// As [`Self::forward_socket`].
    pub async fn forward(self, input: impl AsyncRead + Unpin, output: impl AsyncWrite + Unpin) -> io::Result<()> {
        self.forward_until(input, output, pending()).await
    }

    /// As [`Self::forward`], but resets the stream as soon as `abort` gives a reason.
    ///
    /// # Errors
    /// As [`Self::forward_socket`], or that reason.
    pub async fn forward_until(
        self,
        input: impl AsyncRead + Unpin,
        output: impl AsyncWrite + Unpin,
        abort: impl Future<Output = String>,
    ) -> io::Result<()> {
        self.forward_local(Local::Pipes, input, output, abort).await
    }

    async fn forward_local(
        self,
        local: Local,
        input: impl AsyncRead + Unpin,
        output: impl AsyncWrite + Unpin,
        abort: impl Future<Output = String>,
    ) -> io::Result<()> {
        match self {
            Self::Checked(stream) => forward_checked(stream, local, input, output, abort, false).await,
            Self::Supervised(stream) => forward_checked(stream, local, input, output, abort, true).await,
            Self::Plain(stream) => tokio::select! {
                biased;
                reason = abort => Err(io::Error::other(reason)),
                forwarded = forward_plain(stream, local, input, output) => forwarded,
            },
        }
    }

    /// Fails the stream. The peer receives `reason`, unless the stream is unframed.
    pub async fn reset(self, reason: &str) {
        if let Self::Checked(stream) | Self::Supervised(stream) = self {
            let (from, to) = split(stream);
            close(FrameReader::new(from), &mut FrameWriter::new(to), Some(reason)).await;
        }
    }
}

async fn forward_checked(
    stream: impl AsyncRead + AsyncWrite,
    local: Local,
    mut input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
    abort: impl Future<Output = String>,
    is_supervised: bool,
) -> io::Result<()> {
    let (keepalive, silence_max) = if is_supervised { (KEEPALIVE, SILENCE_MAX) } else { (Duration::MAX, Duration::MAX) };
    let (from, to) = split(stream);
    let (mut reader, writer, delivered) = (FrameReader::new(from), Mutex::new(FrameWriter::new(to)), Notify::new());
    let send = async {
        let mut buffer = vec![0; if is_supervised { BULK_LEN } else { PAYLOAD_LEN_MAX }];
        loop {
            let len = timeout(keepalive, input.read(&mut buffer)).await.ok().transpose().map_err(Failed::Local)?;
            let frame = if len == Some(0) { Frame::End } else { Frame::Data(&buffer[..len.unwrap_or(0)]) };
            let sent = writer.lock().await.send(frame).await;
            if sent.is_err() && is_supervised {
                // The peer's reset frame may still be unread. Give `receive` time to report its reason instead of this write
                // error.
                sleep(SILENCE_MAX).await;
            }
            sent.map_err(Failed::Tunnel)?;
            if len == Some(0) {
                return Ok(());
            }
        }
    };
    let receive = async {
        let (mut has_ended, mut is_acknowledged) = (false, false);
        while !(has_ended && is_acknowledged) {
            let silent = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "the peer does not respond"));
            match timeout(silence_max, reader.next()).await.unwrap_or_else(silent).map_err(Failed::Tunnel)? {
                Frame::Data([]) => {}
                Frame::Data(data) if !has_ended => write(&mut output, data).await.map_err(Failed::Local)?,
                Frame::End if !has_ended => {
                    output.shutdown().await.map_err(Failed::Local)?;
                    has_ended = true;
                    delivered.notify_one();
                }
                Frame::Ack => is_acknowledged = true,
                Frame::Data(_) | Frame::End => return Err(Failed::Tunnel(invalid())),
            }
        }
        Ok(())
    };
    // Separate from `receive`, which must keep reading while the writer is blocked.
    let acknowledge = async {
        delivered.notified().await;
        writer.lock().await.send(Frame::Ack).await.map_err(Failed::Tunnel)
    };
    // Boxed so that it can be dropped early: it may hold the lock on the writer.
    let mut send = Box::pin(send.fuse());
    let forwarded = tokio::select! {
        biased;
        reason = abort => Err(Failed::Aborted(reason)),
        // `receive` comes first, so that a reset frame is reported rather than the write error that follows it.
        forwarded = async { try_join!(biased; receive, &mut send, acknowledge) } => forwarded,
    };
    let (reason, failure) = match forwarded {
        Ok(_) => (None, None),
        Err(Failed::Local(error)) => (Some(format!("the connection at the other end failed: {error}")), Some(error)),
        Err(Failed::Aborted(reason)) => (Some(reason.clone()), Some(io::Error::other(reason))),
        Err(Failed::Tunnel(error)) => return Err(error),
    };
    if failure.is_some() && local == Local::Socket {
        let reset = async {
            finish(send).await;
            writer.lock().await.close(reason.as_deref()).await;
        };
        // The peer closes when it has read the reset, or has failed too.
        linger(reader.drain(), reset).await;
    } else {
        drop(send);
        close(reader, &mut *writer.lock().await, reason.as_deref()).await;
    }
    failure.map_or(Ok(()), Err)
}

/// Lets `send` forward the data that a failed socket had already received, such as an early reply.
async fn finish(send: impl FusedFuture) {
    if !send.is_terminated() {
        send.await;
    }
}

/// Waits up to `LINGER_MAX` for `done`, and polls `meanwhile` during that time.
async fn linger(done: impl Future, meanwhile: impl Future) {
    tokio::select! {
        _ = timeout(LINGER_MAX, done) => {}
        () = meanwhile.then(|_| pending()) => {}
    }
}

async fn close(
    mut reader: FrameReader<impl AsyncRead + Unpin>,
    writer: &mut FrameWriter<impl AsyncWrite + Unpin>,
    failure: Option<&str>,
) {
    drop(timeout(CLOSE_TIMEOUT, async { join!(writer.close(failure), reader.drain()) }).await);
}

async fn forward_plain(
    stream: impl AsyncRead + AsyncWrite,
    local: Local,
    input: impl AsyncRead + Unpin,
    mut output: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let (mut from, mut to) = split(stream);
    let send = async {
        copy(input, &mut to).await?;
        // The peer may have closed both directions already.
        drop(to.shutdown().await);
        Ok(())
    };
    let mut send = pin!(send.fuse());
    let mut has_output_failed = false;
    let receive = async {
        let mut buffer = vec![0; PAYLOAD_LEN_MAX];
        while let len @ 1.. = from.read(&mut buffer).await? {
            write(&mut output, &buffer[..len]).await.inspect_err(|_| has_output_failed = true)?;
        }
        output.shutdown().await
    };
    let forwarded = try_join!(biased; receive, &mut send).map(drop);
    if forwarded.is_err() && local == Local::Socket {
        if has_output_failed {
            linger(finish(send), copy(from, &mut sink())).await;
        }
        sleep(PLAIN_LINGER).await;
    }
    forwarded
}

async fn copy(mut from: impl AsyncRead + Unpin, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut buffer = vec![0; PAYLOAD_LEN_MAX];
    loop {
        match from.read(&mut buffer).await? {
            0 => return Ok(()),
            len => write(to, &buffer[..len]).await?,
        }
    }
}

async fn write(to: &mut (impl AsyncWrite + Unpin), data: &[u8]) -> io::Result<()> {
    to.write_all(data).await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use tokio::io::{duplex, empty};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_is_cut_at_any_offset_is_an_error() {
        let mut wire = Vec::new();
        let mut writer = FrameWriter::new(&mut wire);
        for frame in [Frame::Data(b"some"), Frame::Data(b""), Frame::Data(b"thing"), Frame::End, Frame::Ack] {
            writer.send(frame).await.expect("memory");
        }
        for len in 0..=wire.len() {
            let mut output = Vec::new();
            let forwarded = Channel::Checked(tokio::io::join(&wire[..len], sink())).forward(empty(), &mut output).await;
            assert_eq!(forwarded.is_ok(), len == wire.len(), "cut after {len} bytes: {forwarded:?}");
            assert!(b"something".starts_with(&output) && (forwarded.is_err() || output == b"something"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_sender_fails_with_the_cause_if_its_data_is_not_delivered() {
        let ((near, far), (closed, _)) = (duplex(64), duplex(1));
        let upload = vec![7; 100_000];
        let (sent, received) =
            join!(Channel::Checked(near).forward(&upload[..], sink()), Channel::Checked(far).forward(empty(), closed));
        assert_eq!(received.expect_err("nobody reads").kind(), io::ErrorKind::BrokenPipe);
        let error = sent.expect_err("not delivered").to_string();
        assert!(error.contains("at the other end failed: broken pipe"), "{error}");
    }
}
