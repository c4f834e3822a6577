//! The bodies of the fuzz targets. Each takes arbitrary bytes, and panics if a decoder panics or violates an invariant.
//!
//! The tests below run the same functions over the committed corpora and over random bytes.

mod replay;

#[doc(hidden)]
pub use replay::{chosen, exercise};

use std::convert::Infallible;
use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};

use super::decode_pieces;
use crate::derp::admit::{AdmitAnswer, read_admit_answer};
use crate::derp::decoder::Decoder;
use crate::derp::encoder;
use crate::derp::frame::Frame;
use crate::derp::handshake::Step;
use crate::derp::handshake::server::{MeshKeys, ServerHandshake, ServerIdentity};
use crate::derp::info::{ClientInfo, ServerInfo};
use crate::derp::seal::BoxKey;
use crate::derp::upgrade::{RequestHead, ResponseHead};
use crate::derpmap::DerpMap;
use crate::derpmap::lint::{Level, lint, lint_yaml};
use crate::enrolment::Message;
use crate::key::{NodePrivate, NodePublic};
use crate::limits::{
    HTTP_HEAD_LEN_MAX, HTTP_HEADERS_MAX, PROXY_V1_LEN_MAX, PROXY_V2_BODY_LEN_MAX, TURBO_PACKET_LEN_MAX,
    TURBO_PACKET_LEN_TAKEN_MAX,
};
use crate::link::frame::{LinkDecoder, LinkFrame, encode as encode_link};
use crate::network::{NAME_LEN_MAX, clean_name, key_prefix, names_in_line, resembles_key};
use crate::presence::{LogOp, pack_log, unpack_log};
use crate::proxy_protocol::ProxyHeader;
use crate::quicpipe::direct::{ADDRESSES_MAX, IDS_MAX, Reach};
use crate::quicpipe::mesh::Record;
use crate::quicpipe::packet::{first_id, pack_first, unpack_first};
use crate::quicpipe::registration::Registration;
use crate::quicpipe::token::{Signed, issue};
use crate::quicpipe::{Destination, destination};
use crate::stun::message;
use crate::transfer::manifest::Manifest;
use crate::transfer::{Code, Offer, Relay, file_name};
use crate::tunnel::frame::Header;
use crate::tunnel::ticket::{self, Ticket};
use crate::turbo::kcp::Kcp;
use crate::turbo::smux::{Session, SessionError};
use crate::turbo::{carrier, kcp, smux};
use crate::tx3::opening::{OPENING_LEN, Opening};
use crate::tx3::relay_file::RelayFile;
use crate::tx3::{Address, CertDigest, ControlDecoder, Dialect};
use crate::websocket::{self, Handshake};

/// A fuzz target's body.
pub type Target = fn(&[u8]);

/// All targets by name: `proto/fuzz/src/bin/NAME.rs`, corpus in `proto/fuzz/corpus/NAME`.
pub const TARGETS: [(&str, Target); 31] = [
    ("derp_server_frames", derp_server_frames),
    ("derp_client_frames", derp_client_frames),
    ("login", login),
    ("http_head", http_head),
    ("proxy_header", proxy_header),
    ("websocket", websocket),
    ("admit_answer", admit_answer),
    ("stun", stun),
    ("link_frames", link_frames),
    ("derp_map", derp_map),
    ("derp_map_yaml", derp_map_yaml),
    ("presence_ops", presence_ops),
    ("carrier", carrier),
    ("kcp_input", kcp_input),
    ("kcp_state", kcp_state),
    ("smux", smux),
    ("tx3_preamble", tx3_preamble),
    ("tx3_control", tx3_control),
    ("tx3_address", tx3_address),
    ("tx3_relay_file", tx3_relay_file),
    ("quicpipe_datagram", quicpipe_datagram),
    ("quicpipe_registration", quicpipe_registration),
    ("quicpipe_mesh", quicpipe_mesh),
    ("quicpipe_direct", quicpipe_direct),
    ("transfer_code", transfer_code),
    ("transfer_offer", transfer_offer),
    ("transfer_manifest", transfer_manifest),
    ("tunnel_ticket", tunnel_ticket),
    ("tunnel_frame", tunnel_frame),
    ("enrolment", enrolment),
    ("key_list_names", key_list_names),
];

