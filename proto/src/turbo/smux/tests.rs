//! Tests of smux: the wire format, flow control, closing and keepalives.

#![allow(clippy::unwrap_used, reason = "tests")]

mod joined;
mod limits;
mod moved;

use std::time::{Duration, Instant};

use bytes::BytesMut;

use super::frame::{Decoder, Frame};
use super::session::{ANSWER_TIMEOUT, FIRST_FRAME_TIMEOUT};
use super::stream::FIRST_WINDOW;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// What a peer would send, in version 2.
fn bytes(frames: &[(Frame, &[u8])]) -> Vec<u8> {
    let mut out = BytesMut::new();
    for (frame, data) in frames {
        frame.encode(Version::V2, &mut out);
        out.extend_from_slice(data);
    }
    out.to_vec()
}

fn feed(session: &mut Session, frames: &[(Frame, &[u8])]) {
    let bytes = bytes(frames);
    assert_eq!(session.input(&bytes), Ok(bytes.len()));
}

/// All pending output of a session, as frames with their data.
fn output(session: &mut Session, now: Instant) -> Vec<(Frame, Vec<u8>)> {
    let (mut out, mut decoder, mut frames) = (BytesMut::new(), Decoder::new(session.version()), Vec::new());
    session.poll_output(now, 64 << 20, &mut out);
    let mut rest = &out[..];
    while let Some(frame) = decoder.decode(&mut rest).unwrap() {
        let len = if let Frame::Psh(_, len) = frame { usize::from(len) } else { 0 };
        frames.push((frame, rest[..len].to_vec()));
        rest = &rest[len..];
    }
    assert!(decoder.begun().is_empty(), "frames are whole");
    frames
}

fn commands(session: &mut Session, now: Instant) -> Vec<Frame> {
    output(session, now).into_iter().map(|(frame, _)| frame).collect()
}

fn events(session: &mut Session) -> Vec<Event> {
    std::iter::from_fn(|| session.poll_event()).collect()
}

/// A server whose client speaks version 2 and has opened these streams.
fn server(config: Config, ids: &[u32]) -> Session {
    let mut session = Session::server(config, Instant::now());
    ids.iter().for_each(|id| feed(&mut session, &[(Frame::Syn(StreamId(*id)), b"")]));
    assert_eq!(events(&mut session), ids.iter().map(|id| Event::Opened(StreamId(*id))).collect::<Vec<_>>());
    session
}

/// Writes zeros until the peer's window and our buffer are full; how many were sent.
fn fill(session: &mut Session, id: StreamId) -> usize {
    let mut sent = 0;
    loop {
        let written = session.write(id, &[0; 50_000]).unwrap();
        let len = output(session, Instant::now()).iter().map(|(_, data)| data.len()).sum::<usize>();
        sent += len;
        if written + len == 0 {
            return sent;
        }
    }
}

#[test]
fn item_19_streams_have_the_published_numbers() {
    let now = Instant::now();
    let mut client = Session::client(Config::default(), now);
    assert_eq!((client.open(), client.open()), (Ok(StreamId(3)), Ok(StreamId(5))));
    assert_eq!(commands(&mut client, now), [Frame::Syn(StreamId(3)), Frame::Syn(StreamId(5))]);

    let mut server = Session::server(Config::default(), now);
    assert_eq!(server.open(), Err(OpenError::NoVersion));
    let one = StreamId(1);
    feed(&mut server, &[(Frame::Syn(one), b""), (Frame::Psh(one, 2), b"ab"), (Frame::Syn(one), b""), (Frame::Psh(one, 1), b"c")]);
    assert_eq!(events(&mut server), [Event::Opened(one), Event::Readable(one)]);
    let mut read = [0; 9];
    assert_eq!((server.read(one, &mut read), &read[..3]), (Some(3), &b"abc"[..]));
    assert_eq!((server.open(), server.open()), (Ok(StreamId(2)), Ok(StreamId(4))));

    let syn = bytes(&[(Frame::Syn(StreamId(2)), b"")]);
    assert_eq!(server.input(&syn), Err(SessionError::Stream(2)), "only a server opens even ones");
}

#[test]
fn item_20_no_more_is_under_way_than_the_peer_takes() {
    let mut client = Session::client(Config { stream_buffer: 1, ..Config::default() }, Instant::now());
    let id = client.open().unwrap();
    assert_eq!(fill(&mut client, id), FIRST_WINDOW as usize);
    let upd = |consumed, window| (Frame::Upd { stream: id, consumed, window }, &b""[..]);
    feed(&mut client, &[upd(FIRST_WINDOW - 1, 65_536)]);
    assert_eq!(fill(&mut client, id), 65_535, "one byte was still under way");
    feed(&mut client, &[upd(FIRST_WINDOW + 5, 10)]);
    assert_eq!(fill(&mut client, id), 0, "the window has become smaller than what is under way");
    feed(&mut client, &[upd(FIRST_WINDOW + 65_535, 10)]);
    assert_eq!(fill(&mut client, id), 10);

    events(&mut client);
    feed(&mut client, &[upd(2 * FIRST_WINDOW, 10)]);
    assert_eq!(events(&mut client), [Event::Writable(id)], "who waits for room is told that there will be none");
    assert_eq!(client.write(id, b"a"), Err(Finished));
}

