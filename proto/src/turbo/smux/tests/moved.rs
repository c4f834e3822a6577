//! Tests of saving a session and resuming it in another process.

use super::*;

#[test]
fn a_session_goes_on_from_the_middle_of_a_frame() {
    let now = Instant::now();
    let mut client = Session::client(Config::default(), now);
    let mut server = server(Config::default(), &[]);
    let id = client.open().unwrap();
    client.write(id, b"to the server").unwrap();
    let mut there = BytesMut::new();
    client.poll_output(now, usize::MAX, &mut there);
    server.input(&there[..20]).unwrap();
    assert_eq!(events(&mut server), [Event::Opened(id), Event::Readable(id)]);
    server.write(id, b"to the client").unwrap();

    let mut moved = Session::from_bytes(&server.to_bytes(), Config::default(), now).unwrap();
    assert!(moved.streams().eq([id]));
    moved.input(&there[20..]).unwrap();
    moved.write(id, b", moved").unwrap();
    let (mut back, mut buf) = (BytesMut::new(), [0; 100]);
    moved.poll_output(now, usize::MAX, &mut back);
    client.input(&back).unwrap();
    assert_eq!((moved.read(id, &mut buf), &buf[..13]), (Some(13), &b"to the server"[..]));
    assert_eq!((client.read(id, &mut buf), &buf[..20]), (Some(20), &b"to the client, moved"[..]));
}

#[test]
fn what_was_not_said_or_told_yet_is_said_and_told_by_the_other_process() {
    let now = Instant::now();
    let mut server = server(Config { streams_max: 2, half_close: true, ..Config::default() }, &[3]);
    feed(&mut server, &[(Frame::Psh(StreamId(3), 1), b"a"), (Frame::Syn(StreamId(5)), b""), (Frame::Syn(StreamId(7)), b"")]);
    server.read(StreamId(3), &mut [0]).unwrap();
    server.write(StreamId(3), b"b").unwrap();
    server.finish(StreamId(3));
    let mut moved = Session::from_bytes(&server.to_bytes(), Config::default(), now).unwrap();
    assert_eq!(events(&mut moved), [Event::Opened(StreamId(5))]);
    assert_eq!(moved.open(), Ok(StreamId(2)));
    let upd = Frame::Upd { stream: StreamId(3), consumed: 1, window: 1 << 20 };
    let expected = [Frame::Fin(StreamId(7)), upd, Frame::Syn(StreamId(2)), Frame::Psh(StreamId(3), 1), Frame::Fin(StreamId(3))];
    assert_eq!(commands(&mut moved, now), expected);
}

#[test]
fn what_is_no_session_is_refused() {
    let now = Instant::now();
    let read = |saved: &[u8]| Session::from_bytes(saved, Config::default(), now).map(|_| ());
    let mut client = Session::client(Config::default(), now);
    let id = client.open().unwrap();
    client.write(id, b"abc").unwrap();
    feed(&mut client, &[(Frame::Syn(StreamId(2)), b""), (Frame::Psh(StreamId(2), 1), b"a")]);
    client.input(&[2, 4, 8]).unwrap();
    let saved = client.to_bytes();
    assert_eq!(read(&saved), Ok(()));
    for len in 0..saved.len() {
        assert_eq!(read(&saved[..len]), Err(SavedError::Damaged), "{len} bytes");
    }
    assert_eq!(read(&[&saved[..], &[0]].concat()), Err(SavedError::Damaged));
    assert_eq!(read(&[2]), Err(SavedError::Format(2)));
    // Invalid values for the last local stream ID: one with the peer's parity, and one below that of an open
    // stream.
    for last in [4, 1] {
        let mut saved = saved.clone();
        saved[6] = last;
        assert_eq!(read(&saved), Err(SavedError::Damaged), "{last}");
    }
    let mut used_up = saved;
    used_up[3..7].fill(0xff);
    let mut used_up = Session::from_bytes(&used_up, Config::default(), now).unwrap();
    assert_eq!(used_up.open(), Err(OpenError::NoNames));
}