/// The first byte determines where the rest is split, so that the fuzzer can find splits that matter.
fn cuts(data: &[u8]) -> (&[u8], Vec<usize>) {
    let Some((step, rest)) = data.split_first() else {
        return (data, Vec::new());
    };
    (rest, (1..rest.len()).step_by(usize::from(*step).max(1)).collect())
}

/// Frames to a server after login: any split decodes the same, and decoded frames survive a round trip.
pub fn derp_server_frames(data: &[u8]) {
    derp_frames(data, Decoder::server);
}

/// Frames to a client: as [`derp_server_frames`].
pub fn derp_client_frames(data: &[u8]) {
    derp_frames(data, Decoder::client);
}

fn derp_frames(data: &[u8], new: fn() -> Decoder) {
    let (bytes, cuts) = cuts(data);
    let (mut whole, mut split) = (new(), new());
    let (frames, _, error) = decode_pieces(bytes, &[], |buf| whole.decode(buf));
    let in_pieces = decode_pieces(bytes, &cuts, |buf| split.decode(buf));
    assert_eq!((&in_pieces.0, &in_pieces.2), (&frames, &error), "a split changes what is decoded");
    let mut again = BytesMut::new();
    for frame in &frames {
        let before = again.len();
        encoder::encode(frame, &mut again);
        assert_eq!(again.len() - before, encoder::encoded_len(frame), "{frame:?}");
    }
    let mut decoder = new();
    assert_reads_back(&frames, &again, |buf| decoder.decode(buf));
}

/// Frames of a mesh link: any split decodes the same, and decoded frames survive a round trip.
pub fn link_frames(data: &[u8]) {
    let (bytes, cuts) = cuts(data);
    let (mut whole, mut split) = (LinkDecoder::new(), LinkDecoder::new());
    let (frames, _, error) = decode_pieces(bytes, &[], |buf| whole.decode(buf));
    let in_pieces = decode_pieces(bytes, &cuts, |buf| split.decode(buf));
    assert_eq!((&in_pieces.0, &in_pieces.2), (&frames, &error), "a split changes what is decoded");
    let mut again = BytesMut::new();
    for frame in &frames {
        encode_link(frame, &mut again).expect("a decoded packet has a route");
        if let LinkFrame::Packet(packet) = frame {
            let path = packet.route.as_ref().map(|route| route.path);
            assert!(path.is_some_and(|path| !path.as_slice().is_empty()), "a packet on a link has visited a node");
        }
    }
    let mut decoder = LinkDecoder::new();
    assert_reads_back(&frames, &again, |buf| decoder.decode(buf));
}

/// The names on a line of a key list: they hold no key, and become single lines of bounded length.
pub fn key_list_names(data: &[u8]) {
    assert!(
        key_prefix(&String::from_utf8_lossy(data)).is_none_or(|digits| !resembles_key(&digits)),
        "a key was read as a prefix"
    );
    use crate::key_list::{Entry, Purpose, decode, entries, to_stored};
    let text = decode(data).unwrap_or_default();
    drop(to_stored(&text, Purpose::Deny));
    let stored = to_stored(&text, Purpose::Allow);
    assert_eq!(stored.matches('\n').count(), text.matches('\n').count(), "lines were renumbered");
    let in_rows: Vec<String> = entries(&text, Purpose::Allow).filter_map(Entry::into_row).flat_map(|row| row.names).collect();
    for name in names_in_line(&text).into_iter().chain(in_rows.iter().map(String::as_str)) {
        assert!(!resembles_key(name), "a key was read as a name");
        let clean = clean_name(name);
        assert!(clean.len() <= NAME_LEN_MAX && !clean.contains(char::is_control), "{clean:?} is not safe to show");
    }
}

/// A size or a rate: with a unit, it is the same in bits and in bytes.
pub fn units(data: &[u8]) {
    use crate::units::Unit;
    let text = String::from_utf8_lossy(data);
    let [size, bytes, bits] = [Unit::Bytes, Unit::BytesPerSecond, Unit::BitsPerSecond].map(|unit| unit.parse(&text));
    if let (Ok(bytes), Ok(bits)) = (bytes, bits) {
        assert_eq!(bytes, if text.contains(char::is_alphabetic) { bits / 8 } else { bits });
        assert!(size.is_err() || size == Ok(bytes));
    }
}

