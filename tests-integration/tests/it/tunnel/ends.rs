//! Exit code 0 means identical data under the reported names, whatever happens at the two ends.
//!
//! Everything passes through a slow round-robin balancer. `SEED` chooses the data and the offsets at which the faults strike.

use std::collections::BTreeMap;

use causeway_tests_integration::cutting_proxy::{CuttingProxy, Faults};
use futures::future::try_join_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, RngCore as _, SeedableRng as _};
use rustix::process::{Signal, kill_process_group};
use serde_json::Value;

use super::*;

/// More than all buffers on the path hold.
const LARGE_LEN: usize = 40_000_000;
/// Enough for a fault to strike in the middle.
const SMALL_LEN: usize = 10_000_000;
const OFFSET_MAX: usize = 500_000;
/// 4 Mbit/s.
const SLOW: Option<u32> = Some(500_000);

struct Site {
    cluster: Cluster,
    balancer: CuttingProxy,
    user: User,
}

impl Site {
    async fn start() -> anyhow::Result<Self> {
        let cluster = Cluster::start(2, 1, &[]).await?;
        let nodes = [cluster.node("a-1").listeners.derp.parse()?, cluster.node("b-1").listeners.derp.parse()?];
        let (balancer, user) =
            (CuttingProxy::start(ANY_PORT, nodes[0], Faults::default(), 0).await?, User::new(cluster.dir(), "user")?);
        balancer.lead_to(&nodes);
        balancer.limit(SLOW);
        user.login(&invite(&cluster, "user", Some(&balancer.address().to_string())).await?).await?;
        Ok(Self { cluster, balancer, user })
    }

    fn under_nohup(&self, arguments: &[&str]) -> anyhow::Result<Child> {
        Ok(self.user.prepare(std::process::Command::new("nohup")).arg(self.user.programs.causeway()).args(arguments).spawn()?)
    }

    /// Starts `cat | causeway ARGUMENTS` in a process group, as a shell does.
    fn pipeline(&self, arguments: &[&str]) -> anyhow::Result<(Child, Child)> {
        let mut producer = self.user.prepare(std::process::Command::new("cat")).process_group(0).spawn()?;
        let pipe: Stdio = producer.stdout.take().context("piped")?.try_into()?;
        let mut command = self.user.prepare(std::process::Command::new(self.user.programs.causeway()));
        let consumer = command.args(arguments).stdin(pipe).process_group(pid(&producer)?.as_raw_pid()).spawn()?;
        Ok((producer, consumer))
    }

    async fn finish(self) -> anyhow::Result<()> {
        self.cluster.finish(&["a-1", "b-1"], &Expected::default()).await
    }
}

fn random_bytes(random: &mut StdRng, len: usize) -> Vec<u8> {
    let mut data = vec![0; len];
    random.fill_bytes(&mut data);
    data
}

