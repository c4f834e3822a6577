//! Tests that each limit of an smux session is enforced.

use super::*;
use crate::turbo::smux::stream::UNSENT_LEN_MAX;

#[test]
fn item_26_streams_above_the_limit_are_ended_at_once() {
    let now = Instant::now();
    let mut server = server(Config { streams_max: 2, ..Config::default() }, &[3, 5]);
    assert_eq!(server.open(), Err(OpenError::TooManyStreams));
    feed(&mut server, &[(Frame::Syn(StreamId(7)), b""), (Frame::Psh(StreamId(7), 1), b"a"), (Frame::Syn(StreamId(9)), b"")]);
    assert_eq!(server.input(&bytes(&[(Frame::Syn(StreamId(11)), b"")])), Err(SessionError::TooManyStreams));
    assert_eq!(commands(&mut server, now), [Frame::Fin(StreamId(7)), Frame::Fin(StreamId(9))]);
    server.close(StreamId(3));
    assert_eq!(commands(&mut server, now), [Frame::Fin(StreamId(3))]);
    assert_eq!(server.open(), Ok(StreamId(2)), "there is room again");
}

#[test]
fn item_26_a_session_with_unread_data_takes_no_more() {
    let mut server = server(Config { session_buffer: 1000, keepalive_timeout: SECOND, ..Config::default() }, &[3, 5]);
    let wire = bytes(&[(Frame::Psh(StreamId(3), 900), &[1; 900]), (Frame::Psh(StreamId(5), 900), &[2; 900])]);
    let taken = server.input(&wire).unwrap();
    assert_eq!((taken, server.input(&wire[taken..])), (8 + 900 + 8 + 100, Ok(0)));
    // It cannot tell that the peer is silent.
    for _ in 0..3 {
        server.handle_timeout(server.poll_timeout().0).unwrap();
    }
    assert_eq!(server.read(StreamId(3), &mut [0; 300]), Some(300));
    assert_eq!(server.input(&wire[taken..]), Ok(300));
    server.close(StreamId(5));
    assert_eq!(server.input(&wire[taken + 300..]), Ok(500), "data that nobody reads needs no room");
}

#[test]
fn item_26_a_stream_keeps_no_more_than_its_window() {
    let mut server = server(Config { stream_buffer: 300_000, ..Config::default() }, &[3]);
    let data = vec![0; 60_000];
    let wire = bytes(&[(Frame::Psh(StreamId(3), 60_000), &data[..]); 6]);
    // A peer that sends more than it may stalls itself.
    assert_eq!(server.input(&wire), Ok(5 * 60_008 + 8));
}

#[test]
fn item_26_windows_fill_half_of_the_sessions_buffer() {
    let ids: Vec<_> = (0..20).map(|n| 3 + 2 * n).collect();
    let mut server = server(Config::default(), &ids);
    let mut read = |id| {
        feed(&mut server, &[(Frame::Psh(StreamId(id), 1), b"a")]);
        server.read(StreamId(id), &mut [0]);
        match commands(&mut server, Instant::now())[..] {
            [Frame::Upd { window, .. }] => window,
            ref other => panic!("{other:?}"),
        }
    };
    let windows: Vec<_> = ids.iter().map(|id| read(*id)).collect();
    assert_eq!(windows[..4], [1 << 20, 1 << 19, 1 << 18, 1 << 17]);
    assert_eq!(windows[19], 16_384, "a stream always gets on");
    assert!(windows.iter().sum::<u32>() <= (2 << 20) + 20 * 16_384);
    ids.iter().for_each(|id| server.close(StreamId(*id)));
    output(&mut server, Instant::now());
    feed(&mut server, &[(Frame::Syn(StreamId(1)), b""), (Frame::Psh(StreamId(1), 1), b"a")]);
    server.read(StreamId(1), &mut [0]);
    let upd = Frame::Upd { stream: StreamId(1), consumed: 1, window: 1 << 20 };
    assert_eq!(commands(&mut server, Instant::now()), [upd], "what is closed needs none");
}

#[test]
fn item_26_a_stream_takes_no_more_than_it_keeps() {
    let mut server = server(Config::default(), &[3]);
    let id = StreamId(3);
    assert_eq!(server.write(id, &[0; UNSENT_LEN_MAX - 1]), Ok(UNSENT_LEN_MAX - 1));
    assert_eq!((server.write(id, b"ab"), server.write(id, b"b")), (Ok(1), Ok(0)));
    assert_eq!(events(&mut server), []);
    output(&mut server, Instant::now());
    assert_eq!(events(&mut server), [Event::Writable(id)]);
}

#[test]
fn item_26_a_client_that_says_nothing_is_not_waited_for() {
    let start = Instant::now();
    let mut server = Session::server(Config::default(), start);
    assert_eq!(server.input(&[2, 3, 0]), Ok(3));
    assert_eq!(server.poll_timeout(), (start + 10 * SECOND, "sign of life"));
    assert_eq!(server.handle_timeout(start + 10 * SECOND), Err(SessionError::NoAnswer));
}

#[test]
fn buffers_give_their_memory_back() {
    let mut stream = stream::Stream::new(StreamId(3), Version::V2);
    stream.received.extend([0; 200_000]);
    while stream.read(&mut [0; 1000]).is_some() {
        assert!(stream.received.capacity() <= 4096.max(4 * stream.received.len() + 4), "{}", stream.received.len());
    }
    assert!(stream.received.capacity() <= 4096);
}