fn assert_reads_back<F: PartialEq + Debug, E: PartialEq + Debug>(
    frames: &[F],
    bytes: &[u8],
    decode: impl FnMut(&mut BytesMut) -> Result<Option<F>, E>,
) {
    let (read, rest, error) = decode_pieces(bytes, &[], decode);
    assert_eq!((&read[..], rest.len(), error), (frames, 0, None), "a written frame does not read back");
}

/// One server and one client for all inputs, because key generation is slow.
static LOGIN: LazyLock<(Arc<ServerIdentity>, NodePublic, BoxKey)> = LazyLock::new(|| {
    let client = NodePrivate::from_bytes([0x22; 32]);
    let identity = Arc::new(ServerIdentity::new(NodePrivate::from_bytes([0x11; 32]), MeshKeys::default()));
    let box_key = BoxKey::new(&client, &identity.public());
    (identity, client.public(), box_key)
});

/// A login: tries the input as raw bytes, and as the JSON inside a valid box.
pub fn login(data: &[u8]) {
    let (identity, key, box_key) = &*LOGIN;
    let read = |bytes: &[u8]| ServerHandshake::new(identity.clone()).read_login(&mut BytesMut::from(bytes));
    if let Ok(Step::Done(pending)) = read(data) {
        assert!(!pending.login().key.is_low_order(), "a key that proves nothing logged in");
    }
    let sealed = box_key.seal_with_nonce(data, &[0; 24]);
    let logged_in = match read(&encoder::to_bytes(&Frame::ClientInfo { key: *key, sealed })) {
        Ok(Step::Done(pending)) => Some(pending.login().info.clone()),
        Ok(Step::More(_)) => panic!("the whole frame is there"),
        Err(_) => None,
    };
    if let Some(info) = &logged_in {
        assert_eq!(ClientInfo::from_json(&info.to_json()).as_ref(), Ok(info));
    }
    if let Ok(info) = ServerInfo::from_json(data) {
        assert_eq!(ServerInfo::from_json(&info.to_json()), Ok(info));
    }
}

/// HTTP request and response heads: the limits hold, and the bytes after a head are not consumed.
pub fn http_head(data: &[u8]) {
    let mut buf = BytesMut::from(data);
    if let Ok(Some(head)) = RequestHead::take(&mut buf) {
        let len = data.len() - buf.len();
        assert!(len <= HTTP_HEAD_LEN_MAX && head.headers.len() <= HTTP_HEADERS_MAX && data.ends_with(&buf));
        assert!(head.upgrade().is_none() || head.header("upgrade").is_some());
        let _ = (head.fast_start(), head.ideal_node(), head.keep_alive());
        drop((head.query_value("q"), Handshake::of(&head)));
        if let Some(client) = head.forwarded_for(|address| address.is_loopback()) {
            assert!(head.header("x-forwarded-for").is_some() && client == client.to_canonical());
        }
        let mut exact = BytesMut::from(&data[..len]);
        assert_eq!(RequestHead::take(&mut exact), Ok(Some(head)), "bytes behind a head change it");
    }
    let mut buf = BytesMut::from(data);
    if let Ok(Some(head)) = ResponseHead::take(&mut buf) {
        assert!(data.len() - buf.len() <= HTTP_HEAD_LEN_MAX && head.headers.len() <= HTTP_HEADERS_MAX);
    }
}

/// A PROXY header: any split decodes the same, and the bytes after it are not consumed.
pub fn proxy_header(data: &[u8]) {
    let (bytes, cuts) = cuts(data);
    let mut whole = BytesMut::from(bytes);
    let at_once = ProxyHeader::take(&mut whole);
    if matches!(at_once, Ok(Some(_))) {
        let len = bytes.len() - whole.len();
        assert!((1..=PROXY_V2_BODY_LEN_MAX + PROXY_V1_LEN_MAX).contains(&len) && bytes.ends_with(&whole));
    } else {
        assert_eq!(whole, bytes);
    }
    let mut pieces = BytesMut::new();
    let mut start = 0;
    for end in cuts.into_iter().chain([bytes.len()]) {
        pieces.extend_from_slice(&bytes[start..end]);
        start = end;
        match ProxyHeader::take(&mut pieces) {
            Ok(None) => {}
            decided => return assert_eq!(decided, at_once, "a split changes what is decoded"),
        }
    }
    assert_eq!(at_once, Ok(None));
}

