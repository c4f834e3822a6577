//! A connection through a tunnel ends like a direct one: seeded sequences of writes, half-closes, early replies and resets.
//!
//! `SEED` chooses the sequences.

use std::io::{self, ErrorKind};

use causeway_client::tunnel::{Channel, Frame, FrameReader, FrameWriter};
use futures::future::try_join_all;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use socket2::SockRef;
use tokio::io::{AsyncWrite, Interest, duplex};
use tokio::time::sleep;

use super::*;

const CHUNK_LEN: usize = 65_536;
/// More than a receive buffer holds, and less than a tunnel does.
const REPLY_LEN: usize = 600_000;
/// More than all buffers on the path hold.
const UPLOAD_LEN: usize = 40_000_000;

/// What happens on one connection. One side, the closer, writes a last reply and leaves. The other side observes.
#[derive(Debug)]
struct Script {
    service_closes: bool,
    /// The lengths of the first writes: the observer's and the closer's, in turn.
    exchanges: Vec<[usize; 2]>,
    observer: Observer,
    reads_slowly: bool,
    reply_len: usize,
    resets: bool,
}

/// What the observer does with its own direction while the reply comes.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Observer {
    Waits,
    HalfCloses,
    /// Writes until that fails. The closer does not read it.
    Uploads,
}

#[derive(Debug, PartialEq)]
struct Observed {
    len: usize,
    is_clean: bool,
}

/// Every combination of the ways to end, with random writes.
fn scripts() -> anyhow::Result<Vec<Script>> {
    let mut random = StdRng::seed_from_u64(seed()?);
    let mut scripts = Vec::new();
    for observer in [Observer::Waits, Observer::HalfCloses, Observer::Uploads] {
        for bits in 0..8 {
            let reads_slowly = bits & 1 != 0;
            let rounds = random.random_range(1..4);
            let exchanges = (0..rounds).map(|_| [random_len(&mut random), random_len(&mut random)]).collect();
            let reply_len = if reads_slowly { random.random_range(REPLY_LEN..3_000_000) } else { random_len(&mut random) - 1 };
            scripts.push(Script {
                service_closes: bits & 2 != 0,
                exchanges,
                observer,
                reads_slowly,
                reply_len,
                resets: bits & 4 != 0,
            });
        }
    }
    Ok(scripts)
}

fn random_len(random: &mut StdRng) -> usize {
    let bits = random.random_range(0..18);
    random.random_range(1..=1 << bits)
}

fn data(len: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..251).collect();
    let mut data = period.repeat(len.div_ceil(period.len()));
    data.truncate(len);
    data
}

async fn exchange(mut from: impl AsyncWrite + Unpin, mut to: impl AsyncRead + Unpin, len: usize) -> anyhow::Result<()> {
    let sent = data(len);
    let mut received = vec![0; len];
    tokio::try_join!(from.write_all(&sent), to.read_exact(&mut received))?;
    ensure!(received == sent, "the data is corrupt");
    Ok(())
}

/// Returns once the data has left the socket, where a reset would destroy it.
async fn send(socket: &mut TcpStream, data: &[u8]) -> io::Result<()> {
    socket.set_nodelay(true)?;
    socket.write_all(data).await?;
    let socket = SockRef::from(&*socket);
    socket.set_tcp_notsent_lowat(1)?;
    TcpStream::from_std(socket.try_clone()?.into())?.writable().await
}

async fn reply_and_leave(mut socket: TcpStream, len: usize, resets: bool) -> anyhow::Result<()> {
    send(&mut socket, &data(len)).await?;
    Ok(if resets { socket.set_zero_linger() } else { socket.shutdown().await }?)
}

async fn upload(mut to: impl AsyncWrite + Unpin) -> ErrorKind {
    loop {
        if let Err(error) = to.write_all(&[0; CHUNK_LEN]).await {
            return error.kind();
        }
    }
}

async fn observe(mut from: impl AsyncRead + Unpin, is_slow: bool) -> anyhow::Result<Observed> {
    let mut received = Vec::new();
    let mut buffer = vec![0; CHUNK_LEN];
    let is_clean = loop {
        match from.read(&mut buffer).await {
            Ok(len @ 1..) => received.extend_from_slice(&buffer[..len]),
            end => break end.is_ok(),
        }
        if is_slow {
            sleep(Duration::from_millis(10)).await;
        }
    };
    ensure!(received == data(received.len()), "the reply is corrupt");
    Ok(Observed { len: received.len(), is_clean })
}

