//! The clients of a login storm, in a separate process. Each logs in at its home node and waits for that connection to close. It
//! then reconnects at once and keeps retrying, as upstream clients do (`stock-clients.md` section 3).

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use bytes::BytesMut;
use causeway_client::Trust;
use causeway_proto::derp::handshake::Step;
use causeway_proto::derp::handshake::client::ClientHandshake;
use causeway_proto::derp::info::ClientInfo;
use causeway_proto::derp::upgrade::{ResponseHead, UpgradeRequest};
use causeway_proto::key::NodePrivate;
use futures::poll;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::process::allow_many_files;

/// An upstream client's time limits for a whole login, and for the TCP connection to one node.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const DIAL_TIMEOUT: Duration = Duration::from_millis(1500);
/// The backoff after `n` consecutive failures is `n²` times the first value, up to the maximum, with 50 % jitter.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The most concurrent logins before the measurement starts.
const CALM_LOGINS: usize = 64;
/// The most clients that dial and send their hello concurrently. Real clients have separate machines, where no reply has to wait
/// for another client's hello.
const HELLOS: usize = 32;

/// The parameters of the client process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Crowd {
    pub(crate) clients: usize,
    /// This many clients share one address, as in an office. Each of the others has its own.
    pub(crate) office: usize,
    pub(crate) home: SocketAddr,
    /// The nodes at which the clients log in once their home is gone, assigned round-robin.
    pub(crate) refuges: Vec<SocketAddr>,
}

/// The results of a storm.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// When the first connection closed, in seconds since the Unix epoch.
    pub(crate) lost_at: f64,
    /// Seconds from then until each client was logged in again: those with an address of their own, and those of the office.
    pub(crate) alone: Vec<f64>,
    pub(crate) office: Vec<f64>,
    /// The failed attempts, by cause.
    pub(crate) failed: BTreeMap<String, usize>,
}

impl Recovery {
    fn lost(&mut self) {
        if self.lost_at == 0.0 {
            self.lost_at = now();
        }
    }

    fn back(&mut self, is_office: bool) {
        let took = now() - self.lost_at;
        if is_office { self.office.push(took) } else { self.alone.push(took) }
    }
}

pub(crate) fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// `crowd JSON`: prints a line when all are logged in, and the [`Recovery`] when all are back. Exits when its standard input
/// closes.
pub(crate) async fn run(arguments: &[String]) -> anyhow::Result<()> {
    let [crowd] = arguments else { bail!("crowd JSON") };
    let crowd: Crowd = serde_json::from_str(crowd)?;
    allow_many_files()?;
    let tls = Trust::insecure_for_tests()?.client_config();
    let (calm, hellos) = (Arc::new(Semaphore::new(CALM_LOGINS)), Arc::new(Semaphore::new(HELLOS)));
    let recovery = Arc::new(Mutex::new(Recovery::default()));
    let (progress, mut steps) = mpsc::channel(crowd.clients);
    let mut clients = JoinSet::new();
    for number in 0..crowd.clients {
        let client = Client {
            source: (number >= crowd.office).then(|| Ipv4Addr::from_bits(0x7f01_0000 + number as u32)),
            tls: Arc::clone(&tls),
            hellos: Arc::clone(&hellos),
            key: NodePrivate::generate(),
            recovery: Arc::clone(&recovery),
        };
        let refuge = crowd.refuges[number % crowd.refuges.len()];
        clients.spawn(client.live(crowd.home, refuge, Arc::clone(&calm), progress.clone()));
    }
    for _ in 0..crowd.clients {
        steps.recv().await.context("the clients")?;
    }
    println!("in");
    for _ in 0..crowd.clients {
        steps.recv().await.context("the clients")?;
    }
    println!("{}", serde_json::to_string(&*recovery.lock())?);
    // The parent process holds the other end.
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    Ok(())
}