/// Frames of a WebSocket client: any split decodes to the same stream.
pub fn websocket(data: &[u8]) {
    let (bytes, cuts) = cuts(data);
    let strip = |cuts: &[usize]| {
        let (mut decoder, mut stream, mut start) = (websocket::Decoder::default(), Vec::new(), 0);
        for end in cuts.iter().copied().chain([bytes.len()]) {
            let mut piece = bytes[start..end].to_vec();
            start = end;
            match decoder.decode(&mut piece) {
                Ok(len) => stream.extend_from_slice(&piece[..len]),
                Err(error) => return Err(error),
            }
        }
        assert!(stream.len() <= bytes.len());
        Ok((stream, decoder.take_pong(), decoder.closed(), decoder.is_at_border()))
    };
    assert_eq!(strip(&cuts), strip(&[]), "a split changes the stream");
}

/// A partial response from an admission URL: a client that a prefix refuses is not admitted by the whole response. The
/// first byte is the length of the prefix.
pub fn admit_answer(data: &[u8]) {
    let Some((len, answer)) = data.split_first() else {
        return;
    };
    let (part, whole) = (read_admit_answer(&answer[..answer.len().min(usize::from(*len))]), read_admit_answer(answer));
    let is_decided = part != AdmitAnswer::Incomplete;
    assert!(!is_decided || part == AdmitAnswer::Allow || whole != AdmitAnswer::Allow, "{part:?} became {whole:?}");
}

/// STUN messages: every accepted request gets a response that parses.
pub fn stun(data: &[u8]) {
    let strict = message::parse_binding_request(data, true);
    let lax = message::parse_binding_request(data, false);
    assert!(strict.is_err() || strict == lax, "requiring SOFTWARE takes more than not requiring it");
    if let Ok(transaction) = lax {
        let from = "192.0.2.1:1".parse().expect("an address");
        let response = message::binding_response(&transaction, from);
        assert!(response.as_ref().len() <= data.len().max(44), "an answer may not amplify");
        assert_eq!(message::parse_binding_response(response.as_ref()), Ok((transaction, from)));
    }
    if let Ok((transaction, addr)) = message::parse_binding_response(data) {
        let again = message::binding_response(&transaction, addr);
        assert_eq!(message::parse_binding_response(again.as_ref()), Ok((transaction, addr)));
    }
}

/// A DERP map: a parsed map survives a round trip, and the linter reports everything that validation rejects.
pub fn derp_map(data: &[u8]) {
    entry_name(data);
    let faulty = lint(data).iter().any(|finding| finding.level != Level::Note);
    if let Ok(map) = DerpMap::from_json(data) {
        let valid = map.validate();
        assert!(faulty || valid.is_ok(), "the linter must find what validation does");
        let again = DerpMap::from_json(&map.to_json()).expect("what we write is JSON");
        assert_eq!(again.validate(), valid);
        assert_eq!(again.to_json(), map.to_json());
    }
}

/// The name of a map entry, as a client sends it.
fn entry_name(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let name = crate::derpmap::entry_name::EntryName::parse(&text);
    assert!(text.starts_with(name.relay) && !name.relay.contains('@'));
    assert!(name.relay != text || (name.region.is_none() && !name.is_proxy));
}

/// A DERP map or a Headscale configuration in YAML: no input causes a panic.
pub fn derp_map_yaml(data: &[u8]) {
    drop(lint_yaml(data));
    drop(crate::headscale::Listeners::parse(&String::from_utf8_lossy(data)));
}

/// Packed operations: unpacking and packing again gives the same bytes.
pub fn presence_ops(data: &[u8]) {
    if let Ok(Ok(ops)) = unpack_log(data).map(Iterator::collect::<Result<Vec<LogOp>, _>>) {
        assert_eq!(pack_log(&ops), data);
    }
}