/// The signal also kills the producer, whose end of input races with it.
#[tokio::test(flavor = "multi_thread")]
async fn a_signal_to_a_pipeline_never_looks_like_its_end() -> anyhow::Result<()> {
    let (site, service, mut random) = (Site::start().await?, Service::start().await?, StdRng::seed_from_u64(seed()?));
    let (_exposed, address) = site.user.start(&["expose", &service.address]).await?;
    let interrupt = async |name: String, data: Vec<u8>, stop: Signal| {
        std::fs::write(site.user.home.join(&name), "good")?;
        let (mut producer, sender) = site.pipeline(&["send", "-"])?;
        let (sender, code) = started(sender).await?;
        let receiver = site.user.spawn(&["receive", &code, "--overwrite", "--to", &name])?;
        producer.stdin.as_mut().context("piped")?.write_all(&data).await?;
        has_grown(&site.user.home.join(format!("{name}.causeway-part/data/stdin")), data.len() as u64).await?;
        kill_process_group(pid(&producer)?, stop)?;
        failed_with(&finished(sender).await?, "not delivered")?;
        failed_with(&finished(receiver).await?, "was stopped")?;
        ensure!(std::fs::read(site.user.home.join(&name))? == b"good", "{stop:?} has replaced the file");
        let kept = std::fs::read(site.user.home.join(format!("{name}.causeway-part/data/stdin")))?;
        ensure!(kept == data, "the incomplete data is not kept");
        let (mut sender, code) = site.user.start(&["send", "-"]).await?;
        sender.stdin.take().context("piped")?.write_all(b"next").await?;
        let output = site.user.run(&["receive", &code, "--overwrite", "--to", &name], b"").await?;
        ensure!(output.status.success() && errors(&output).contains("of an earlier download"), "{output:?}");
        ensure!(std::fs::read(site.user.home.join(&name))? == b"next", "the next stream is mixed with it");

        let (mut producer, mut connect) = site.pipeline(&["connect", &address])?;
        connect.stdin = producer.stdin.take();
        round_trip(&mut connect).await?;
        kill_process_group(pid(&producer)?, stop)?;
        ensure!(!exited(connect).await?.status.success(), "connect succeeds after {stop:?}");
        ensure!(service.next_end().await?.is_err(), "the service saw a clean close after {stop:?}");
        Ok(())
    };
    let tries = (0..8).map(|number| {
        let (len, stop) = (random.random_range(1..OFFSET_MAX), [Signal::INT, Signal::TERM].choose(&mut random).copied());
        interrupt(format!("dump{number}"), random_bytes(&mut random, len), stop.expect("there are two"))
    });
    try_join_all(tries).await?;
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_ignores_a_hangup_under_nohup_and_reports_the_loss_of_either_end() -> anyhow::Result<()> {
    let (site, service) = (Site::start().await?, Service::start().await?);
    let (mut exposed, address) = started(site.under_nohup(&["expose", &service.address])?).await?;
    let mut connect = site.under_nohup(&["connect", &address])?;
    round_trip(&mut connect).await?;
    signal(&exposed, Signal::HUP).and(signal(&connect, Signal::HUP))?;
    site.user.reaches(&address).await?;
    service.next_end().await??;
    round_trip(&mut connect).await?;

    drop(connect.stdout.take());
    connect.stdin.as_mut().context("piped")?.write_all(b"unread").await?;
    failed_with(&exited(connect).await?, "standard output")?;
    ensure!(service.next_end().await?.is_err(), "the service saw a clean close");

    let mut connect = site.user.spawn(&["connect", &address])?;
    round_trip(&mut connect).await?;
    exposed.kill().await?;
    announces(&mut connect, "connection lost: waiting").await?;
    let _exposed = site.user.start(&["expose", &service.address]).await?;
    failed_with(&exited(connect).await?, "it was restarted")?;
    site.finish().await
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    ClosedOutput,
    Hangup,
    SecondReceiver,
    StoppedSender,
    KilledSender,
    StoppedReceiver,
    KilledReceiver,
    ChangingSource,
    CaseInsensitiveDisk,
    FullDisk,
}

/// Mounts a file system in a namespace of its own, until the process loses its input. Returns a path that leads there.
async fn mount(user: &User, command: &str) -> anyhow::Result<(Child, PathBuf)> {
    let script = format!("mkdir disk && {{ {command} disk; }} >&2 && echo /proc/$$/root$PWD/disk && cat; umount -l disk");
    let holder =
        user.prepare(std::process::Command::new("unshare")).args(["-m", "sh", "-c", &script]).kill_on_drop(false).spawn()?;
    started(holder).await.map(|(holder, path)| (holder, path.into()))
}

/// The transfer of a directory.
struct Transfer<'a> {
    site: &'a Site,
    to: PathBuf,
    /// By their paths in the transfer.
    files: BTreeMap<&'static str, Vec<u8>>,
}

