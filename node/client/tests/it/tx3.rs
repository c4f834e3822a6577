//! Tests of tx3 peers, connected directly and through a scripted relay.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use causeway_client::TaskTracker;
use causeway_client::tx3::{
    Address, Admitted, ConnectError, Dialect, Event, Identity, Inbound, LostReason, Peer, Place, RefusalCode, SERVER_NAME, Stack,
    Stream, TlsProfile, WrongPeer,
};
use causeway_proto::tx3::control::{ALL_CLEAR, ALPN, REFUSED};
use causeway_proto::tx3::{ControlDecoder, Notice, Record, Token};
use rustls::HandshakeKind;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

const DEADLINE: Duration = Duration::from_secs(20);

fn peer() -> Peer {
    Peer::new(Identity::generate().unwrap()).unwrap()
}

/// Accepts the next incoming stream.
async fn accepted(inbound: &mut Inbound) -> Result<Stream, ConnectError> {
    match timeout(DEADLINE, inbound.recv()).await.unwrap() {
        Event::Incoming(caller) => caller.accept().await,
        other => panic!("{other:?}"),
    }
}

/// Both sides send and then close, one after the other. The second keeps sending after the first has
/// closed.
async fn talk(mut one: Stream, mut other: Stream) {
    let mut text = String::new();
    one.write_all(b"question").await.unwrap();
    one.shutdown().await.unwrap();
    other.read_to_string(&mut text).await.unwrap();
    other.write_all(b", answer").await.unwrap();
    other.shutdown().await.unwrap();
    one.read_to_string(&mut text).await.unwrap();
    assert_eq!(text, "question, answer");
}

#[tokio::test]
async fn peers_connect_directly_and_know_each_other() {
    let (server, client) = (peer(), peer());
    let mut inbound = server.listen("127.0.0.1:0".parse().unwrap(), "127.0.0.1").await.unwrap();
    let address = inbound.address().clone();
    assert!(address.to_string().starts_with("tx3-st://127.0.0.1:"));
    let (out, incoming) = tokio::join!(client.connect(&address), accepted(&mut inbound));
    let (out, incoming) = (out.unwrap(), incoming.unwrap());
    assert_eq!((out.peer(), incoming.peer()), (server.digest(), client.digest()));
    talk(out, incoming).await;

    // A different peer answers, so no application data is sent.
    let other = peer().digest();
    let wrong = address.with_digest(other);
    let (out, incoming) = tokio::join!(client.connect(&wrong), accepted(&mut inbound));
    match out {
        Err(ConnectError::WrongPeer(wrong)) => assert_eq!((wrong.expected, wrong.found), (other, server.digest())),
        other => panic!("{other:?}"),
    }
    assert!(incoming.is_err());
    let nobody = Address::new(None, address.places()[0].clone());
    assert!(matches!(client.connect(&nobody).await, Err(ConnectError::NoDigest)));
}

#[tokio::test]
async fn who_is_not_admitted_gets_nothing() {
    let (friend, stranger) = (peer(), peer());
    let server = peer().admit([friend.digest()]);
    let mut inbound = server.listen("127.0.0.1:0".parse().unwrap(), "localhost").await.unwrap();
    let address = inbound.address().clone();
    let (out, incoming) = tokio::join!(stranger.connect(&address), accepted(&mut inbound));
    assert!(incoming.is_err());
    // The initiator learns of the refusal on its first read.
    let mut out = out.unwrap();
    let error = out.read_u8().await.unwrap_err().to_string();
    assert!(error.contains("AccessDenied"), "{error}");
    let (out, incoming) = tokio::join!(friend.connect(&address), accepted(&mut inbound));
    talk(out.unwrap(), incoming.unwrap()).await;
}

#[tokio::test]
async fn several_services_share_an_address() {
    let (server, client) = (peer().offer(["ssh", "web"]), peer());
    let mut inbound = server.listen("127.0.0.1:0".parse().unwrap(), "127.0.0.1").await.unwrap();
    let address = inbound.address().clone();
    for service in [None, Some("web"), Some("ssh")] {
        let (out, incoming) = tokio::join!(client.connect_to(&address, service, DEADLINE), accepted(&mut inbound));
        let (out, incoming) = (out.unwrap(), incoming.unwrap());
        assert_eq!((out.service(), incoming.service()), (service, service));
    }
    let (out, incoming) = tokio::join!(client.connect_to(&address, Some("mail"), DEADLINE), accepted(&mut inbound));
    assert!(matches!(out, Err(ConnectError::NoService)) && incoming.is_err(), "{out:?}");
    // A peer that offers no named service.
    let mut plain = peer().listen("127.0.0.1:0".parse().unwrap(), "127.0.0.1").await.unwrap();
    let address = plain.address().clone();
    let (out, _) = tokio::join!(client.connect_to(&address, Some("web"), DEADLINE), accepted(&mut plain));
    assert!(matches!(out, Err(ConnectError::NoService)), "{out:?}");
}