/// A carrier's bytes after the session ID: any split gives the same packets, and those short enough to send survive a
/// round trip.
pub fn carrier(data: &[u8]) {
    let (bytes, cuts) = cuts(data);
    let read = |bytes: &[u8], cuts: &[usize]| {
        let mut decoder = carrier::Decoder::new();
        let (packets, rest, _) = decode_pieces(bytes, cuts, |buf| Ok::<_, Infallible>(decoder.decode(buf)));
        (packets, rest, decoder.take_skipped())
    };
    let (mut packets, rest, skipped) = read(bytes, &[]);
    assert_eq!(read(bytes, &cuts), (packets.clone(), rest, skipped), "a split changes what is decoded");
    let mut again = BytesMut::new();
    packets.retain(|packet| {
        assert!((1..=TURBO_PACKET_LEN_TAKEN_MAX).contains(&packet.len()));
        carrier::encode(&mut again, |out| {
            out.put_slice(packet);
            true
        })
    });
    assert_eq!(read(&again, &[]), (packets, BytesMut::new(), 0), "a written packet does not read back");
}

/// Drains a session's output, and checks that no packet exceeds the size that peers accept.
fn transmit(kcp: &mut Kcp, now: Instant) {
    let mut packet = BytesMut::new();
    while kcp.poll_transmit(now, &mut packet) {
        assert!((1..=TURBO_PACKET_LEN_MAX).contains(&packet.len()));
        packet.clear();
    }
}

/// Incoming packets of conversation 0, interleaved with sends and timeouts: a session buffers no more than its windows,
/// and can be saved and restored at any point.
pub fn kcp_input(data: &[u8]) {
    let config = kcp::Config { send_window: 8, ..kcp::Config::default() };
    let (mut decoder, mut buf, mut now) = (carrier::Decoder::new(), BytesMut::from(data), Instant::now());
    let mut kcp = Kcp::new(0, config, now);
    while let Some(packet) = decoder.decode(&mut buf) {
        assert!(kcp.send(&packet) <= packet.len());
        transmit(&mut kcp, now);
        if let Err(error) = kcp.input(now, &packet) {
            assert!(!error.to_string().is_empty());
        }
        assert!(kcp.received() <= usize::from(config.receive_window) * TURBO_PACKET_LEN_TAKEN_MAX);
        assert!(kcp.unsent() + kcp.unacknowledged() <= usize::from(config.send_window * config.mtu));
        if packet.len() % 2 == 0 {
            drop(kcp.recv());
        }
        // Derive the time step from the packet's length, so that the fuzzer can trigger timeouts.
        now += Duration::from_millis(packet.len().pow(2) as u64);
    }
    let state = kcp.save(now);
    assert!(Kcp::restore(&state, now).is_ok());
    kcp_state(&state);
}

/// A saved KCP state from another node: an accepted state yields a working session, and survives a round trip.
pub fn kcp_state(data: &[u8]) {
    let now = Instant::now();
    if let Ok(kcp) = Kcp::restore(data, now) {
        let state = kcp.save(now);
        let mut kcp = Kcp::restore(&state, now).expect("what we save is a state");
        transmit(&mut kcp, now);
        let again = Kcp::restore(&state, now).expect("what we save is a state").save(now);
        assert_eq!(again, state, "a state changes when it is moved");
    }
}

/// An smux peer's bytes, or a saved session: any split gives the same session, and saving it survives a round trip.
pub fn smux(data: &[u8]) {
    let (bytes, cuts) = cuts(data);
    let now = Instant::now();
    // Small enough for short inputs to reach the limits.
    let config = smux::Config { streams_max: 3, session_buffer: 40, ..smux::Config::default() };
    let feed = |cuts: &[usize]| {
        let (mut session, mut taken) = (Session::server(config.clone(), now), 0);
        for end in cuts.iter().copied().chain([bytes.len()]) {
            taken += session.input(&bytes[taken..end])?;
        }
        Ok::<_, SessionError>((taken, session))
    };
    match (feed(&[]), feed(&cuts)) {
        (Ok((taken, session)), Ok((taken_in_pieces, in_pieces))) => {
            assert_eq!((taken, session.to_bytes()), (taken_in_pieces, in_pieces.to_bytes()), "a split changes the session");
            use_session(session, &config, now);
        }
        (at_once, in_pieces) => assert_eq!(at_once.err(), in_pieces.err(), "a split changes what is decoded"),
    }
    if let Ok(session) = Session::from_bytes(bytes, config.clone(), now) {
        use_session(session, &config, now);
    }
}

