//! Every byte arrives, or both ends see an error: one seeded test for all commands that carry a stream.
//!
//! `SEED` chooses the data and the offsets at which the faults strike. [`super::ends`] has the faults of the two ends.

use causeway_tests_integration::cutting_proxy::{CuttingProxy, Faults, Outage};
use futures::future::{join_all, try_join_all};
use rand::rngs::StdRng;
use rand::{Rng as _, RngCore as _, SeedableRng as _};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::*;

const LEN: usize = 4_000_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Tx3,
    Turbo,
    Connect,
    Send,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// The reader stops reading.
    Pause,
    /// All TCP connections are reset.
    Cut,
    /// Nothing gets through for a while.
    BlackHole,
    /// Open connections go silent permanently, and new ones work.
    NewAddress,
    Restart,
    Drain,
    /// The service closes its sending side, and goes on receiving.
    HalfClose,
}

impl Kind {
    /// A tx3 stream ends with its TCP connection, and a Turbo Tunnel session with its node.
    fn survives(self, fault: Fault) -> bool {
        !matches!((self, fault), (Self::Tx3, Fault::Cut | Fault::NewAddress) | (Self::Tx3 | Self::Turbo, Fault::Restart))
    }
}

/// One stream: what is written to `input` comes out of `output`, by way of the service unless it is a file transfer.
struct Stream {
    kind: Kind,
    /// The processes that must exit with 0 if and only if everything has arrived.
    ends: Vec<Child>,
    input: ChildStdin,
    output: ChildStdout,
    service: Service,
    _exposed: Option<Child>,
    data: Vec<u8>,
    /// The fault strikes when this much has come out.
    offset: usize,
}

impl Stream {
    async fn open(kind: Kind, user: &User, relay: &str, service: Service, data: Vec<u8>, offset: usize) -> anyhow::Result<Self> {
        let (mut ends, exposed) = match kind {
            Kind::Tx3 => {
                let (exposed, address) = user.start(&["tx3", "expose", "--anyone", &service.address, "--relay", relay]).await?;
                (vec![user.spawn(&["tx3", "connect", &address])?], Some(exposed))
            }
            Kind::Turbo => (vec![user.spawn(&["turbo", "connect", relay, "echo"])?], None),
            Kind::Connect => {
                let (exposed, address) = user.start(&["expose", &service.address]).await?;
                (vec![user.spawn(&["connect", &address])?], Some(exposed))
            }
            Kind::Send => {
                let (sender, code) = user.start(&["send", "-"]).await?;
                (vec![sender, user.spawn(&["receive", &code, "--to", "-"])?], None)
            }
        };
        let input = ends.first_mut().and_then(|end| end.stdin.take()).context("piped")?;
        let output = ends.last_mut().and_then(|end| end.stdout.take()).context("piped")?;
        Ok(Self { kind, ends, input, output, service, _exposed: exposed, data, offset })
    }

    /// Carries the data. It reports `reached` at the offset, and neither reads on nor ends its input before `resume`.
    async fn carry(self, fault: Fault, reached: mpsc::Sender<()>, resume: &CancellationToken) -> anyhow::Result<()> {
        let Self { kind, ends, mut input, mut output, service, _exposed, data, offset } = self;
        let write = async {
            // A process that has failed takes no more.
            drop(input.write_all(&data).await);
            resume.cancelled().await;
            drop(input);
        };
        let read = async {
            let mut received = vec![0; offset];
            let head = output.read_exact(&mut received).await;
            reached.send(()).await?;
            resume.cancelled().await;
            head?;
            output.read_to_end(&mut received).await?;
            anyhow::Ok(received)
        };
        let received = tokio::join!(write, read).1;
        let outputs = try_join_all(ends.into_iter().map(finished)).await?;
        let messages: String = outputs.iter().map(errors).collect();
        let received = received.with_context(|| messages.clone())?;

        let expected = match (kind, fault) {
            (Kind::Send, _) => data.clone(),
            (_, Fault::HalfClose) => data[..offset].to_vec(),
            _ => [&data, TRAILER].concat(),
        };
        ensure!(expected.starts_with(&received), "the data is corrupt");
        let at_service = if kind == Kind::Send { Ok(data.clone()) } else { service.next_end().await? };
        if let Ok(bytes) = &at_service {
            ensure!(*bytes == data, "the service saw a clean close after {} bytes", bytes.len());
        }
        let is_complete = received == expected && at_service.is_ok();
        for output in &outputs {
            ensure!(output.status.success() == is_complete, "{} after {} bytes: {messages}", output.status, received.len());
        }
        ensure!(is_complete || !messages.is_empty(), "it fails without a message");
        ensure!(is_complete || !kind.survives(fault), "it does not survive: {messages}");
        Ok(())
    }
}