impl Script {
    /// `from` and `to` are the observer's. Dropping `to` must half-close.
    async fn play(
        &self,
        mut closer: TcpStream,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> anyhow::Result<Observed> {
        for [request, response] in &self.exchanges {
            exchange(&mut to, &mut closer, *request).await?;
            exchange(&mut closer, &mut from, *response).await?;
        }
        let reading = observe(from, self.reads_slowly);
        match self.observer {
            Observer::Waits => {}
            Observer::HalfCloses => {
                drop(to);
                ensure!(closer.read(&mut [0]).await? == 0, "data follows the half-close");
            }
            Observer::Uploads => {
                let closing = async {
                    closer.read_u8().await?;
                    reply_and_leave(closer, self.reply_len, self.resets).await
                };
                let (mut observed, failure, ()) = tokio::try_join!(reading, async { Ok(upload(&mut to).await) }, closing)?;
                // The kernel reports a reset to either the reader or the writer.
                observed.is_clean &= failure != ErrorKind::ConnectionReset;
                return Ok(observed);
            }
        }
        Ok(tokio::try_join!(reading, reply_and_leave(closer, self.reply_len, self.resets))?.0)
    }

    async fn on_sockets(&self, entry: SocketAddr, service: &TcpListener) -> anyhow::Result<Observed> {
        let (client, served) = open(entry, service).await?;
        let (closer, observer) = if self.service_closes { (served, client) } else { (client, served) };
        let (from, to) = observer.into_split();
        in_time(self.play(closer, from, to)).await.with_context(|| format!("{self:?}"))
    }

    async fn on_stdio(&self, mut connect: Child, service: &TcpListener) -> anyhow::Result<Observed> {
        let (served, _) = timeout(DEADLINE, service.accept()).await??;
        let from = connect.stdout.take().context("piped")?;
        let to = connect.stdin.take().context("piped")?;
        let observed = in_time(self.play(served, from, to)).await.with_context(|| format!("{self:?}"))?;
        let output = finished(connect).await?;
        if !output.status.success() {
            failed_with(&output, "the connection at the other end failed")?;
        }
        Ok(Observed { is_clean: output.status.success(), ..observed })
    }
}

async fn in_time<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    timeout(2 * DEADLINE, work).await.context("it hangs")?
}

/// Returns the client's and the service's socket of an established connection.
async fn open(entry: SocketAddr, service: &TcpListener) -> anyhow::Result<(TcpStream, TcpStream)> {
    let mut client = TcpStream::connect(entry).await?;
    let (mut served, _) = timeout(DEADLINE, service.accept()).await??;
    in_time(exchange(&mut client, &mut served, 1)).await?;
    Ok((client, served))
}

/// Runs the command `connect` with a listener, and returns the address of that.
async fn listen(user: &User, connect: &[&str]) -> anyhow::Result<(Child, SocketAddr)> {
    let mut child = user.spawn(&[connect, &["--listen", "127.0.0.1:0"]].concat())?;
    let line = read_line(child.stderr.as_mut().context("piped")?).await?;
    let entry = line.split_whitespace().last().unwrap_or_default().parse().context(line)?;
    Ok((child, entry))
}

fn descriptors(processes: &[Child]) -> anyhow::Result<usize> {
    processes.iter().map(|child| Ok(std::fs::read_dir(format!("/proc/{}/fd", pid(child)?.as_raw_pid()))?.count())).sum()
}

/// A command that carries streams, with a service at its other end.
struct Route<'a> {
    user: &'a User,
    connect: &'a [&'a str],
    entry: SocketAddr,
    service: &'a TcpListener,
}

