//! Tests Turbo Tunnel across several nodes that have real mesh connections.

use std::sync::OnceLock;

use causeway_proto::key::MeshKey;

use super::*;
use crate::ingress::turbo::elsewhere::CARRIER;
use crate::ingress::turbo::moving::{SESSION, STREAM};
use crate::testing::LinkedNode;

/// A Turbo Tunnel listener on a node of a fleet.
struct Node {
    linked: LinkedNode,
    door: Open,
}

impl Node {
    fn start(seed: u8, mesh_key: &MeshKey, options: TurboSection, services: &[(&str, &str)]) -> Self {
        let taker: Arc<OnceLock<Arc<Sessions>>> = Arc::default();
        let sessions = |taker: &Arc<OnceLock<Arc<Sessions>>>| Arc::clone(taker.get().expect("it is open"));
        let [carriers, moved, streams] = [(); 3].map(|()| Arc::clone(&taker));
        let linked = LinkedNode::start(seed, mesh_key, |protocols| {
            let added = protocols.add_streams(CARRIER, move |stream, _| sessions(&carriers).take_carrier(stream));
            added.expect("one taker");
            let added = protocols.add_streams(SESSION, move |stream, peer| sessions(&moved).take_sessions(stream, peer.node_id));
            added.expect("one taker");
            let added = protocols.add_streams(STREAM, move |stream, _| sessions(&streams).take_stream(stream));
            added.expect("one taker");
        });
        linked.log.allow_all_spaces();
        let (claims, view, streams) = (linked.log.clone(), Arc::clone(&linked.view), Arc::clone(&linked.streams));
        let live = live(&options, services);
        let door = Open::on(Fleet { claims, view, streams }, linked.tasks.clone(), &options, live);
        assert!(taker.set(Arc::clone(&door.sessions)).is_ok());
        Self { linked, door }
    }

    fn two() -> (Self, Self) {
        Self::two_with(TurboSection::default(), &[])
    }

    /// The second one has these options, and only the first one these services.
    fn two_with(options: TurboSection, services: &[(&str, &str)]) -> (Self, Self) {
        let mesh_key = MeshKey::generate();
        let a = Self::start(1, &mesh_key, TurboSection::default(), services);
        let b = Self::start(2, &mesh_key, options, &[]);
        a.linked.meet(&[(b.linked.id, b.linked.addr)]);
        b.linked.meet(&[(a.linked.id, a.linked.addr)]);
        (a, b)
    }

    fn hear(&self, other: &Self) {
        self.linked.hear(&other.linked, &[self.linked.id]);
    }
}

#[tokio::test]
async fn a_carrier_finds_its_session_at_another_node_also_if_it_is_faster_than_the_news() {
    let (a, b) = Node::two();
    let (id, owner) = (SessionId::generate(), client());
    let (session, _carried) = a.door.session(id, owner);
    works(&session).await;

    let (near, carried) = b.door.connect(id, owner);
    let connection = b.door.carry(&session, near);
    let _stream = session.open().expect("room");
    sleep(Duration::from_millis(50)).await;
    assert_eq!(b.door.sessions.metrics().carriers.get(), 0, "nobody has told where it is");
    b.hear(&a);
    works(&session).await;
    assert_eq!((a.door.sessions.count(), b.door.sessions.count()), (1, 0));
    assert_eq!((a.door.sessions.metrics().carriers.get(), b.door.sessions.metrics().carriers.get()), (1, 1));
    connection.abort();
    assert_eq!(within(carried).await.expect("joined"), Ok(()));

    // `b` does not know yet that the session has ended.
    drop((session, _stream));
    until(|| a.door.sessions.count() == 0).await;
    let (new, _carried) = b.door.session(id, owner);
    works(&new).await;
    assert_eq!((a.door.sessions.count(), b.door.sessions.count()), (0, 1));
}

/// A client whose first carrier was cut before the answer sends its first packet again, perhaps to another node.
#[tokio::test]
async fn a_session_that_two_nodes_opened_stays_where_it_was_opened_last() {
    let (a, b) = Node::two();
    let (id, owner) = (SessionId::generate(), client());
    let [first, _] = packets();
    for (node, other) in [(&a, &b), (&b, &a)] {
        let (mut near, _carried) = node.door.connect(id, owner);
        near.write_all(&first).await.expect("taken");
        until(|| node.door.sessions.count() == 1).await;
        assert_eq!(other.door.sessions.metrics().ends("replaced"), 0);
    }
    b.hear(&a);
    a.hear(&b);
    until(|| a.door.sessions.metrics().ends("replaced") == 1).await;
    assert_eq!((a.door.sessions.count(), b.door.sessions.count()), (0, 1));

    // Once the other nodes know the session, a first packet opens no new one.
    let (mut near, _carried) = a.door.connect(id, owner);
    near.write_all(&first).await.expect("taken");
    until(|| a.door.sessions.metrics().carriers.get() == 2).await;
    assert_eq!((a.door.sessions.count(), b.door.sessions.count()), (0, 1));
}

