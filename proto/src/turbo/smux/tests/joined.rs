//! Two sessions joined in memory carry random traffic, whatever the schedule, and even if they move to another process in between.

use std::collections::BTreeMap;

use bytes::Buf as _;
use proptest::prelude::*;

use super::*;

/// What one side has done with one stream.
#[derive(Default)]
struct Traffic {
    written: Vec<u8>,
    read: Vec<u8>,
    is_ended: bool,
    /// Still to be written, once the schedule is over.
    left: usize,
}

struct Side {
    session: Session,
    config: Config,
    streams: BTreeMap<StreamId, Traffic>,
    /// Bytes in flight to this side.
    wire: Vec<u8>,
}

#[derive(Clone, Debug)]
enum Step {
    Open,
    Write(usize, usize),
    Read(usize, usize),
    /// The session outputs at most the first number of bytes, and its peer receives the second.
    Carry(usize, usize),
    Move,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => Just(Step::Open),
        4 => (0..8usize, 0..80_000usize).prop_map(|(stream, len)| Step::Write(stream, len)),
        4 => (0..8usize, 0..80_000usize).prop_map(|(stream, len)| Step::Read(stream, len)),
        8 => (0..100_000usize, 0..100_000usize).prop_map(|(room, len)| Step::Carry(room, len)),
        1 => Just(Step::Move),
    ]
}

impl Side {
    fn new(session: Session, config: &Config) -> Self {
        Self { session, config: config.clone(), streams: BTreeMap::new(), wire: Vec::new() }
    }

    fn nth(&self, index: usize) -> Option<StreamId> {
        self.streams.keys().copied().nth(index % self.streams.len().max(1))
    }

    /// Writes bytes that vary with the stream and the offset. Returns `false` if not all were accepted.
    fn write(&mut self, id: StreamId, len: usize) -> bool {
        let traffic = self.streams.get_mut(&id).unwrap();
        let at = traffic.written.len();
        let data: Vec<_> = (at..at + len).map(|at| (at * 7 + at / 256 + id.0 as usize) as u8).collect();
        let taken = self.session.write(id, &data).unwrap();
        traffic.written.extend(&data[..taken]);
        taken == len
    }

    /// `false` if there was nothing to read.
    fn read(&mut self, id: StreamId, len: usize) -> bool {
        let traffic = self.streams.get_mut(&id).unwrap();
        let mut buf = vec![0; len];
        let read = self.session.read(id, &mut buf);
        traffic.read.extend(&buf[..read.unwrap_or(0)]);
        traffic.is_ended |= len > 0 && read == Some(0);
        !traffic.is_ended && read.is_some_and(|read| read > 0)
    }

    /// Feeds the session up to `len` bytes in flight, and returns how many it consumed.
    fn take(&mut self, len: usize) -> usize {
        let taken = self.session.input(&self.wire[..len.min(self.wire.len())]).unwrap();
        self.wire.drain(..taken);
        taken
    }

    fn write_all(&mut self, id: StreamId) {
        while self.streams[&id].left > 0 {
            let (len, before) = (self.streams[&id].left.min(30_000), self.streams[&id].written.len());
            let is_taken = self.write(id, len);
            let traffic = self.streams.get_mut(&id).unwrap();
            traffic.left -= traffic.written.len() - before;
            if !is_taken {
                return;
            }
        }
        self.session.finish(id);
    }

    fn read_all(&mut self, id: StreamId) {
        while self.read(id, 10_000) {}
    }
}

fn say(from: &mut Side, to: &mut Side, room: usize) {
    let mut out = BytesMut::new();
    from.session.poll_output(Instant::now(), room, &mut out);
    assert!(out.len() <= room);
    to.wire.extend(out);
}

fn play(sides: &mut [Side; 2], actor: usize, step: Step) {
    let [one, two] = sides;
    let (actor, other) = if actor == 0 { (one, two) } else { (two, one) };
    match step {
        Step::Open => {
            if let Ok(id) = actor.session.open() {
                actor.streams.insert(id, Traffic::default());
            }
        }
        Step::Write(index, len) => {
            if let Some(id) = actor.nth(index) {
                actor.write(id, len);
            }
        }
        Step::Read(index, len) => {
            if let Some(id) = actor.nth(index) {
                actor.read(id, len);
            }
        }
        Step::Carry(room, len) => {
            say(actor, other, room);
            other.take(len);
        }
        Step::Move => {
            let saved = actor.session.to_bytes();
            actor.session = Session::from_bytes(&saved, actor.config.clone(), Instant::now()).unwrap();
            assert_eq!(actor.session.to_bytes(), saved);
            assert!(actor.session.streams().eq(actor.streams.keys().copied()), "whoever takes over knows the streams");
        }
    }
    for event in events(&mut actor.session) {
        if let Event::Opened(id) = event {
            actor.streams.insert(id, Traffic::default());
        }
    }
}