#[test]
fn counters_of_a_stream_wrap() {
    let mut stream = stream::Stream::new(StreamId(3), Version::V2);
    (stream.sent, stream.peer_read) = (u32::MAX - 1, u32::MAX - 1);
    stream.write(&[0; 10]).unwrap();
    stream.send(10, &mut BytesMut::new());
    assert_eq!(stream.sent, 8);
    stream.write(&[0; 10]).unwrap();
    stream.update(4, 9);
    assert_eq!(stream.sendable(), 5);
    stream.update(9, 9);
    assert_eq!((stream.sendable(), stream.write(b"a")), (0, Err(Finished)), "the peer has read what was never sent");
}

#[test]
fn item_21_the_peer_hears_of_the_first_read_and_of_each_half_buffer() {
    let now = Instant::now();
    let mut server = server(Config { stream_buffer: 1000, ..Config::default() }, &[3, 5]);
    let (read, unread) = (StreamId(3), StreamId(5));
    feed(&mut server, &[(Frame::Psh(unread, 40_000), &[0; 40_000]), (Frame::Psh(read, 2000), &[0; 2000])]);
    let mut told = Vec::new();
    for len in [1, 499, 1, 499, 500, 500] {
        assert_eq!(server.read(read, &mut vec![0; len]), Some(len));
        told.push(commands(&mut server, now));
    }
    let upd = |consumed| vec![Frame::Upd { stream: read, consumed, window: 1000 }];
    assert_eq!(told, [upd(1), vec![], upd(501), vec![], upd(1500), upd(2000)]);
}

#[test]
fn item_21_who_does_not_read_stalls_only_his_own_stream() {
    let now = Instant::now();
    let mut client = Session::client(Config::default(), now);
    let mut server = Session::server(Config::default(), now);
    let (unread, read) = (client.open().unwrap(), client.open().unwrap());
    let (mut sent, mut got) = ([0; 2], 0);
    for _ in 0..100 {
        for (id, sent) in [unread, read].into_iter().zip(&mut sent) {
            *sent += client.write(id, &[7; 30_000]).unwrap();
        }
        let mut wire = BytesMut::new();
        client.poll_output(now, usize::MAX, &mut wire);
        assert_eq!(server.input(&wire), Ok(wire.len()), "the session takes all");
        got += server.read(read, &mut [0; 40_000]).unwrap();
        wire.clear();
        server.poll_output(now, usize::MAX, &mut wire);
        client.input(&wire).unwrap();
    }
    assert_eq!(sent, [FIRST_WINDOW as usize + stream::UNSENT_LEN_MAX, 3_000_000]);
    assert_eq!(got, 3_000_000);
}

#[test]
fn item_22_the_end_comes_behind_all_data() {
    let now = Instant::now();
    for half_close in [true, false] {
        let mut client = Session::client(Config { half_close, ..Config::default() }, now);
        let id = client.open().unwrap();
        client.write(id, b"question").unwrap();
        client.finish(id);
        assert_eq!(client.write(id, b"more"), Err(Finished));
        let question = (Frame::Psh(id, 8), b"question".to_vec());
        let fin = (Frame::Fin(id), Vec::new());
        // A peer without half-close gets FIN only when there is nothing more to read.
        let expected = [(Frame::Syn(id), Vec::new()), question].into_iter().chain(half_close.then(|| fin.clone()));
        assert_eq!(output(&mut client, now), expected.collect::<Vec<_>>());

        feed(&mut client, &[(Frame::Psh(id, 6), b"answer"), (Frame::Fin(id), b"")]);
        let mut read = [0; 9];
        assert_eq!((client.read(id, &mut read), &read[..6]), (Some(6), &b"answer"[..]));
        assert_eq!(client.read(id, &mut read), Some(0));
        assert_eq!(output(&mut client, now), if half_close { vec![] } else { vec![fin] });
        client.close(id);
        assert_eq!((client.streams().count(), output(&mut client, now)), (0, vec![]));
    }
}

#[test]
fn what_was_written_before_a_close_arrives_and_what_comes_then_is_dropped() {
    let now = Instant::now();
    let mut server = server(Config::default(), &[3]);
    let id = StreamId(3);
    feed(&mut server, &[(Frame::Psh(id, 2), b"un"), (Frame::Psh(id, 4), b"re")]);
    server.write(id, b"last").unwrap();
    server.close(id);
    assert_eq!((server.read(id, &mut [0; 9]), server.write(id, b"more")), (Some(0), Err(Finished)));
    assert_eq!(server.input(b"ad"), Ok(2));
    assert_eq!(output(&mut server, now), [(Frame::Psh(id, 4), b"last".to_vec()), (Frame::Fin(id), Vec::new())]);
    feed(
        &mut server,
        &[(Frame::Psh(id, 1), b"x"), (Frame::Upd { stream: id, consumed: 4, window: 9 }, b""), (Frame::Fin(id), b"")],
    );
    assert_eq!((events(&mut server), commands(&mut server, now)), (vec![], vec![]));
}

