//! Tests the Turbo Tunnel listener without TLS, over pipes and with a paused clock. The clients are those of
//! `causeway_client`.

mod elsewhere;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use causeway_client::turbo::{Session, SessionConfig, Stream};
use causeway_proto::turbo::carrier::{SessionId, encode};
use causeway_proto::turbo::dialect::{Answer, ClientId, ClientKey, service_request};
use causeway_proto::turbo::kcp::Kcp;
use causeway_proto::turbo::mesh::{Hello, SessionName};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy_bidirectional, duplex};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::arrival::{Arrival, carry};
use super::config::{Dialect, Live, TurboSection};
use super::metrics::Refused;
use super::sessions::{Sessions, SessionsParts};
use crate::base::lifecycle::tasks::Tasks;
use crate::dataplane::limits::bucket::Rate;
use crate::dataplane::limits::config::Limits;
use crate::dataplane::limits::connections::{ConnectionGate, ConnectionLimits, Refusal};
use crate::server::http::testing::site;
use crate::server::listener::acceptor::Acceptor;
use crate::server::listener::gate::Gate;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::tcp::Listener;
use crate::server::protocol::claims::Fleet;
use crate::server::protocol::contract::DrainPlan;

const PIPE_LEN: usize = 64 * 1024;

/// On a busy machine anything may take this long.
const DEADLINE: Duration = Duration::from_secs(60);

/// A listener that serves until it is dropped.
struct Open {
    sessions: Arc<Sessions>,
    gate: Arc<ConnectionGate>,
    accepting: Arc<Gate>,
    tasks: Tasks,
}

fn live(options: &TurboSection, services: &[(&str, &str)]) -> Live {
    let services = services.iter().map(|(name, place)| ((*name).to_owned(), (*place).to_owned())).collect();
    options.live(services, None)
}

fn connections() -> ConnectionLimits {
    ConnectionLimits::of(&Limits::default(), 2)
}

impl Open {
    fn new(options: TurboSection) -> Self {
        let live = live(&options, &[]);
        Self::of(options, live)
    }

    fn of(options: TurboSection, live: Live) -> Self {
        let tasks = Tasks::default();
        let fleet = Fleet::alone(&tasks);
        Self::on(fleet, tasks, &options, live)
    }

    fn on(fleet: Fleet, tasks: Tasks, options: &TurboSection, live: Live) -> Self {
        let accepting = Arc::<Gate>::default();
        let sessions = Sessions::new(SessionsParts {
            dialect: options.dialect,
            live,
            buffer_bytes_total: options.buffer_bytes_total,
            derp: None,
            accepting: Arc::clone(&accepting),
            packet: Handle::current(),
            tasks: tasks.clone(),
            fleet,
            networks: Arc::default(),
        });
        tasks.spawn_on(&Handle::current(), Arc::clone(&sessions).follow());
        Self { sessions, gate: ConnectionGate::new(connections()), accepting, tasks }
    }

    /// Opens a connection of that client, positioned after its hello.
    fn connect(&self, session: SessionId, client: Option<ClientId>) -> (DuplexStream, JoinHandle<Result<(), Refused>>) {
        let (near, far) = duplex(PIPE_LEN);
        let remote = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let permit = self.gate.admit(remote.ip(), Instant::now().into_std()).expect("room");
        let sessions = Arc::clone(&self.sessions);
        let hello = Hello { session: SessionName::new(&session, client.as_ref()), client, remote };
        let carried = async move { carry(&sessions, Box::new(far), BytesMut::new(), hello, permit).await };
        (near, self.tasks.spawn_on(&Handle::current(), carried))
    }

    /// A client session without a carrier.
    fn client(&self) -> Session {
        let mut config = SessionConfig::default();
        config.smux.half_close = true;
        let (session, driver) = Session::client(config);
        self.tasks.spawn_on(&Handle::current(), driver);
        session
    }

    /// A client's session on a connection.
    fn session(&self, id: SessionId, client: Option<ClientId>) -> (Session, JoinHandle<Result<(), Refused>>) {
        let session = self.client();
        let (near, carried) = self.connect(id, client);
        self.carry(&session, near);
        (session, carried)
    }