/// Runs `test` for each command, and checks that it leaves no connection behind.
async fn on_every_route(test: impl AsyncFn(Route<'_>) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let services = try_join_all([ANY_PORT; 3].map(TcpListener::bind)).await?;
    let place = |index: usize| services[index].local_addr().map(|address| address.to_string());
    let turbo = format!("turbo.services=['test={}']", place(2)?);
    let cluster =
        Cluster::start(1, 1, &["tx3.listen=127.0.0.1:0", "turbo.on_derp_port=true", "turbo.clients=['everybody']", &turbo])
            .await?;
    let node = cluster.node("a-1");
    let user = User::new(cluster.dir(), "user")?.trusting(&cluster);
    user.login(&invite(&cluster, "user", Some(&node.listeners.derp)).await?).await?;
    let (exposed, address) = user.start(&["expose", &place(0)?]).await?;
    let (tx3_exposed, tx3_address) = user.start(&["tx3", "expose", "--anyone", &place(1)?, "--relay", &node.tx3]).await?;
    let commands = [
        (vec!["connect", &address], vec![exposed]),
        (vec!["tx3", "connect", &tx3_address], vec![tx3_exposed]),
        (vec!["turbo", "connect", &node.listeners.derp, "test"], vec![]),
    ];
    let run = async |((connect, mut processes), service): ((Vec<&str>, Vec<Child>), &TcpListener)| {
        let (listener, entry) = listen(&user, &connect).await?;
        processes.push(listener);
        let mut bystander = open(entry, service).await?;
        // The two side connections may not be open yet.
        let limit = descriptors(&processes)? + if connect[0] == "connect" { 4 } else { 0 };
        let context = format!("causeway {}, SEED={}", connect[0], seed()?);
        test(Route { user: &user, connect: &connect, entry, service }).await.context(context)?;
        in_time(exchange(&mut bystander.0, &mut bystander.1, 1)).await?;
        wait_for("connections to close", DEADLINE, async || Ok((descriptors(&processes)? <= limit).then_some(()))).await
    };
    try_join_all(commands.into_iter().zip(&services).map(run)).await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_ends_as_it_does_directly() -> anyhow::Result<()> {
    on_every_route(async |Route { user, connect, entry, service }| {
        for script in scripts()? {
            let direct = script.on_sockets(service.local_addr()?, service).await?;
            let tunnelled = script.on_sockets(entry, service).await?;
            // Closing with unread input sends a reset, which destroys the FIN if the kernel is still pacing that.
            let may_end_either_way = script.observer == Observer::Uploads && !script.resets;
            for observed in [&direct, &tunnelled] {
                ensure!(
                    observed.len == script.reply_len && (may_end_either_way || observed.is_clean != script.resets),
                    "directly {direct:?}, with --listen {tunnelled:?}: {script:?}"
                );
            }
            if script.service_closes {
                // The exit code covers both directions.
                let expected = Observed { is_clean: direct.is_clean && script.observer != Observer::Uploads, ..direct };
                let observed = script.on_stdio(user.spawn(connect)?, service).await?;
                ensure!(observed == expected, "on standard output {observed:?}: {script:?}");
            }
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reads_only_after_its_upload_gets_the_reply() -> anyhow::Result<()> {
    on_every_route(async |route| {
        let (mut client, served) = open(route.entry, route.service).await?;
        let request = vec![0; UPLOAD_LEN];
        let uploading = async { Ok(client.write_all(&request).await?) };
        tokio::try_join!(in_time(uploading), in_time(reply_and_leave(served, REPLY_LEN, true)))?;
        let observed = in_time(observe(client, false)).await?;
        ensure!(observed == Observed { len: REPLY_LEN, is_clean: false }, "{observed:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_reader_gets_a_reply_that_fills_every_buffer() -> anyhow::Result<()> {
    on_every_route(async |route| {
        let (mut client, mut served) = open(route.entry, route.service).await?;
        let mut sent = 0;
        for chunk in data(UPLOAD_LEN).chunks(CHUNK_LEN) {
            let Ok(done) = timeout(Duration::from_secs(2), send(&mut served, chunk)).await else { break };
            done?;
            sent += chunk.len();
        }
        served.set_zero_linger()?;
        drop(served);
        client.write_all(b"unread").await?;
        // The duration is the fault: it exceeds the timeout of an ordinary close.
        sleep(lasting(7, 70)).await;
        let observed = in_time(observe(client, false)).await?;
        ensure!(observed.len >= sent && !observed.is_clean, "{observed:?} of {sent} bytes");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writer_that_never_reads_is_reset() -> anyhow::Result<()> {
    on_every_route(async |route| {
        let (mut client, served) = open(route.entry, route.service).await?;
        in_time(reply_and_leave(served, REPLY_LEN, true)).await?;
        wait_for("a write to fail", 2 * DEADLINE, async || Ok(client.write_u8(0).await.err().map(drop))).await
    })
    .await
}

#[tokio::test]
async fn a_plain_stream_forwards_an_early_reply() -> anyhow::Result<()> {
    let service = TcpListener::bind(ANY_PORT).await?;
    let (mut socket, served) = open(service.local_addr()?, &service).await?;
    reply_and_leave(served, 1000, true).await?;
    socket.ready(Interest::ERROR).await?;
    let (stream, mut peer) = duplex(64);
    peer.write_all(b"unread").await?;
    let (forwarded, observed) = tokio::join!(Channel::Plain(stream).forward_socket(&mut socket), observe(peer, false));
    ensure!(forwarded.is_err() && observed?.len == 1000);
    Ok(())
}

/// A write sees the reset first, after which the socket reads the same with and without a FIN.
#[tokio::test]
async fn an_early_reply_ends_cleanly_only_if_a_fin_preceded_the_reset() -> anyhow::Result<()> {
    let service = TcpListener::bind(ANY_PORT).await?;
    for resets in [false, true] {
        let (mut socket, served) = open(service.local_addr()?, &service).await?;
        socket.write_all(b"unread").await?;
        reply_and_leave(served, 1000, resets).await?;
        socket.ready(Interest::ERROR).await?;
        let (stream, mut peer) = duplex(CHUNK_LEN);
        FrameWriter::new(&mut peer).send(Frame::Data(b"more")).await?;
        let receiving = async {
            let mut frames = FrameReader::new(peer);
            ensure!(frames.next().await? == Frame::Data(&data(1000)));
            ensure!(resets || frames.next().await? == Frame::End);
            ensure!(frames.next().await.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset));
            Ok(())
        };
        let (forwarded, received) = tokio::join!(Channel::Checked(stream).forward_socket(&mut socket), in_time(receiving));
        received?;
        ensure!(forwarded.is_err());
    }
    Ok(())
}

/// The sender exits with 0 on the acknowledgement, and the end of its session may cancel the forwarding.
#[tokio::test]
async fn acknowledged_data_outlives_the_forwarding() -> anyhow::Result<()> {
    let service = TcpListener::bind(ANY_PORT).await?;
    let (mut socket, mut served) = open(service.local_addr()?, &service).await?;
    served.shutdown().await?;
    let (stream, mut peer) = duplex(CHUNK_LEN);
    let sending = async {
        for frame in [Frame::Data(&data(REPLY_LEN)), Frame::End, Frame::Ack] {
            FrameWriter::new(&mut peer).send(frame).await?;
        }
        while FrameReader::new(&mut peer).next().await? != Frame::Ack {}
        Ok(())
    };
    tokio::select! {
        sent = in_time(sending) => sent?,
        forwarded = Channel::Checked(stream).forward_socket(&mut socket) => forwarded?,
    }
    drop(socket);
    let observed = in_time(observe(served, false)).await?;
    ensure!(observed == Observed { len: REPLY_LEN, is_clean: true }, "{observed:?}");
    Ok(())
}

/// An earlier release at either end may lose a reply, but only with an error.
pub(super) async fn complete_or_reset(host: &User, guest: &User) -> anyhow::Result<()> {
    let service = TcpListener::bind(ANY_PORT).await?;
    let (_exposed, address) = host.start(&["expose", &service.local_addr()?.to_string()]).await?;
    let (_listener, entry) = listen(guest, &["connect", &address]).await?;
    for script in scripts()? {
        let observed = script.on_sockets(entry, &service).await?;
        if observed.is_clean {
            ensure!(observed.len == script.reply_len && !script.resets, "{observed:?}: {script:?}");
        } else {
            ensure!(script.resets || script.observer == Observer::Uploads, "{observed:?}: {script:?}");
        }
    }
    Ok(())
}
