//! Tests of two sessions that are connected by pipes, with a paused clock.

#![allow(clippy::unwrap_used, reason = "tests")]

mod moving;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use causeway_proto::turbo::carrier::peek;
use causeway_proto::turbo::kcp::opens_session;
use causeway_proto::turbo::smux::Version;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use super::*;

const PIPE_LEN: usize = 64 * 1024;

/// Both ends of a session, and their tasks.
struct Pair {
    client: Session,
    server: Session,
    tasks: TaskTracker,
    /// How often the client's driver was woken.
    polls: Arc<AtomicUsize>,
}

struct Counted(Driver, Arc<AtomicUsize>);

impl Future for Counted {
    type Output = SessionEnd;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<SessionEnd> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll(cx)
    }
}

fn config() -> SessionConfig {
    let mut config = SessionConfig::default();
    config.smux.half_close = true;
    config
}

impl Pair {
    /// Creates a session with one stream and one carrier. The carrier ends with the returned task, and the server
    /// echoes the stream.
    async fn new(config: SessionConfig) -> (Self, Stream, JoinHandle<()>) {
        let (client, driver) = Session::client(config.clone());
        let (tasks, polls) = (TaskTracker::new(), Arc::<AtomicUsize>::default());
        tasks.spawn(Counted(driver, Arc::clone(&polls)));
        let ((near, a), (b, mut far)) = (duplex(PIPE_LEN), duplex(PIPE_LEN));
        let first = tasks.spawn(forward(a, b));
        tasks.spawn(client.carriers().carry(near, BytesMut::new(), BytesMut::new()));
        let mut stream = client.open().unwrap();
        stream.write_all(b"!").await.unwrap();

        let mut received = BytesMut::new();
        let conversation = loop {
            if let Some(packet) = peek(&received).unwrap() {
                break opens_session(packet).expect("the first packet opens the session");
            }
            assert!(far.read_buf(&mut received).await.unwrap() > 0);
        };
        let (server, driver) = Session::server(conversation, config);
        tasks.spawn(driver);
        tasks.spawn(server.carriers().carry(far, received, BytesMut::new()));
        let (echo, echoes) = (server.clone(), tasks.clone());
        tasks.spawn(async move {
            while let Some(stream) = echo.accept().await {
                echoes.spawn(async move {
                    let (mut reading, mut writing) = tokio::io::split(stream);
                    if tokio::io::copy(&mut reading, &mut writing).await.is_ok() {
                        drop(writing.shutdown().await);
                    }
                });
            }
        });
        assert_eq!(stream.read_u8().await.unwrap(), b'!');
        (Self { client, server, tasks, polls }, stream, first)
    }

    /// Adds a carrier that runs through `middle`, which gets one end of each side's pipe.
    fn carry<F: Future<Output = ()> + Send + 'static>(&self, middle: impl FnOnce(DuplexStream, DuplexStream) -> F) -> Carrying {
        let ((near, a), (b, far)) = (duplex(PIPE_LEN), duplex(PIPE_LEN));
        self.tasks.spawn(middle(a, b));
        let carry = |session: &Session, io| self.tasks.spawn(session.carriers().carry(io, BytesMut::new(), BytesMut::new()));
        [carry(&self.client, near), carry(&self.server, far)]
    }
}

type Carrying = [JoinHandle<Carried>; 2];

/// Forwards `len` bytes from the client, and all replies until then.
async fn cut_after(len: u64, client: DuplexStream, server: DuplexStream) {
    let ((from_client, mut to_client), (mut from_server, mut to_server)) = (tokio::io::split(client), tokio::io::split(server));
    let mut from_client = from_client.take(len);
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
        _ = tokio::io::copy(&mut from_server, &mut to_client) => {}
    }
}

async fn forward(mut client: DuplexStream, mut server: DuplexStream) {
    drop(tokio::io::copy_bidirectional(&mut client, &mut server).await);
}