struct Client {
    /// The source address, or `None` for the office's.
    source: Option<Ipv4Addr>,
    tls: Arc<ClientConfig>,
    hellos: Arc<Semaphore>,
    key: NodePrivate,
    recovery: Arc<Mutex<Recovery>>,
}

impl Client {
    async fn live(self, home: SocketAddr, refuge: SocketAddr, calm: Arc<Semaphore>, progress: mpsc::Sender<()>) {
        let turn = calm.acquire_owned().await;
        let connection = self.come(home, false).await;
        drop(turn);
        progress.send(()).await.ok();
        drain(connection).await;
        self.recovery.lock().lost();
        let connection = self.come(refuge, true).await;
        self.recovery.lock().back(self.source.is_none());
        progress.send(()).await.ok();
        drain(connection).await;
    }

    /// Retries until the client has logged in.
    async fn come(&self, to: SocketAddr, is_counted: bool) -> TlsStream<TcpStream> {
        let mut failures = 0;
        loop {
            let hello = self.hellos.acquire().await;
            let outcome = timeout(LOGIN_TIMEOUT, self.log_in(to, hello)).await;
            let why = match outcome {
                Ok(Ok(connection)) => return connection,
                Ok(Err(error)) => match error.downcast_ref::<std::io::Error>() {
                    Some(error) => format!("{:?}", error.kind()),
                    None => error.to_string(),
                },
                Err(_) => "no answer in 10 s".to_owned(),
            };
            if is_counted {
                *self.recovery.lock().failed.entry(why).or_default() += 1;
            }
            failures += 1;
            sleep((PAUSE_FIRST * failures * failures).min(PAUSE_MAX).mul_f64(rand::random_range(0.5..1.5))).await;
        }
    }

    async fn log_in(&self, to: SocketAddr, hello: impl Sized) -> anyhow::Result<TlsStream<TcpStream>> {
        let socket = TcpSocket::new_v4()?;
        if let Some(source) = self.source {
            socket.set_reuseaddr(true)?;
            socket.bind((source, 0).into())?;
        }
        let socket = timeout(DIAL_TIMEOUT, socket.connect(to)).await.context("no TCP connection in 1.5 s")??;
        socket.set_nodelay(true)?;
        let name = ServerName::from(to.ip());
        let mut secured = TlsConnector::from(Arc::clone(&self.tls)).connect(name, socket);
        let begun = poll!(&mut secured);
        drop(hello);
        let mut stream = match begun {
            Poll::Ready(done) => done?,
            Poll::Pending => secured.await?,
        };
        stream.write_all(&UpgradeRequest { host: "storm", fast_start: false, ideal_node: None }.to_bytes()?).await?;
        let mut buffer = BytesMut::new();
        while ResponseHead::take(&mut buffer)?.is_none() {
            read(&mut stream, &mut buffer).await?;
        }
        let mut handshake = ClientHandshake::new(self.key.clone(), ClientInfo::current());
        let (login, mut waiting) = loop {
            match handshake.read_greeting(&mut buffer)? {
                Step::Done(done) => break done,
                Step::More(again) => handshake = again,
            }
            read(&mut stream, &mut buffer).await?;
        };
        stream.write_all(&login).await?;
        loop {
            match waiting.read_server_info(&mut buffer)? {
                Step::Done(_) => return Ok(stream),
                Step::More(again) => waiting = again,
            }
            read(&mut stream, &mut buffer).await?;
        }
    }
}

async fn read(stream: &mut TlsStream<TcpStream>, buffer: &mut BytesMut) -> anyhow::Result<()> {
    match stream.read_buf(buffer).await? {
        0 => bail!("closed"),
        _ => Ok(()),
    }
}

/// Reads until the connection closes, and then drops it, because the next connection needs its descriptor.
async fn drain(mut connection: TlsStream<TcpStream>) {
    let mut buffer = [0; 256];
    while connection.read(&mut buffer).await.is_ok_and(|len| len > 0) {}
}