/// Exercises a session through the operations that its owner may call.
fn use_session(mut session: Session, config: &smux::Config, now: Instant) {
    let saved = session.to_bytes();
    let again = Session::from_bytes(&saved, config.clone(), now).map(|session| session.to_bytes());
    assert_eq!(again, Ok(saved), "a saved session does not read back");
    while session.poll_event().is_some() {}
    for id in session.streams().collect::<Vec<_>>() {
        while session.read(id, &mut [0; 30]).is_some_and(|len| len > 0) {}
        if session.write(id, &[0; 300]).is_ok() {
            session.finish(id);
        }
    }
    for room in [100, 1000] {
        let mut out = BytesMut::new();
        session.poll_output(now, room, &mut out);
        assert!(out.len() <= room);
    }
    for id in session.streams().collect::<Vec<_>>() {
        session.close(id);
    }
    let timeout = session.poll_timeout().0;
    assert!(session.handle_timeout(timeout).is_err() || session.poll_timeout().0 > timeout, "what was due is done");
}

/// The first bytes of a connection to a tx3 relay: they match the relay's digest, a target's digest, a token or
/// nothing, and the first match in that order wins.
pub fn tx3_preamble(data: &[u8]) {
    let (known, _) = data.as_chunks::<OPENING_LEN>();
    let [first, relay, target, token, ..] = known else { return };
    let relay = CertDigest::from_bytes(*relay);
    let is_target = |digest: &CertDigest| digest.as_bytes() == target;
    let opening = Opening::of(*first, |digest| *digest == relay, is_target, |awaited| awaited.expose_bytes() == token);
    match opening {
        Some(Opening::Control) => assert_eq!(first, relay.as_bytes()),
        Some(Opening::Initiator(digest)) => assert!(digest.as_bytes() == first && first == target && digest != relay),
        Some(Opening::Claim(claimed)) => assert!(claimed.expose_bytes() == first && first == token && first != target),
        None => assert!(first != relay.as_bytes() && first != target && first != token),
    }
}

/// Control streams of tx3 in each dialect: any split decodes the same, and decoded records survive a round trip.
pub fn tx3_control(data: &[u8]) {
    let (bytes, cuts) = cuts(data);
    for dialect in [Dialect::A, Dialect::B, Dialect::C] {
        let (mut whole, mut split) = (ControlDecoder::new(dialect), ControlDecoder::new(dialect));
        let (records, _, error) = decode_pieces(bytes, &[], |buf| whole.decode(buf));
        let in_pieces = decode_pieces(bytes, &cuts, |buf| split.decode(buf));
        assert_eq!((&in_pieces.0, &in_pieces.2), (&records, &error), "a split changes what is decoded");
        assert_eq!(whole.take_relays(), split.take_relays());
        assert_eq!(whole.status(), split.status());
        let mut again = BytesMut::new();
        for record in &records {
            assert!(dialect.encode(record, &mut again), "{record:?} cannot be written");
        }
        let mut decoder = ControlDecoder::new(dialect);
        assert_reads_back(&records, &again, |buf| decoder.decode(buf));
    }
}

/// A tx3 address: a parsed address survives a round trip in both dialects.
pub fn tx3_address(data: &[u8]) {
    let Some(address) = std::str::from_utf8(data).ok().and_then(|text| text.parse::<Address>().ok()) else { return };
    for written in [address.in_dialect(Dialect::A), address.in_dialect(Dialect::B), address] {
        assert_eq!(written.to_string().parse(), Ok(written));
    }
}

/// The configuration of the original `tx3-relay`: it is parsed, or rejected with a reason.
pub fn tx3_relay_file(data: &[u8]) {
    if let Err(error) = RelayFile::parse(data) {
        assert!(!error.to_string().is_empty());
    }
}

/// A datagram at a relay: its destination id occurs in it, and the bytes after both ids do not affect the routing.
pub fn quicpipe_datagram(data: &[u8]) {
    let to = destination(data);
    if let Ok(Destination::Peer(id)) = to {
        assert!(!id.is_for_relay() && data.windows(id.as_bytes().len()).any(|bytes| bytes == id.as_bytes()));
    }
    if to.is_ok() {
        assert_eq!(destination(&[data, &[0; 9]].concat()), to, "more bytes change where it goes");
    }
    if let Some(id) = first_id::<20>(data) {
        assert!(
            data[6..].starts_with(id) && !matches!(to, Ok(Destination::Peer(_))),
            "a relay forwards what only calls somebody"
        );
    }
    if let Some(datagram) = unpack_first(data) {
        assert_eq!(pack_first(datagram), data);
    }
}

