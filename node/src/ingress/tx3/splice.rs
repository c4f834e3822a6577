//! Splices two connections: one task copies bytes in both directions without inspecting them.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use causeway_client::turbo::Io;
use prometheus_client::metrics::counter::Counter;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::either::Either;

use super::pipe::pass;
use crate::dataplane::limits::shared_rate::SharedRate;
use crate::dataplane::networks::{Direction, Egress, Meter};
use crate::dataplane::transport::Transport;

/// The copy buffer of one direction. Nothing more is read until its contents are written.
const BUFFER_LEN: usize = 32 * 1024;

/// The copy buffer while traffic is light. Most streams are idle most of the time, and then need only this much memory.
const SMALL_BUFFER_LEN: usize = 1024;

/// The limits and counters of one stream. The default has no limits.
#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The rate limit of this stream.
    pub(super) own: SharedRate,
    /// The rate limit that all streams of the target share.
    pub(super) target: Arc<SharedRate>,
    /// The idle timeout. Zero disables it.
    pub(super) idle: Duration,
    /// Bytes written to the target, and to the initiator.
    pub(super) written: [Counter; 2],
    /// The target's meter, if the target is registered here.
    pub(super) meter: Option<Arc<Meter>>,
    /// Counts the bytes if there is no meter.
    pub(super) egress: Option<Arc<Egress>>,
}

impl Flow {
    /// Counts bytes that the target has sent or received, and returns how long the stream must pause.
    fn spend(&self, direction: Direction, bytes: u64, now: std::time::Instant) -> Duration {
        self.written[usize::from(direction == Direction::Sent)].inc_by(bytes);
        let by_node = match (&self.meter, &self.egress) {
            (Some(meter), _) => meter.spend(direction, bytes, now),
            (None, egress) => egress.as_ref().map(|egress| egress.spend(None, bytes, now)).unwrap_or_default(),
        };
        by_node.max(self.own.spend(bytes, now)).max(self.target.spend(bytes, now))
    }
}

/// How a stream ended. Each variant is a value of a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpliceEnd {
    /// Both sides closed gracefully.
    Finished,
    /// A connection broke.
    Io,
    /// The idle timeout expired.
    Idle,
}

/// One of the two connections of a stream.
pub(super) enum Leg {
    /// A plain socket, which `splice(2)` can use.
    Socket(TcpStream),
    /// A WebSocket, or a stream to another node.
    Layered(Box<dyn Io>),
}

type Layered<'a> = &'a mut Box<dyn Io>;
type Halves<'a> =
    (Either<ReadHalf<'a>, tokio::io::ReadHalf<Layered<'a>>>, Either<WriteHalf<'a>, tokio::io::WriteHalf<Layered<'a>>>);

impl Leg {
    fn halves(&mut self) -> Halves<'_> {
        match self {
            Self::Socket(socket) => {
                let (from, to) = socket.split();
                (Either::Left(from), Either::Left(to))
            }
            Self::Layered(io) => {
                let (from, to) = tokio::io::split(io);
                (Either::Right(from), Either::Right(to))
            }
        }
    }
}

impl From<Transport> for Leg {
    fn from(io: Transport) -> Self {
        match io {
            Transport::Plain(socket) => Self::Socket(socket),
            io => Self::Layered(Box::new(io)),
        }
    }
}

/// Copies in both directions until both have closed or a connection fails. A half-close is forwarded, and the other
/// direction continues.
pub(super) async fn splice(mut target: Leg, mut initiator: Leg, flow: &Flow) -> SpliceEnd {
    join(target.halves(), initiator.halves(), flow).await
}

/// The read or write half of a connection.
trait End: Unpin {
    /// Returns the socket if the connection is plain TCP, so that its bytes can stay in the kernel.
    fn socket(&self) -> Option<&TcpStream> {
        None
    }
}

impl End for ReadHalf<'_> {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self.as_ref())
    }
}

impl End for WriteHalf<'_> {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self.as_ref())
    }
}

/// Layered connections, such as encrypted streams to other nodes, must be copied in user space.
impl<S> End for tokio::io::ReadHalf<S> {}
impl<S> End for tokio::io::WriteHalf<S> {}

