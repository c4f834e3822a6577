//! Tests the relay over real sockets, with Causeway's peers and emulated upstream ones. The sources are 127.0.0.1,
//! 127.0.0.2 and so on.

mod callers;
mod elsewhere;
mod targets;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{Address, Admitted, CertDigest, Dialect, Identity, Place, SERVER_NAME, Stack, TlsProfile};
use causeway_proto::key::MeshKey;
use causeway_proto::tx3::control::ALL_CLEAR;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::access::{AccessSettings, Allow, Port};
use super::config::Tx3Section;
use super::metrics::Refused;
use super::relay::{Relay, RelayParts};
use super::served::Served;
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::config::Limits;
use crate::dataplane::limits::connections::{ConnectionGate, ConnectionLimits};
use crate::server::listener::acceptor::Acceptor;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::tcp::Listener;
use crate::server::protocol::claims::Fleet;

/// On a busy machine anything may take this long.
const DEADLINE: Duration = Duration::from_secs(60);

/// A relay that serves until it is dropped.
struct Open {
    relay: Arc<Relay>,
    digest: CertDigest,
    listens: SocketAddr,
    /// Connections to this address count as connections to the DERP port.
    derp_port: SocketAddr,
    tasks: Tasks,
}

impl Open {
    fn new(options: Tx3Section) -> Self {
        Self::of(options, Dialect::A, |_| {})
    }

    fn of(options: Tx3Section, dialect: Dialect, change: impl FnOnce(&mut ConnectionLimits)) -> Self {
        let tasks = Tasks::default();
        let fleet = Fleet::alone(&tasks);
        Self::on(fleet, tasks, options, dialect, change)
    }

    fn on(fleet: Fleet, tasks: Tasks, options: Tx3Section, dialect: Dialect, change: impl FnOnce(&mut ConnectionLimits)) -> Self {
        let identity = Identity::generate().expect("made");
        let digest = identity.digest();
        let mut connections = ConnectionLimits { total: options.connections, ..ConnectionLimits::of(&Limits::default(), 2) };
        change(&mut connections);
        let live = options.live(Allow::AsAdmission);
        let acceptor =
            Acceptor::new("tx3", ConnectionGate::new(connections), [&Handle::current(); 2], &tasks, &IngressMetrics::default());
        let ephemeral = Served::new(&self::identity()).expect("a certificate");
        let access = AccessSettings { on_derp_port: options.on_derp_port, is_admission_open: true, ..AccessSettings::default() };
        let parts = RelayParts { dialect, acceptor, live, access, ephemeral, fleet, networks: Arc::default() };
        let relay = Relay::new(parts);
        relay.serve_as(vec![Served::new(&identity).expect("a certificate")]);
        let [listens, derp_port] = [Port::Listener, Port::Derp].map(|port| {
            let listener = Listener::bind("tx3.listen", (Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
            let (address, taker) = (listener.local_addr(), Arc::clone(&relay));
            let accepts = IngressMetrics::default().accept("tx3");
            let take = move |socket, remote| taker.take(port, socket, remote);
            tasks.spawn_on(&Handle::current(), listener.run(tasks.cancel.clone(), accepts, take));
            address
        });
        tasks.spawn_on(&Handle::current(), Arc::clone(&relay).expire_waiting());
        Self { relay, digest, listens, derp_port, tasks }
    }

    /// The address at which Causeway's peers register.
    fn address(&self) -> Address {
        Address::new(Some(self.digest), Place::new(Stack::Relay, "127.0.0.1", self.listens.port()).expect("a place"))
    }

    /// A connection from 127.0.0.`source` that begins with these bytes.
    async fn dial(&self, source: u8, first: &[u8]) -> TcpStream {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind((Ipv4Addr::new(127, 0, 0, source), 0).into()).expect("a source");
        let mut stream = socket.connect(self.listens).await.expect("connected");
        stream.write_all(first).await.expect("written");
        stream
    }

    /// A connection to the DERP port that begins with these bytes.
    async fn dial_derp_port(&self, first: &[u8]) -> TcpStream {
        let mut stream = TcpStream::connect(self.derp_port).await.expect("connected");
        stream.write_all(first).await.expect("written");
        stream
    }

    /// Opens a control stream as an upstream target does, up to the end of the TLS handshake.
    async fn control(&self, source: u8, identity: &Identity) -> std::io::Result<TlsStream<TcpStream>> {
        self.control_of(source, identity, &[]).await
    }

    async fn control_of(&self, source: u8, identity: &Identity, alpn: &[&[u8]]) -> std::io::Result<TlsStream<TcpStream>> {
        let config = TlsProfile::new(identity.clone()).client(self.digest, alpn).expect("settings");
        let socket = self.dial(source, self.digest.as_bytes()).await;
        TlsConnector::from(config).connect(ServerName::try_from(SERVER_NAME).expect("a name"), socket).await
    }

    /// Registers an upstream target.
    async fn target(&self, source: u8, identity: &Identity) -> TlsStream<TcpStream> {
        let mut control = self.control(source, identity).await.expect("TLS");
        assert_eq!(control.read_u8().await.expect("the all-clear"), ALL_CLEAR);
        control
    }

    /// Waits until `times` connections have been refused for this reason.
    async fn refused(&self, why: Refused, times: u64) {
        until(|| self.relay.metrics().refusals(why) == times).await;
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.tasks.cancel.cancel();
    }
}

/// Waits until the condition holds, while other tasks run.
async fn until(is_so: impl Fn() -> bool) {
    let looking = async {
        while !is_so() {
            tokio::task::yield_now().await;
        }
    };
    timeout(DEADLINE, looking).await.expect("it becomes so in time");
}

/// The other end closes without having sent anything.
async fn closed_in_silence(stream: &mut (impl AsyncReadExt + Unpin)) {
    match stream.read(&mut [0]).await {
        Ok(0) | Err(_) => {}
        Ok(_) => panic!("something was sent"),
    }
}

fn identity() -> Identity {
    Identity::generate().expect("made")
}