/// A registration request or a token: a parsed value survives a round trip.
pub fn quicpipe_registration(data: &[u8]) {
    match Registration::from_json(data) {
        Ok(registration) => {
            let again = Registration::from_json(registration.to_json().as_bytes()).expect("what we write is a registration");
            assert_eq!(again, registration);
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
    if let Some(signed) = std::str::from_utf8(data).ok().and_then(|text| Signed::parse(text).ok()) {
        let again = issue(&signed.claims, |_| signed.signature);
        assert_eq!(Signed::parse(&again).map(|again| again.claims).as_ref(), Ok(&signed.claims));
    }
}

/// Records between nodes: any split decodes the same, and decoded records survive a round trip.
pub fn quicpipe_mesh(data: &[u8]) {
    let (bytes, cuts) = cuts(data);
    let (records, _, error) = decode_pieces(bytes, &[], Record::decode);
    let in_pieces = decode_pieces(bytes, &cuts, Record::decode);
    assert_eq!((&in_pieces.0, &in_pieces.2), (&records, &error), "a split changes what is decoded");
    let mut again = BytesMut::new();
    records.iter().for_each(|record| record.encode(&mut again));
    assert_reads_back(&records, &again, Record::decode);
}

/// A peer's candidates for a direct path: a decoded message respects the limits and survives a round trip.
pub fn quicpipe_direct(data: &[u8]) {
    let Ok(reach) = Reach::decode(data) else { return };
    assert!(reach.addresses.len() <= ADDRESSES_MAX && reach.ids.len() <= IDS_MAX);
    assert_eq!(reach.key.open(data), None);
    assert_eq!(Reach::decode(&reach.encode()), Ok(reach));
}

/// A transfer code and its relays: a parsed value survives a round trip.
pub fn transfer_code(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(relay) = text.parse::<Relay>() {
        assert_eq!(relay.to_string().parse().as_ref(), Ok(&relay));
        let code = Code::new(vec![relay]).expect("a relay is enough");
        assert_eq!(Code::parse(&code.expose_text()), Ok(code));
    }
    if let Ok(code) = Code::parse(text) {
        assert_eq!(Code::parse(&code.expose_text()), Ok(code));
    }
}

/// A file offer: any offered name is sanitised to a plain local file name.
pub fn transfer_offer(data: &[u8]) {
    let Some(offer) = Offer::from_json(data) else { return };
    let name = file_name(&offer.name);
    assert!(!name.is_empty() && !name.starts_with('.') && !name.contains(['/', '\0', '\n', '\x1b']), "{name:?}");
    assert_eq!(file_name(&name), name);
}

/// Manifest entries, one per line: accepted paths consist of plain names.
pub fn transfer_manifest(data: &[u8]) {
    let mut manifest = Manifest::default();
    for entry in data.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()) {
        manifest.push(entry).ok();
    }
    for entry in manifest.entries() {
        assert!(std::path::Path::new(&entry.path).components().all(|part| matches!(part, std::path::Component::Normal(_))));
    }
    assert_eq!(manifest.entries().iter().map(|entry| entry.bytes()).sum::<u64>(), manifest.bytes());
}

/// Invitations, service addresses and their relays parse as they are printed.
pub fn tunnel_ticket(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    for kind in [ticket::Kind::Invitation, ticket::Kind::Address, ticket::Kind::Join, ticket::Kind::Link] {
        let created = ticket::parse_relay(text).and_then(|relay| Ticket::new(kind, [7; 16], CertDigest::of(data), &[relay]));
        for ticket in created.into_iter().chain(Ticket::parse(kind, text)) {
            assert_eq!(Ticket::parse(kind, &ticket.expose_text()), Ok(ticket));
        }
    }
}

/// A tunnel stream's frame header has only one encoding.
pub fn tunnel_frame(data: &[u8]) {
    if let Some((bytes, header)) = data.first_chunk().and_then(|bytes| Some((bytes, Header::decode(*bytes)?))) {
        assert_eq!(&header.encode(), bytes);
    }
}

/// An enrolment message has only one encoding.
pub fn enrolment(data: &[u8]) {
    if let Ok(message) = Message::decode(data) {
        assert_eq!(&message.encode()[2..], data);
    }
}