/// Runs both sides to completion, driven only by their events.
fn finish(sides: &mut [Side; 2], left: usize) {
    for side in sides.iter_mut() {
        for id in side.streams.keys().copied().collect::<Vec<_>>() {
            side.streams.get_mut(&id).unwrap().left = left;
            side.write_all(id);
            side.read_all(id);
        }
    }
    loop {
        let [one, two] = &mut *sides;
        say(one, two, 200_000);
        say(two, one, 200_000);
        let mut is_quiet = true;
        for side in sides.iter_mut() {
            is_quiet &= side.take(usize::MAX) == 0;
            for event in events(&mut side.session) {
                is_quiet = false;
                match event {
                    Event::Opened(id) => {
                        side.streams.insert(id, Traffic { left, ..Traffic::default() });
                        side.write_all(id);
                        side.read_all(id);
                    }
                    Event::Readable(id) => side.read_all(id),
                    Event::Writable(id) => side.write_all(id),
                }
            }
        }
        if is_quiet {
            return;
        }
    }
}

/// Each side's writers wait for window updates, which are queued behind the peer's data. That data must not fill the
/// session's buffer.
#[test]
fn many_streams_through_an_echo_do_not_lock_each_other_up() {
    const LEN: usize = 1_000_000;
    let now = Instant::now();
    // The client has the windows of upstream peers, and much data is in flight to the server.
    let mut client = Session::client(Config { stream_buffer: 65_536, ..Config::default() }, now);
    let mut server = Session::server(Config::default(), now);
    let mut streams: Vec<_> = (0..20).map(|_| (client.open().unwrap(), 0, 0, Vec::new())).collect();
    let (mut there, mut back, mut buf) = (BytesMut::new(), BytesMut::new(), vec![0; 100_000]);
    for _ in 0..10_000 {
        client.poll_output(now, 8_000_000_usize.saturating_sub(there.len()), &mut there);
        server.poll_output(now, 20_000_usize.saturating_sub(back.len()), &mut back);
        there.advance(server.input(&there).unwrap());
        back.advance(client.input(&back).unwrap());
        for (id, written, read, echo) in &mut streams {
            *written += client.write(*id, &vec![0; LEN - *written]).unwrap();
            *read += client.read(*id, &mut buf).unwrap_or(0);
            // The echo reads more only after it has written what it has.
            if echo.is_empty() {
                let len = server.read(*id, &mut buf).unwrap_or(0);
                echo.extend_from_slice(&buf[..len]);
            }
            let len = server.write(*id, echo).unwrap_or(0);
            echo.drain(..len);
        }
        if streams.iter().all(|(_, _, read, _)| *read == LEN) {
            return;
        }
    }
    panic!("it stands still");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn everything_arrives_whatever_the_schedule(
        version in prop_oneof![Just(Version::V1), Just(Version::V2)],
        stream_buffer in 1..200_000u32,
        session_buffer in 1000..500_000usize,
        steps in prop::collection::vec((0..2usize, step()), 0..60),
        left in 0..100_000usize,
    ) {
        let config = Config { version, half_close: true, stream_buffer, session_buffer, ..Config::default() };
        let now = Instant::now();
        let mut sides = [Session::client(config.clone(), now), Session::server(config.clone(), now)].map(|s| Side::new(s, &config));
        for (actor, step) in steps {
            play(&mut sides, actor, step);
        }
        finish(&mut sides, left);
        let [one, two] = &mut sides;
        prop_assert!(one.wire.is_empty() && two.wire.is_empty());
        prop_assert!(one.streams.keys().eq(two.streams.keys()));
        for (id, sent) in &one.streams {
            let got = &two.streams[id];
            prop_assert!(sent.is_ended && got.is_ended, "{:?} did not end", id);
            prop_assert!(sent.read == got.written && got.read == sent.written, "{:?} differs", id);
        }
        for side in &mut sides {
            side.streams.keys().for_each(|id| side.session.close(*id));
            prop_assert_eq!(side.session.streams().count(), 0);
        }
    }
}