/// A stream to the service `echo`, and its other end.
async fn reach(session: &Session, service: &TcpListener) -> (Stream, TcpStream) {
    let mut stream = session.open().expect("room");
    stream.write_all(b"\x04echo").await.expect("taken");
    let (socket, _) = service.accept().await.expect("it comes");
    assert_eq!(within(stream.read_u8()).await.expect("joined"), Answer::Joined as u8);
    (stream, socket)
}

/// A drain does not disconnect any stream.
#[tokio::test]
async fn a_session_goes_to_another_node_and_its_stream_still_reaches_the_service_of_the_first() {
    let service = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let place = service.local_addr().expect("bound").to_string();
    let (a, b) = Node::two_with(TurboSection::default(), &[("echo", &place)]);
    a.hear(&b);
    let (id, owner) = (SessionId::generate(), client());
    let (session, carried) = a.door.session(id, owner);
    let (mut stream, mut socket) = reach(&session, &service).await;
    socket.write_all(b"before").await.expect("written");

    a.door.accepting.set_for_clients(false);
    let sessions = Arc::clone(&a.door.sessions);
    let letting_go = a.door.tasks.spawn_on(&Handle::current(), async move {
        sessions.let_go(DrainPlan { grace: DEADLINE, ..DrainPlan::default() }).await
    });
    within(carried).await.expect("joined").expect("its session has moved");
    until(|| (a.door.sessions.count(), b.door.sessions.count()) == (0, 1)).await;
    let (near, _carried) = b.door.connect(id, owner);
    b.door.carry(&session, near);
    // The other node has no such service for new streams.
    assert_eq!(ask(&session, "echo").await, Some(Answer::Unknown));
    let data: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_be_bytes).collect();
    let say = async {
        stream.write_all(&data).await.expect("taken");
        stream.shutdown().await.expect("taken");
        let mut heard = Vec::new();
        stream.read_to_end(&mut heard).await.expect("the end");
        heard
    };
    let serve = async {
        let mut heard = Vec::new();
        socket.read_to_end(&mut heard).await.expect("the end");
        socket.write_all(&heard).await.expect("written");
        socket.shutdown().await.expect("ended");
    };
    let (heard, ()) = within(async { tokio::join!(say, serve) }).await;
    assert!(heard == [b"before", &data[..]].concat(), "{} bytes", heard.len());
    within(letting_go).await.expect("all have gone");
}

/// A node that cannot wait closes its connection to the service, and still forwards the service's last output.
#[tokio::test]
async fn a_stream_ends_in_good_order_when_its_node_cannot_wait() {
    let service = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
    let place = service.local_addr().expect("bound").to_string();
    let (a, b) = Node::two_with(TurboSection::default(), &[("echo", &place)]);
    a.hear(&b);
    let (id, owner) = (SessionId::generate(), client());
    let (session, _carried) = a.door.session(id, owner);
    let (mut stream, mut socket) = reach(&session, &service).await;
    a.door.accepting.set_for_clients(false);
    let serve = async {
        assert_eq!(socket.read(&mut [0]).await.expect("the end"), 0);
        socket.write_all(b"last words").await.expect("written");
        drop(socket);
    };
    within(async { tokio::join!(a.door.sessions.let_go(DrainPlan::default()), serve) }).await;
    let (near, _carried) = b.door.connect(id, owner);
    b.door.carry(&session, near);
    let mut heard = String::new();
    within(stream.read_to_string(&mut heard)).await.expect("the end");
    assert_eq!(heard, "last words");
    works(&session).await;
}

#[tokio::test]
async fn a_session_that_no_other_node_takes_goes_on_and_ends_with_its_streams() {
    let (a, b) = Node::two_with(TurboSection { sessions_per_client: 1, ..TurboSection::default() }, &[]);
    a.hear(&b);
    let owner = client();
    let (other, _carried) = b.door.session(SessionId::generate(), owner);
    works(&other).await;
    let (session, _carried) = a.door.session(SessionId::generate(), owner);
    works(&session).await;
    let mut stream = session.open().expect("room");
    stream.write_all(b"\x07").await.expect("taken");
    a.door.accepting.set_for_clients(false);
    let talk = async {
        until(|| b.door.sessions.metrics().refusals(Refused::SessionsOfClient) == 1).await;
        stream.write_all(b"nothing").await.expect("taken");
        stream.read_u8().await.expect("an answer")
    };
    let (_, answer) =
        within(async { tokio::join!(a.door.sessions.let_go(DrainPlan { grace: DEADLINE, ..DrainPlan::default() }), talk) }).await;
    assert_eq!((answer, a.door.sessions.count(), b.door.sessions.count()), (Answer::Unknown as u8, 0, 1));
}