#[test]
fn a_closed_stream_whose_peer_takes_nothing_is_given_up() {
    let config = Config::default();
    let mut client = Session::client(config.clone(), Instant::now());
    let id = client.open().unwrap();
    fill(&mut client, id);
    client.close(id);
    for _ in 0..2 {
        feed(&mut client, &[(Frame::Nop, b"")]);
        client.handle_timeout(client.poll_timeout().0 + config.keepalive_timeout).unwrap();
    }
    assert_eq!(commands(&mut client, Instant::now()), [Frame::Nop, Frame::Fin(id)]);
}

#[test]
fn item_23_an_idle_session_gives_signs_of_life_and_needs_them() {
    let start = Instant::now();
    let config = Config { keepalive_timeout: 35 * SECOND, ..Config::default() };
    let mut client = Session::client(config, start);
    feed(&mut client, &[(Frame::Nop, b"")]);
    let mut said = Vec::new();
    let over = loop {
        let (now, _) = client.poll_timeout();
        if let Err(error) = client.handle_timeout(now) {
            break (now - start, error);
        }
        said.extend(commands(&mut client, now).into_iter().map(|frame| ((now - start).as_secs(), frame)));
    };
    assert_eq!(said, [10, 20, 30, 40, 50, 60].map(|at| (at, Frame::Nop)));
    assert_eq!(over, (70 * SECOND, SessionError::Silent), "the first time it had been heard");
}

#[test]
fn item_24_a_client_without_an_answer_is_told() {
    let start = Instant::now();
    let mut client = Session::client(Config::default(), start);
    let id = client.open().unwrap();
    // The client sends nothing until it has a connection, which may take a while.
    client.handle_timeout(start + 20 * SECOND).unwrap();
    let asked = start + 21 * SECOND;
    assert_eq!(commands(&mut client, asked), [Frame::Nop, Frame::Syn(id)]);
    client.handle_timeout(asked + 14 * SECOND).unwrap();
    assert_eq!(client.poll_timeout(), (asked + ANSWER_TIMEOUT, "first frame"));
    assert_eq!(client.handle_timeout(asked + 15 * SECOND), Err(SessionError::NoAnswer));

    let mut other = Session::client(Config { version: Version::V1, ..Config::default() }, start);
    assert_eq!(other.input(&bytes(&[(Frame::Nop, b"")])), Err(FrameError::Version(2).into()));
}

#[test]
fn a_server_speaks_what_its_client_speaks() {
    for version in [Version::V1, Version::V2] {
        let now = Instant::now();
        let mut client = Session::client(Config { version, ..Config::default() }, now);
        let mut server = Session::server(Config::default(), now);
        let id = client.open().unwrap();
        let mut wire = BytesMut::new();
        server.handle_timeout(now + FIRST_FRAME_TIMEOUT - SECOND).unwrap();
        server.poll_output(now, usize::MAX, &mut wire);
        assert!(wire.is_empty(), "it does not know what to speak");
        client.poll_output(now, usize::MAX, &mut wire);
        server.input(&wire).unwrap();
        server.write(id, b"hello").unwrap();
        wire.clear();
        server.poll_output(now, usize::MAX, &mut wire);
        assert_eq!((server.version(), client.input(&wire)), (Some(version), Ok(13)));
    }
}

#[test]
fn control_frames_come_first_and_streams_take_turns() {
    let now = Instant::now();
    let mut server = server(Config::default(), &[3, 5]);
    feed(&mut server, &[(Frame::Psh(StreamId(5), 1), b"a")]);
    for id in [3, 5] {
        server.write(StreamId(id), &[0; 50_000]).unwrap();
    }
    server.finish(StreamId(3));
    server.read(StreamId(5), &mut [0]).unwrap();
    let psh = |id, len| Frame::Psh(StreamId(id), len);
    let upd = Frame::Upd { stream: StreamId(5), consumed: 1, window: 1 << 20 };
    assert_eq!(
        commands(&mut server, now),
        [upd, psh(3, 32_768), psh(5, 32_768), psh(3, 17_232), psh(5, 17_232)],
        "FIN waits for the peer's"
    );
}

#[test]
fn output_fits_the_room_there_is() {
    let now = Instant::now();
    let mut server = server(Config::default(), &[3]);
    server.write(StreamId(3), &[0; 1000]).unwrap();
    let mut lens = Vec::new();
    for room in [0, 15, 16, 500, 100_000] {
        let mut out = BytesMut::from(&b"before"[..]);
        server.poll_output(now, room, &mut out);
        lens.push(out.len() - 6);
    }
    assert_eq!(lens, [0, 0, 16, 500, 8 + 1000 - 8 - 492]);
}