/// Applies `fault`, and lets the streams `resume`.
async fn strike(fault: Fault, cluster: &Cluster, proxy: &CuttingProxy, resume: &CancellationToken) -> anyhow::Result<()> {
    match fault {
        Fault::HalfClose => {}
        // The duration is the fault: nothing is being waited for.
        Fault::Pause => sleep(lasting(12, 70)).await,
        Fault::Cut => proxy.strike(Outage::Reset),
        Fault::NewAddress => proxy.strike(Outage::Abandon),
        Fault::BlackHole => {
            // Clients would otherwise bypass the proxy, because they have learned the node's own address.
            let node = Pid::from_raw(cluster.node_process("a-1")?.0.try_into()?).context("a pid")?;
            kill_process(node, Signal::STOP)?;
            proxy.strike(Outage::Freeze);
            resume.cancel();
            sleep(lasting(12, 150)).await;
            proxy.strike(Outage::Thaw);
            kill_process(node, Signal::CONT)?;
        }
        Fault::Restart => {
            cluster.stop("a-1").await?;
            cluster.start_node("a-1").await?;
        }
        Fault::Drain => {
            let drain = cluster.causeway_json("a-1", &["node", "drain", "a-1", "--without-lease", "--even-if-crowded"]);
            let draining = async {
                let log = &cluster.node("a-1").log;
                let has_begun = async || Ok(std::fs::read_to_string(log)?.contains("draining the node").then_some(()));
                wait_for("the drain to begin", DEADLINE, has_begun).await?;
                // Longer than streams get when a node stops.
                sleep(lasting(4, 20)).await;
                resume.cancel();
                Ok(())
            };
            let (report, ()) = tokio::try_join!(drain, draining)?;
            ensure!(report["cut_streams"] == 0, "{report}");
        }
    }
    resume.cancel();
    Ok(())
}

async fn complete_or_an_error(fault: Fault) -> anyhow::Result<()> {
    let seed = seed()?;
    let mut random = StdRng::seed_from_u64(seed ^ ((fault as u64) << 32));
    let mut plans = Vec::new();
    for kind in [Kind::Turbo, Kind::Connect, Kind::Send, Kind::Tx3] {
        let (mut data, offset) = (vec![0; LEN], random.random_range(1..LEN));
        random.fill_bytes(&mut data);
        let service = Service::closing_after(if fault == Fault::HalfClose { offset } else { usize::MAX }).await?;
        plans.push((kind, service, data, offset));
    }
    let services = format!("turbo.services=['echo={}']", plans[0].1.address);
    let sets =
        ["tx3.listen=127.0.0.1:0", "tx3.on_derp_port=true", "turbo.on_derp_port=true", "turbo.clients=['everybody']", &services];
    let cluster = Cluster::start(1, 1, &sets).await?;
    let proxy = CuttingProxy::start(ANY_PORT, cluster.node("a-1").listeners.derp.parse()?, Faults::default(), seed).await?;
    let (relay, user) = (proxy.address().to_string(), User::new(cluster.dir(), "user")?.trusting(&cluster));
    user.login(&invite(&cluster, "user", Some(&relay)).await?).await?;
    let open = |(kind, service, data, offset)| Stream::open(kind, &user, &relay, service, data, offset);
    let streams = try_join_all(plans.into_iter().map(open)).await?;

    let (count, resume, (reached, mut arrivals)) = (streams.len(), CancellationToken::new(), mpsc::channel(streams.len()));
    let carry = async |stream: Stream| {
        let context = format!("{:?} under {fault:?} at offset {}, SEED={seed}", stream.kind, stream.offset);
        let carried = timeout(lasting(100, 400), stream.carry(fault, reached.clone(), &resume)).await;
        carried.context("it hangs").and_then(|carried| carried).context(context)
    };
    let (resumable, others): (Vec<_>, Vec<_>) = streams.into_iter().partition(|stream| stream.kind.survives(fault));
    let resumable = async {
        let verdicts = join_all(resumable.into_iter().map(&carry)).await;
        if fault == Fault::NewAddress {
            // The proxy's kernel still acknowledges what TCP sends on the old connections. A real peer resets them.
            proxy.strike(Outage::Reset);
        }
        verdicts
    };
    let striking = async {
        for _ in 0..count {
            timeout(DEADLINE, arrivals.recv()).await.context("a stream does not reach its offset")?;
        }
        strike(fault, &cluster, &proxy, &resume).await
    };
    let (struck, resumable, others) = tokio::join!(striking, resumable, join_all(others.into_iter().map(&carry)));
    let verdicts = [struck].into_iter().chain(resumable).chain(others);
    let failures: Vec<_> = verdicts.filter_map(|verdict| Some(format!("{:#}", verdict.err()?))).collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_reports_the_stream_that_it_cuts_at_its_deadline() -> anyhow::Result<()> {
    let (cluster, service) =
        (Cluster::start(2, 1, &["tx3.listen=127.0.0.1:0", "tx3.on_derp_port=true"]).await?, Service::start().await?);
    let (relay, user) = (&cluster.node("b-1").listeners.derp, User::new(cluster.dir(), "user")?.trusting(&cluster));
    let (_exposed, address) = user.start(&["tx3", "expose", "--anyone", &service.address, "--relay", relay]).await?;
    let mut connect = user.spawn(&["tx3", "connect", &address])?;
    round_trip(&mut connect).await?;

    let report = cluster.causeway_json("a-1", &["node", "drain", "b-1", "--without-lease", "--even-if-crowded"]).await?;
    ensure!(report["cut_streams"] == 1, "{report}");
    let output = exited(connect).await?;
    ensure!(!output.status.success() && !errors(&output).is_empty(), "{output:?}");
    ensure!(service.next_end().await?.is_err(), "the service saw a clean close");
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

faults! {
    complete_or_an_error;
    a_paused_reader: Pause,
    a_cut: Cut,
    a_black_hole: BlackHole,
    a_new_address: NewAddress,
    a_relay_restart: Restart,
    a_drain: Drain,
    a_half_close: HalfClose,
}