impl<L: End, R: End> End for Either<L, R> {
    fn socket(&self) -> Option<&TcpStream> {
        match self {
            Self::Left(end) => end.socket(),
            Self::Right(end) => end.socket(),
        }
    }
}

/// Like [`splice`], for any two connections that are already split into halves.
async fn join<R1, W1, R2, W2>(target: (R1, W1), initiator: (R2, W2), flow: &Flow) -> SpliceEnd
where
    R1: AsyncRead + End,
    W1: AsyncWrite + End,
    R2: AsyncRead + End,
    W2: AsyncWrite + End,
{
    let moved = Moved::new();
    let both = async {
        tokio::try_join!(
            one_way(initiator.0, target.1, flow, &moved, Direction::Received),
            one_way(target.0, initiator.1, flow, &moved, Direction::Sent)
        )
    };
    tokio::select! {
        ended = both => if ended.is_ok() { SpliceEnd::Finished } else { SpliceEnd::Io },
        () = moved.nothing_for(flow.idle) => SpliceEnd::Idle,
    }
}

/// Copies one direction until it closes. Light traffic goes through a buffer. Bulk traffic stays in the kernel if both
/// ends are plain sockets.
async fn one_way<R, W>(mut from: R, mut to: W, flow: &Flow, moved: &Moved, direction: Direction) -> io::Result<()>
where
    R: AsyncRead + End,
    W: AsyncWrite + End,
{
    let (mut small, mut large, mut is_much) = ([0; SMALL_BUFFER_LEN], Vec::new(), false);
    loop {
        let passed = match (from.socket(), to.socket()) {
            (Some(from), Some(to)) if is_much => pass(from, to).await?,
            _ => None,
        };
        let len = if let Some(len) = passed {
            len
        } else {
            if !is_much {
                large = Vec::new();
            } else if large.is_empty() {
                large = vec![0; BUFFER_LEN];
            }
            let buffer = if large.is_empty() { &mut small[..] } else { &mut large[..] };
            let len = from.read(buffer).await?;
            to.write_all(&buffer[..len]).await?;
            // TLS to another node may buffer part of the data.
            to.flush().await?;
            len
        };
        if len == 0 {
            return to.shutdown().await;
        }
        is_much = len >= SMALL_BUFFER_LEN;
        moved.now();
        let pause = flow.spend(direction, len as u64, Instant::now().into_std());
        if !pause.is_zero() {
            sleep(pause).await;
        }
    }
}

/// The time of the last traffic in either direction.
struct Moved {
    start: Instant,
    last_ms: AtomicU64,
}

impl Moved {
    fn new() -> Self {
        Self { start: Instant::now(), last_ms: AtomicU64::new(0) }
    }

    fn now(&self) {
        self.last_ms.store(self.start.elapsed().as_millis() as u64, Ordering::Relaxed);
    }

    /// Completes after `idle` without traffic. Never completes if `idle` is zero.
    async fn nothing_for(&self, idle: Duration) {
        if idle.is_zero() {
            std::future::pending::<()>().await;
        }
        loop {
            let until = self.start + Duration::from_millis(self.last_ms.load(Ordering::Relaxed)) + idle;
            if Instant::now() >= until {
                return;
            }
            sleep_until(until).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex, split};
    use tokio::net::TcpListener;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn flow(own: u64, target: u64, idle: Duration) -> Flow {
        let now = Instant::now().into_std();
        Flow { own: SharedRate::new(own, now), target: Arc::new(SharedRate::new(target, now)), idle, ..Flow::default() }
    }

    /// Both ends of a connection.
    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let address = listener.local_addr().expect("bound");
        let (out, incoming) = tokio::join!(TcpStream::connect(address), listener.accept());
        (out.expect("connected"), incoming.expect("accepted").0)
    }