fn bytes(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at * 7 + at / 251) as u8).collect()
}

#[tokio::test(start_paused = true)]
async fn an_idle_session_announces_a_new_stream_before_its_first_write() {
    let (pair, _first, _carrier) = Pair::new(config()).await;
    sleep(Duration::from_secs(3)).await;
    let _second = pair.client.open().unwrap();
    sleep(Duration::from_millis(100)).await;
    assert_eq!(pair.server.0.0.lock().smux.streams().count(), 2);
}

/// Covers both versions of smux.
#[tokio::test(start_paused = true)]
async fn an_echo_is_whole_however_its_carriers_are_cut() {
    for version in [Version::V1, Version::V2] {
        let mut config = config();
        config.smux.version = version;
        let (pair, stream, first) = Pair::new(config).await;
        first.abort();
        let data = bytes(2_000_000);
        let expected = data.clone();
        let (mut reading, mut writing) = tokio::io::split(stream);
        pair.tasks.spawn(async move {
            writing.write_all(&data).await.unwrap();
            writing.shutdown().await.unwrap();
        });
        let mut carriers = 0;
        let carry = async {
            loop {
                carriers += 1;
                let [near, _] = pair.carry(|client, server| cut_after(50_001 + carriers, client, server));
                near.await.unwrap();
            }
        };
        let mut echo = Vec::new();
        tokio::select! {
            read = reading.read_to_end(&mut echo) => read.unwrap(),
            () = carry => unreachable!("it goes on for ever"),
        };
        assert!(echo == expected, "{version:?}: {} bytes", echo.len());
        assert!(carriers > 10, "{carriers} carriers");
    }
}

/// The old carrier neither closes nor delivers data.
#[tokio::test(start_paused = true)]
async fn a_new_carrier_gets_what_is_sent_while_the_old_one_stands_still() {
    let (pair, mut stream, first) = Pair::new(config()).await;
    let _stalled = pair.carry(|client, server| async move {
        let _both = (client, server);
        std::future::pending().await
    });
    // Nothing arrives on the new carrier, so the first one stays in use.
    stream.write_all(b"a").await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'a');
    first.abort();
    let _good = pair.carry(forward);
    let started = Instant::now();
    stream.write_all(b"b").await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'b');
    assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
}

/// Data written during an outage arrives as soon as there is a carrier again.
#[tokio::test(start_paused = true)]
async fn an_outage_costs_nothing_but_its_time() {
    let (pair, mut stream, first) = Pair::new(config()).await;
    first.abort();
    let [cut, _] = pair.carry(|client, server| cut_after(1, client, server));
    stream.write_all(b"lost").await.unwrap();
    cut.await.unwrap();
    sleep(Duration::from_secs(20)).await;
    let _again = pair.carry(forward);
    let started = Instant::now();
    let mut echo = [0; 4];
    stream.read_exact(&mut echo).await.unwrap();
    assert_eq!(&echo, b"lost");
    assert!(started.elapsed() < Duration::from_millis(300), "{:?}", started.elapsed());
}