impl Transfer<'_> {
    async fn send(&self) -> anyhow::Result<(Child, String)> {
        let mut sender = self.site.under_nohup(&["-o", "jsonl", "send", "tree"])?;
        let ready: Value = serde_json::from_str(&read_line(sender.stdout.as_mut().context("piped")?).await?)?;
        Ok((sender, ready["code"].as_str().context("a code")?.to_owned()))
    }

    fn receive(&self, code: &str) -> anyhow::Result<Child> {
        self.site.under_nohup(&["-o", "jsonl", "receive", code, "--to", &self.to.to_string_lossy()])
    }

    /// Applies `fault` at `offset`, and restarts what has ended, as a user would. Returns the sender and the receiver.
    async fn strike(&self, fault: Fault, offset: usize) -> anyhow::Result<[Child; 2]> {
        let (mut sender, code) = self.send().await?;
        let (mut receiver, home) = (self.receive(&code)?, &self.site.user.home);
        has_grown(&self.to.join("tree.causeway-part/data/tree/large"), offset as u64).await?;
        match fault {
            Fault::CaseInsensitiveDisk => {}
            Fault::ClosedOutput => {
                drop((sender.stdout.take(), receiver.stdout.take(), sender.stderr.take(), receiver.stderr.take()))
            }
            Fault::Hangup => signal(&sender, Signal::HUP).and(signal(&receiver, Signal::HUP))?,
            Fault::SecondReceiver => {
                failed_with(&self.site.user.run(&["receive", &code, "--to", "other"], b"").await?, "another receiver")?;
            }
            Fault::StoppedSender => {
                signal(&sender, Signal::INT)?;
                failed_with(&finished(sender).await?, "not delivered")?;
                failed_with(&finished(receiver).await?, "`causeway send` was stopped")?;
                let (sender, code) = self.send().await?;
                return Ok([sender, self.receive(&code)?]);
            }
            Fault::KilledSender => {
                sender.kill().await?;
                self.site.balancer.limit(None);
                let (sender, code) = self.send().await?;
                let successor = self.receive(&code)?;
                failed_with(&finished(receiver).await?, "taken over")?;
                return Ok([sender, successor]);
            }
            Fault::StoppedReceiver | Fault::KilledReceiver => {
                signal(&receiver, if fault == Fault::KilledReceiver { Signal::KILL } else { Signal::TERM })?;
                ensure!(!finished(receiver).await?.status.success() && !self.to.join("tree").exists());
                receiver = self.receive(&code)?;
            }
            Fault::ChangingSource => {
                std::fs::write(home.join("tree/.swap"), "").and_then(|()| std::fs::remove_file(home.join("tree/.swap")))?;
                std::fs::write(home.join("tree/z"), "changed")?;
            }
            Fault::FullDisk => {
                ensure!(std::fs::write(self.to.join("filler"), vec![1; 2 * LARGE_LEN]).is_err(), "the disk is not full");
                failed_with(&finished(receiver).await?, "No space left")?;
                announces(&mut sender, "No space left").await?;
                std::fs::remove_file(self.to.join("filler"))?;
                receiver = self.receive(&code)?;
            }
        }
        Ok([sender, receiver])
    }

    /// Compares the destination with what one end has reported. Returns the kinds of its reports.
    fn verify(&self, output: &Output) -> anyhow::Result<Vec<String>> {
        let events = serde_json::Deserializer::from_slice(&output.stdout).into_iter().collect::<Result<Vec<Value>, _>>()?;
        let (mut reports, mut arrived) = (Vec::new(), 0);
        for (name, content) in &self.files {
            let report = events.iter().find(|event| event["file"] == *name).unwrap_or(&Value::Null);
            reports.extend(report["event"].as_str().map(str::to_owned));
            if report["event"] != "skipped" {
                let path = self.to.join(report["to"].as_str().unwrap_or(name));
                ensure!(std::fs::read(path).is_ok_and(|copy| copy == *content), "{name} differs: {}", errors(output));
                arrived += 1;
            }
        }
        ensure!(output.status.success() == (arrived == self.files.len()), "{}: {}", output.status, errors(output));
        ensure!(self.to.read_dir()?.count() == 1 && self.to.join("tree").read_dir()?.count() == arrived, "other files are left");
        Ok(reports)
    }
}

async fn identical_or_reported(fault: Fault) -> anyhow::Result<()> {
    if !causeway_tests_integration::netns::is_available() {
        return Ok(());
    }
    let (site, mut random) = (Site::start().await?, StdRng::seed_from_u64(seed()? ^ ((fault as u64) << 32)));
    let disk = match fault {
        Fault::CaseInsensitiveDisk => "truncate -s 64M image && mkfs.exfat image && mount -t exfat-fuse -o loop image",
        _ => "mount -t tmpfs -o size=64M tmpfs",
    };
    let (_holder, to) = mount(&site.user, disk).await?;
    let len = if matches!(fault, Fault::KilledSender | Fault::ChangingSource) { LARGE_LEN } else { SMALL_LEN };
    let files = [("tree/A.h", 100), ("tree/a.h", 100), ("tree/large", len), ("tree/z", 100)];
    let transfer = Transfer { site: &site, to, files: files.map(|(name, len)| (name, random_bytes(&mut random, len))).into() };
    std::fs::create_dir(site.user.home.join("tree"))?;
    transfer.files.iter().try_for_each(|(name, content)| std::fs::write(site.user.home.join(name), content))?;

    let ends = transfer.strike(fault, random.random_range(1..OFFSET_MAX)).await?;
    site.balancer.limit(None);
    for output in try_join_all(ends.map(finished)).await? {
        let reports = transfer.verify(&output)?;
        match fault {
            Fault::ChangingSource => ensure!(reports == ["skipped"], "{reports:?}"),
            Fault::CaseInsensitiveDisk => ensure!(reports == ["renamed"], "{reports:?}"),
            _ => ensure!(reports.is_empty(), "{reports:?}"),
        }
    }
    site.finish().await
}

faults! {
    identical_or_reported;
    closed_output: ClosedOutput,
    a_hangup_under_nohup: Hangup,
    a_second_receiver: SecondReceiver,
    a_stopped_sender: StoppedSender,
    a_killed_sender: KilledSender,
    a_stopped_receiver: StoppedReceiver,
    a_killed_receiver: KilledReceiver,
    a_changing_source: ChangingSource,
    a_case_insensitive_disk: CaseInsensitiveDisk,
    a_full_disk: FullDisk,
}