#[tokio::test]
async fn no_session_is_resumed() {
    let (server, client) = (Identity::generate().unwrap(), Identity::generate().unwrap());
    let digest = server.digest();
    let acceptor = TlsAcceptor::from(TlsProfile::new(server).server(Admitted::Everybody, &[]).unwrap());
    let connector = TlsConnector::from(TlsProfile::new(client).client(digest, &[]).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for _ in 0..3 {
        let served = async { acceptor.accept(listener.accept().await.unwrap().0).await.unwrap().write_all(b"x").await };
        let connected = async {
            let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            let mut tls = connector.connect(SERVER_NAME.try_into().unwrap(), socket).await.unwrap();
            // Tickets would come before this.
            tls.read_u8().await.unwrap();
            tls.get_ref().1.handshake_kind()
        };
        let (sent, kind) = tokio::join!(served, connected);
        sent.unwrap();
        assert_eq!(kind, Some(HandshakeKind::Full));
    }
}

/// A relay for one target. It hands each control stream to the test before sending anything on it.
struct Relay {
    address: Address,
    controls: mpsc::Receiver<TlsStream<TcpStream>>,
    waiting: Arc<Mutex<HashMap<[u8; 32], TcpStream>>>,
    callers: mpsc::Receiver<Token>,
    _tasks: TaskTracker,
}

impl Relay {
    async fn start(dialect: Dialect) -> Self {
        let identity = Identity::generate().unwrap();
        let digest = identity.digest();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let alpn: &[&[u8]] = if dialect == Dialect::C { &[ALPN] } else { &[] };
        let acceptor = TlsAcceptor::from(TlsProfile::new(identity).server(Admitted::Everybody, alpn).unwrap());
        let (control, controls) = mpsc::channel(4);
        let (caller, callers) = mpsc::channel(4);
        let (waiting, tasks) = (Arc::new(Mutex::new(HashMap::<_, TcpStream>::new())), TaskTracker::new());
        let (parked, joined) = (Arc::clone(&waiting), tasks.clone());
        tasks.spawn(async move {
            while let Ok((mut socket, _)) = listener.accept().await {
                let mut first = [0; 32];
                socket.read_exact(&mut first).await.unwrap();
                let claimed = parked.lock().await.remove(&first);
                if first == *digest.as_bytes() {
                    control.send(acceptor.accept(socket).await.unwrap()).await.unwrap();
                } else if let Some(mut other) = claimed {
                    joined.spawn(async move { copy_bidirectional(&mut socket, &mut other).await });
                } else {
                    let token = Token::generate();
                    parked.lock().await.insert(*token.expose_bytes(), socket);
                    caller.send(token).await.unwrap();
                }
            }
        });
        let place = Place::new(Stack::Relay, "127.0.0.1", port).unwrap();
        let address = Address::new(Some(digest), place).in_dialect(dialect);
        Self { address, controls, waiting, callers, _tasks: tasks }
    }

    async fn control(&mut self) -> TlsStream<TcpStream> {
        timeout(DEADLINE, self.controls.recv()).await.unwrap().unwrap()
    }

    /// Registers `target`.
    async fn bound(&mut self, target: &Peer) -> (Inbound, TlsStream<TcpStream>) {
        let address = self.address.clone();
        let all_clear = async {
            let mut control = self.control().await;
            control.write_all(&[ALL_CLEAR]).await.unwrap();
            control
        };
        let (inbound, control) = tokio::join!(target.bind(&address), all_clear);
        (inbound.unwrap(), control)
    }
}

async fn tell(control: &mut TlsStream<TcpStream>, dialect: Dialect, record: &Record) {
    let mut bytes = BytesMut::new();
    assert!(dialect.encode(record, &mut bytes));
    control.write_all(&bytes).await.unwrap();
    control.flush().await.unwrap();
}

#[tokio::test]
async fn a_target_is_reached_through_relays_of_every_dialect() {
    for dialect in [Dialect::A, Dialect::B, Dialect::C] {
        let (mut relay, target, client) = (Relay::start(dialect).await, peer(), peer());
        let (mut inbound, mut control) = relay.bound(&target).await;
        let address = inbound.address().clone();
        assert_eq!((address.digest, address.dialect()), (Some(target.digest()), relay.address.dialect()));
        let origin: SocketAddr = "192.0.2.7:9".parse().unwrap();
        let notice = async {
            let token = relay.callers.recv().await.unwrap();
            tell(&mut control, dialect, &Record::Notice(Notice { token, origin: Some(origin) })).await;
        };
        let accept = async {
            let Event::Incoming(caller) = inbound.recv().await else { panic!("somebody waits") };
            assert_eq!(caller.origin(), if dialect == Dialect::A { None } else { Some(origin) });
            caller.accept().await.unwrap()
        };
        let (out, incoming, ()) = tokio::join!(client.connect(&address), accept, notice);
        let out = out.unwrap();
        assert_eq!((out.peer(), incoming.peer()), (target.digest(), client.digest()));
        talk(out, incoming).await;
        assert!(relay.waiting.lock().await.is_empty());
    }
}

#[tokio::test]
async fn a_target_registers_again_by_itself_and_tells_so() {
    let (mut relay, target) = (Relay::start(Dialect::C).await, peer());
    let (mut inbound, mut control) = relay.bound(&target).await;
    let address = inbound.address().clone();

    tell(&mut control, Dialect::C, &Record::Ping(*b"are you?")).await;
    let pong = async {
        let (mut decoder, mut bytes) = (ControlDecoder::new(Dialect::C), BytesMut::new());
        loop {
            if let Some(record) = decoder.decode(&mut bytes).unwrap() {
                return record;
            }
            control.read_buf(&mut bytes).await.unwrap();
        }
    };
    tokio::select! {
        event = inbound.recv() => panic!("{event:?}"),
        record = pong => assert_eq!(record, Record::Pong(*b"are you?")),
    }

    let reason = "restart".to_owned();
    tell(&mut control, Dialect::C, &Record::GoAway { grace_ms: 1000, reason }).await;
    match inbound.recv().await {
        Event::Lost { why: LostReason::GoAway(reason), retry_in } => {
            assert!(reason == "restart" && retry_in < Duration::from_secs(1));
        }
        other => panic!("{other:?}"),
    }
    // The first attempt is refused, with a reason.
    let refuse = async {
        let mut control = relay.control().await;
        control.write_all(&[REFUSED]).await.unwrap();
        tell(&mut control, Dialect::C, &Record::Refused(RefusalCode::FULL)).await;
        control
    };
    let (event, _refused) = tokio::join!(inbound.recv(), refuse);
    match event {
        Event::Lost { why: LostReason::Connect(ConnectError::Refused { code, .. }), .. } => assert_eq!(code, RefusalCode::FULL),
        other => panic!("{other:?}"),
    }
    let all_clear = async {
        let mut control = relay.control().await;
        control.write_all(&[ALL_CLEAR]).await.unwrap();
        control
    };
    let (event, mut control) = tokio::join!(inbound.recv(), all_clear);
    assert!(matches!(event, Event::Regained), "{event:?}");
    assert_eq!(*inbound.address(), address);

    // Another process has the same certificate. Without a pause, the two would displace each other
    // forever.
    tell(&mut control, Dialect::C, &Record::Refused(RefusalCode::REPLACED)).await;
    match inbound.recv().await {
        Event::Lost { why: LostReason::Refused(RefusalCode::REPLACED), retry_in } => assert!(retry_in >= Duration::from_secs(30)),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_relay_with_another_certificate_is_not_bound_to() {
    let (relay, target) = (Relay::start(Dialect::A).await, peer());
    let unnamed = Address::new(None, relay.address.places()[0].clone());
    assert!(matches!(target.bind(&unnamed).await, Err(ConnectError::NoDigest)));
    let direct = Place::new(Stack::Direct, "127.0.0.1", 1).unwrap();
    let direct = Address::new(relay.address.digest, direct);
    assert!(matches!(target.bind(&direct).await, Err(ConnectError::NoRelay)));
    // An impostor of the relay, which accepts any opening bytes as its own digest.
    let other = Identity::generate().unwrap();
    let found = other.digest();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let place = Place::new(Stack::Relay, "127.0.0.1", listener.local_addr().unwrap().port()).unwrap();
    let expected = relay.address.digest.unwrap();
    let address = Address::new(Some(expected), place);
    let stand_in = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.read_exact(&mut [0; 32]).await.unwrap();
        TlsAcceptor::from(TlsProfile::new(other).server(Admitted::Everybody, &[]).unwrap()).accept(socket).await
    };
    let (bound, served) = tokio::join!(target.bind(&address), stand_in);
    assert!(served.is_err());
    assert!(matches!(bound, Err(ConnectError::WrongPeer(wrong)) if wrong == WrongPeer { expected, found }));
}