    /// Carries a session until the task is aborted.
    fn carry(&self, session: &Session, mut near: DuplexStream) -> JoinHandle<()> {
        let (io, mut far) = duplex(PIPE_LEN);
        self.tasks.spawn_on(&Handle::current(), session.carriers().carry(io, BytesMut::new(), BytesMut::new()));
        self.tasks.spawn_on(&Handle::current(), async move { drop(copy_bidirectional(&mut far, &mut near).await) })
    }

    fn stock_door(&self, change: impl FnOnce(&mut ConnectionLimits)) -> SocketAddr {
        let mut limits = connections();
        change(&mut limits);
        let (site, _maps) = site(Default::default());
        let arrival = Arc::new(Arrival {
            tls: None,
            site: Arc::new(site),
            acceptor: Arc::new(Acceptor::new(
                "turbotunnel",
                ConnectionGate::new(limits),
                [&Handle::current(); 2],
                &self.tasks,
                &IngressMetrics::default(),
            )),
            sessions: Arc::clone(&self.sessions),
        });
        let listener = Listener::bind("turbo.listen", (Ipv4Addr::LOCALHOST, 0).into()).expect("a free port");
        let listens = listener.local_addr();
        let take = move |socket, remote| arrival.take(socket, remote);
        self.tasks.spawn_on(
            &Handle::current(),
            listener.run(self.tasks.cancel.clone(), IngressMetrics::default().accept("turbotunnel"), take),
        );
        listens
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.tasks.cancel.cancel();
    }
}