    #[tokio::test]
    async fn each_side_may_end_first_and_is_still_told_the_rest() {
        for target_ends_first in [false, true] {
            let (mut target, for_target) = pair().await;
            let (mut initiator, for_initiator) = pair().await;
            let flow = flow(0, 0, HOUR);
            let talk = async {
                let (first, second) =
                    if target_ends_first { (&mut target, &mut initiator) } else { (&mut initiator, &mut target) };
                let question = vec![7; 1_000_000];
                let mut heard = Vec::new();
                let ask = async {
                    first.write_all(&question).await.expect("written");
                    first.shutdown().await.expect("ended");
                };
                let (_, read) = tokio::join!(ask, second.read_to_end(&mut heard));
                read.expect("read to the end");
                assert!(heard == question);
                second.write_all(b"answer").await.expect("written");
                second.shutdown().await.expect("ended");
                let mut answer = String::new();
                first.read_to_string(&mut answer).await.expect("read to the end");
                assert_eq!(answer, "answer");
            };
            let (outcome, ()) = tokio::join!(splice(Leg::Socket(for_target), Leg::Socket(for_initiator), &flow), talk);
            assert_eq!(outcome, SpliceEnd::Finished);
            let [to_target, to_caller] = flow.written.map(|count| count.get());
            assert_eq!(to_target + to_caller, 1_000_006);
        }
    }

    /// Splices two in-memory connections, so that the test can advance the clock.
    fn in_memory(flow: &Flow) -> (DuplexStream, DuplexStream, impl Future<Output = SpliceEnd>) {
        let [(target, for_target), (initiator, for_initiator)] = [duplex(BUFFER_LEN), duplex(BUFFER_LEN)];
        (target, initiator, join(split(for_target), split(for_initiator), flow))
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_holds_for_a_stream_and_for_all_of_a_target() {
        const RATE: u64 = 1_000_000;
        for (own, target, streams) in [(RATE, 0, 1), (0, RATE, 1), (RATE, RATE, 2)] {
            let shared = flow(own, target, HOUR);
            let started = Instant::now();
            let one = async || {
                let flow = Flow { target: Arc::clone(&shared.target), ..flow(own, 0, HOUR) };
                let (mut target, mut initiator, joined) = in_memory(&flow);
                let send = async {
                    initiator.write_all(&vec![1; 5 * RATE as usize / streams]).await.expect("written");
                    initiator.shutdown().await.expect("ended");
                };
                let receive = async {
                    let mut received = Vec::new();
                    target.read_to_end(&mut received).await.expect("read");
                    target.shutdown().await.expect("ended");
                    received.len()
                };
                tokio::join!(joined, send, receive).2
            };
            let received = if streams == 2 { tokio::join!(one(), one()).0 * 2 } else { one().await };
            let per_second = received as f64 / started.elapsed().as_secs_f64();
            assert!((per_second / RATE as f64 - 1.0).abs() < 0.1, "{per_second} bytes per second");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_ends_when_nothing_moves_and_not_before() {
        let flow = flow(0, 0, HOUR);
        let (mut target, mut initiator, joined) = in_memory(&flow);
        let started = Instant::now();
        let talk = async {
            for _ in 0..3 {
                sleep(HOUR * 3 / 4).await;
                initiator.write_all(b"x").await.expect("written");
                target.read_u8().await.expect("read");
            }
        };
        let (outcome, ()) = tokio::join!(joined, talk);
        assert_eq!((outcome, started.elapsed().as_secs() / 60), (SpliceEnd::Idle, 3 * 45 + 60));
        assert_eq!(target.read(&mut [0]).await.expect("closed"), 0);
    }

    #[tokio::test]
    async fn a_connection_that_breaks_ends_the_other_one() {
        let (target, for_target) = pair().await;
        let (mut initiator, for_initiator) = pair().await;
        // A zero linger time makes the close a reset.
        socket2::SockRef::from(&target).set_linger(Some(Duration::ZERO)).expect("set");
        drop(target);
        let flow = flow(0, 0, HOUR);
        let outcome = splice(Leg::Socket(for_target), Leg::Socket(for_initiator), &flow).await;
        assert_eq!(outcome, SpliceEnd::Io);
        assert_eq!(initiator.read(&mut [0]).await.expect("closed"), 0);
    }
}