/// Each outage has a different stream, as users come and go.
#[tokio::test(start_paused = true)]
async fn one_outage_may_follow_another() {
    let (pair, _held, first) = Pair::new(config()).await;
    first.abort();
    for _ in 0..5 {
        sleep(Duration::from_secs(100)).await;
        let ((near, a), (b, far)) = (duplex(PIPE_LEN), duplex(PIPE_LEN));
        let connection = pair.tasks.spawn(forward(a, b));
        pair.tasks.spawn(pair.server.carriers().carry(far, BytesMut::new(), BytesMut::new()));
        pair.tasks.spawn(pair.client.carriers().carry(near, BytesMut::new(), BytesMut::new()));
        let mut stream = pair.client.open().unwrap();
        stream.write_all(b"x").await.unwrap();
        assert_eq!(timeout(Duration::from_secs(1), stream.read_u8()).await.unwrap().unwrap(), b'x');
        drop(stream);
        connection.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_session_sleeps() {
    let (pair, mut stream, _first) = Pair::new(config()).await;
    sleep(Duration::from_secs(60)).await;
    let before = pair.polls.load(Ordering::Relaxed);
    sleep(Duration::from_secs(600)).await;
    let polls = pair.polls.load(Ordering::Relaxed) - before;
    assert!((60..600).contains(&polls), "60 signs of life of each side took {polls} wakes");
    stream.write_all(b"x").await.unwrap();
    assert_eq!(stream.read_u8().await.unwrap(), b'x');
}

#[tokio::test(start_paused = true)]
async fn a_session_that_the_server_has_lost_ends_after_15_s_on_working_carriers() {
    let (pair, mut stream, first) = Pair::new(config()).await;
    pair.server.carriers().abort(SessionEnd::Closed);
    first.await.unwrap();
    // Time without a carrier does not count.
    sleep(Duration::from_secs(100)).await;
    let started = Instant::now();
    stream.write_all(b"?").await.unwrap();
    let carriers = pair.client.carriers();
    let dial = async {
        loop {
            // Reads everything and never responds, like a node that does not know the session.
            let (near, mut far) = duplex(PIPE_LEN);
            let swallow = async { tokio::io::copy(&mut far, &mut tokio::io::sink()).await };
            let (_, _) = tokio::join!(carriers.carry(near, BytesMut::new(), BytesMut::new()), swallow);
        }
    };
    tokio::select! {
        () = carriers.ended() => {}
        () = dial => {}
    }
    assert!(matches!(carriers.end(), Some(SessionEnd::Forgotten(_))), "{:?}", carriers.end());
    assert!((15..17).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
    let error = stream.read_u8().await.unwrap_err().to_string();
    assert!(error.contains("lost the session"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn what_was_written_arrives_after_everything_was_dropped() {
    let (client, driver) = Session::client(config());
    let tasks = TaskTracker::new();
    let over = tasks.spawn(driver);
    let (near, mut far) = duplex(PIPE_LEN);
    tasks.spawn(client.carriers().carry(near, BytesMut::new(), BytesMut::from(&b"hello"[..])));
    let mut stream = client.open().unwrap();
    stream.write_all(&bytes(100_000)).await.unwrap();
    drop((stream, client));

    let mut hello = [0; 5];
    far.read_exact(&mut hello).await.unwrap();
    assert_eq!(&hello, b"hello");
    let mut received = BytesMut::new();
    while peek(&received).unwrap().is_none() {
        far.read_buf(&mut received).await.unwrap();
    }
    let (server, driver) = Session::server(opens_session(peek(&received).unwrap().unwrap()).unwrap(), config());
    tasks.spawn(driver);
    tasks.spawn(server.carriers().carry(far, received, BytesMut::new()));
    let mut all = Vec::new();
    server.accept().await.unwrap().read_to_end(&mut all).await.unwrap();
    assert!(all == bytes(100_000), "{} bytes", all.len());
    assert_eq!(timeout(Duration::from_secs(1), over).await.unwrap().unwrap(), SessionEnd::Closed);
}

#[tokio::test(start_paused = true)]
async fn who_holds_too_much_of_what_is_shared_ends() {
    let memory = Memory::new(100_000);
    let (pair, mut stream, _first) = Pair::new(SessionConfig { memory: Some(memory.clone()), ..config() }).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(memory.held(), 0);
    // An echo that nobody reads fills both sides.
    let error = loop {
        if let Err(error) = stream.write_all(&[0; 10_000]).await {
            break error.to_string();
        }
    };
    assert!(error.contains("closed") || error.contains("memory"), "{error}");
    let ends = [pair.client.carriers().end(), pair.server.carriers().end()];
    assert!(ends.contains(&Some(SessionEnd::Memory)), "{ends:?}");
}