async fn until(is_so: impl Fn() -> bool) {
    let looking = async {
        while !is_so() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(DEADLINE, looking).await.expect("it becomes so in time");
}

/// Checks that the session works, by requesting an unknown service and getting the refusal.
async fn works(session: &Session) {
    assert_eq!(ask(session, "nothing").await, Some(Answer::Unknown));
}

async fn ask(session: &Session, service: &str) -> Option<Answer> {
    let mut stream = session.open().expect("room");
    stream.write_all(&service_request(service).expect("a name")).await.expect("taken");
    Answer::from_byte(within(stream.read_u8()).await.ok()?)
}

async fn within<T>(what: impl Future<Output = T>) -> T {
    timeout(DEADLINE, what).await.expect("in time")
}

fn client() -> Option<ClientId> {
    Some(ClientKey::generate().id())
}

#[tokio::test(start_paused = true)]
async fn a_session_is_its_clients_alone() {
    let door = Open::new(TurboSection::default());
    let (id, owner) = (SessionId::generate(), client());
    let (session, _carried) = door.session(id, owner);
    works(&session).await;
    for stranger in [client(), None] {
        let (mut near, carried) = door.connect(id, stranger);
        near.write_all(&packet_from_the_middle()).await.expect("taken");
        assert_eq!(near.read(&mut [0]).await.expect("closed"), 0);
        assert_eq!(within(carried).await.expect("joined"), Err(Refused::UnknownSession));
        let (other, _carried) = door.session(id, stranger);
        works(&other).await;
        assert_eq!(door.sessions.count(), 2, "the stranger has a session of his own");
        drop(other);
        until(|| door.sessions.count() == 1).await;
    }
    works(&session).await;
}

/// A packet from the middle of another conversation changes nothing, but its first packet opens a new session.
#[tokio::test(start_paused = true)]
async fn a_client_may_begin_anew_under_its_old_name() {
    let door = Open::new(TurboSection::default());
    let (id, owner) = (SessionId::generate(), client());
    let (old, _carried) = door.session(id, owner);
    works(&old).await;

    let (mut near, _carried) = door.connect(id, owner);
    near.write_all(&packet_from_the_middle()).await.expect("taken");
    works(&old).await;
    assert_eq!(door.sessions.metrics().ends("replaced"), 0);

    let (new, _carried) = door.session(id, owner);
    works(&new).await;
    until(|| door.sessions.metrics().ends("replaced") == 1).await;
    assert_eq!(door.sessions.count(), 1);
}

/// The first two packets of some conversation.
fn packets() -> [BytesMut; 2] {
    let now = Instant::now().into_std();
    let mut kcp = Kcp::new(7, Default::default(), now);
    // Data of a long frame.
    assert_eq!(kcp.send(&[2, 2, 0xff, 0xff, 3, 0, 0, 0]) + kcp.send(&[0; 2000]), 2008);
    [(); 2].map(|()| {
        let mut packet = BytesMut::new();
        assert!(encode(&mut packet, |out| kcp.poll_transmit(now, out)));
        packet
    })
}

/// The second packet of some conversation, whose first one got lost.
fn packet_from_the_middle() -> BytesMut {
    let [_, second] = packets();
    second
}

#[tokio::test(start_paused = true)]
async fn a_packet_of_a_session_that_is_not_here_gets_no_answer() {
    let door = Open::new(TurboSection::default());
    let (mut near, carried) = door.connect(SessionId::generate(), client());
    near.write_all(&packet_from_the_middle()).await.expect("taken");
    let began = Instant::now();
    assert_eq!(near.read(&mut [0; 64]).await.expect("closed"), 0);
    assert!(began.elapsed() >= Duration::from_secs(60), "who is closed at once comes back at once: {:?}", began.elapsed());
    assert_eq!((within(carried).await.expect("joined"), door.sessions.count()), (Err(Refused::UnknownSession), 0));
}

/// Data that waits for a client outlives any one of its connections.
#[tokio::test(start_paused = true)]
async fn a_session_outlives_its_connections() {
    let door = Open::new(TurboSection::default());
    let (id, owner, session) = (SessionId::generate(), client(), door.client());
    let _held = session.open().expect("room");
    for _ in 0..5 {
        let (near, carried) = door.connect(id, owner);
        let connection = door.carry(&session, near);
        works(&session).await;
        connection.abort();
        assert_eq!(within(carried).await.expect("joined"), Ok(()));
        sleep(Duration::from_secs(5)).await;
    }
    assert_eq!((door.sessions.count(), door.sessions.metrics().ends("closed")), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn sessions_are_counted_by_client_and_all_together() {
    let door = Open::new(TurboSection { sessions: 3, sessions_per_client: 2, ..TurboSection::default() });
    let (many, few) = (client(), client());
    let held: Vec<_> = (0..2).map(|_| door.session(SessionId::generate(), many)).collect();
    for (session, _) in &held {
        works(session).await;
    }
    let (third, refused) = door.session(SessionId::generate(), many);
    let _stream = third.open().expect("room");
    assert_eq!(within(refused).await.expect("joined"), Err(Refused::SessionsOfClient));
    let (other, _carried) = door.session(SessionId::generate(), few);
    works(&other).await;
    let (fourth, refused) = door.session(SessionId::generate(), few);
    let _stream = fourth.open().expect("room");
    assert_eq!(within(refused).await.expect("joined"), Err(Refused::Sessions));

    // Closing a session frees the client's slot.
    drop(held);
    until(|| door.sessions.count() == 1).await;
    let (again, _carried) = door.session(SessionId::generate(), many);
    works(&again).await;
}

#[tokio::test(start_paused = true)]
async fn a_session_without_a_frame_ends_after_10_s() {
    let door = Open::new(TurboSection::default());
    let (mut near, _carried) = door.connect(SessionId::generate(), client());
    let now = Instant::now().into_std();
    let (mut kcp, mut packet) = (Kcp::new(7, Default::default(), now), BytesMut::new());
    // Half of a frame's header.
    assert_eq!(kcp.send(&[2, 0, 0, 0]), 4);
    assert!(encode(&mut packet, |out| kcp.poll_transmit(now, out)));
    near.write_all(&packet).await.expect("taken");
    until(|| door.sessions.count() == 1).await;
    let began = Instant::now();
    until(|| door.sessions.count() == 0).await;
    assert!((9..=11).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    assert_eq!(door.sessions.metrics().ends("no_answer"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_session_has_so_many_streams() {
    let door = Open::new(TurboSection { streams_per_session: 2, ..TurboSection::default() });
    let (session, _carried) = door.session(SessionId::generate(), client());
    let _held: Vec<Stream> = (0..2).map(|_| session.open().expect("room")).collect();
    assert_eq!(ask(&session, "third").await, None);
}

/// A connection must send its 8-byte ID within 5 s. Each source has a limit on connections, and on new ones per
/// second.
#[tokio::test(start_paused = true)]
async fn connections_of_a_source_are_counted_and_must_say_whose_they_are() {
    let door = Open::new(TurboSection { dialect: Dialect::Stock, ..TurboSection::default() });
    let metrics = door.sessions.metrics();
    let place = door.stock_door(|_| {});
    let mut silent = TcpStream::connect(place).await.expect("connected");
    silent.write_all(&[0; 7]).await.expect("written");
    assert_eq!(within(silent.read(&mut [0])).await.unwrap_or(0), 0);
    until(|| metrics.refusals(Refused::Silent) == 1).await;

    let place = door.stock_door(|limits| limits.per_source = Rate { per_second: 1, burst: 1 });
    let _pair = (TcpStream::connect(place).await.expect("connected"), TcpStream::connect(place).await.expect("connected"));
    until(|| metrics.refusals(Refused::Limit(Refusal::SourceRate)) == 1).await;

    let place = door.stock_door(|limits| limits.authenticated_per_ipv4 = 1);
    let mut held = Vec::new();
    for _ in 0..2 {
        let (session, driver) = Session::client(SessionConfig::default());
        door.tasks.spawn_on(&Handle::current(), driver);
        let socket = TcpStream::connect(place).await.expect("connected");
        let first = BytesMut::from(&SessionId::generate().expose_bytes()[..]);
        door.tasks.spawn_on(&Handle::current(), session.carriers().carry(socket, BytesMut::new(), first));
        let stream = session.open().expect("room");
        held.push((session, stream));
    }
    until(|| metrics.refusals(Refused::Limit(Refusal::SourceAuthenticated)) == 1).await;
}

#[tokio::test]
async fn streams_reach_the_services_that_a_client_may_use() {
    let service = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let place = service.local_addr().expect("bound").to_string();
    let options = TurboSection::default();
    let gone = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port").local_addr().expect("bound").to_string();
    let all = live(&options, &[("echo", &place), ("gone", &gone), ("here", "echo")]);
    let (friend, stranger) = (client(), client());
    let live = Live { clients: Some(Arc::new(friend.into_iter().collect())), ..all };
    let door = Open::of(options, live);
    door.tasks.spawn_on(&Handle::current(), async move {
        while let Ok((mut socket, _)) = service.accept().await {
            let (mut reading, mut writing) = socket.split();
            drop(tokio::io::copy(&mut reading, &mut writing).await);
        }
    });

    let (session, _carried) = door.session(SessionId::generate(), friend);
    assert_eq!(ask(&session, "gone").await, Some(Answer::Unreachable));
    assert_eq!(ask(&session, "derp").await, Some(Answer::Unknown), "this node has no such door");
    for service in ["echo", "here"] {
        let mut stream = session.open().expect("room");
        stream.write_all(format!("\x04{service}hello").as_bytes()).await.expect("taken");
        stream.shutdown().await.expect("taken");
        let mut heard = String::new();
        within(stream.read_to_string(&mut heard)).await.expect("the end");
        assert_eq!(heard, "\0hello", "{service}");
    }

    let (session, _carried) = door.session(SessionId::generate(), stranger);
    assert_eq!(ask(&session, "echo").await, Some(Answer::Unknown));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_ends_lets_streams_end_and_takes_no_new_sessions() {
    let door = Open::new(TurboSection { drain_seconds: 30, ..TurboSection::default() });
    let (id, owner) = (SessionId::generate(), client());
    let (session, _carried) = door.session(id, owner);
    works(&session).await;
    let mut stream = session.open().expect("room");
    stream.write_all(b"\x04").await.expect("taken");

    door.accepting.set_for_clients(false);
    let began = Instant::now();
    let letting_go = async {
        door.sessions.let_go(DrainPlan::default()).await;
        began.elapsed()
    };
    let meanwhile = async {
        let (late, refused) = door.session(SessionId::generate(), owner);
        let _stream = late.open().expect("room");
        assert_eq!(within(refused).await.expect("joined"), Err(Refused::Ending));
        // A carrier of an existing session is still accepted.
        let (near, _carried) = door.connect(id, owner);
        door.carry(&session, near);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(door.sessions.count(), 1);
        stream.read(&mut [0]).await.expect("the end")
    };
    let (took, end) = tokio::join!(letting_go, meanwhile);
    assert_eq!((end, door.sessions.count()), (0, 0));
    assert!((29..=32).contains(&took.as_secs()), "{took:?}");

    // After a drain, the node can accept sessions again.
    door.accepting.set_for_clients(true);
    door.sessions.take_again();
    let (again, _carried) = door.session(SessionId::generate(), owner);
    works(&again).await;
}
