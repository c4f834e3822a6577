//! Machines that start with a nonce, and are given the mesh key: real processes of both sides, killed, lied to and listened to.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::enrolment::{Channel, server_config};
use causeway_ops::internals::ready::NodeReady;
use causeway_proto::enrolment::{Message, Nonce};
use causeway_proto::key::MeshKey;
use causeway_tests_integration::cluster::wait_for;
use causeway_tests_integration::files::write_private;
use causeway_tests_integration::metrics::Scrape;
use causeway_tests_integration::programs::Programs;
use rand::Rng;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};
use tokio_rustls::TlsAcceptor;

const DEADLINE: Duration = Duration::from_secs(30);

/// A machine as a cloud starts it: with a configuration and a nonce.
struct Machine {
    name: &'static str,
    dir: PathBuf,
    nonce: Nonce,
    process: Option<Child>,
}

impl Machine {
    fn new(dir: &tempfile::TempDir, name: &'static str, region: u64) -> anyhow::Result<Self> {
        let (dir, seeds) = (dir.path().join(name), dir.path().join("seeds.json"));
        std::fs::create_dir(&dir)?;
        let path = dir.display();
        let config = format!(
            "name = '{name}'\nadmission.open = true\ndata_dir = '{path}/data'\n[enrolment]\nnonce_file = '{path}/nonce'\n[region]\nid = {region}\ncode = 'r{region}'\n\
             [advertise]\nhost_name = 'localhost'\nipv4 = '127.0.0.1'\n[tls]\nself_signed = true\n[derp]\nlisten = '127.0.0.1:0'\n\
             plain_http_listen = ''\n[stun]\nlisten = '127.0.0.1:0'\n[mesh]\nlisten = '127.0.0.1:0'\n[metrics]\nlisten = '127.0.0.1:0'\n\
             [raft]\nprofile = 'lan'\n[discovery]\nfile = '{}'\n",
            seeds.display()
        );
        std::fs::write(dir.join("node.toml"), config)?;
        let nonce = Nonce::from_bytes(rand::random());
        write_private(&dir.join("nonce"), &digits(&nonce))?;
        Ok(Self { name, dir, nonce, process: None })
    }

    fn start(&mut self) -> anyhow::Result<()> {
        let log = std::fs::File::create(self.dir.join("log"))?;
        let mut command = Command::new(Programs::get()?.causewayd());
        command.arg("--config").arg(self.dir.join("node.toml")).arg("--ready-file").arg(self.dir.join("ready.json"));
        self.process = Some(command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?);
        Ok(())
    }

    async fn kill(&mut self) -> anyhow::Result<()> {
        self.process.take().context("it runs")?.kill().await?;
        Ok(())
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Its mesh port, once it waits there.
    async fn waits(&self) -> anyhow::Result<String> {
        let waits = wait_for("the machine to wait", DEADLINE, async || {
            let log = self.log();
            let line = log.lines().find(|line| line.contains("waiting for the mesh key"));
            Ok(line.and_then(|line| line.split("mesh=").nth(1)?.split_whitespace().next().map(str::to_owned)))
        });
        waits.await.with_context(|| self.log())
    }

    async fn serves(&self) -> anyhow::Result<NodeReady> {
        let pid = self.process.as_ref().and_then(Child::id);
        let serves = wait_for("the machine to serve", DEADLINE, async || {
            Ok(NodeReady::read(&self.dir.join("ready.json"))?.filter(|ready| Some(ready.pid) == pid))
        });
        serves.await.with_context(|| self.log())
    }

    /// What an operator types who knows the nonce.
    fn enrol(&self, address: &str, nonce: &Nonce, key: &MeshKey, wait: &str) -> anyhow::Result<Command> {
        let (nonce_file, key_file) = (self.dir.join("typed.nonce"), self.dir.join("typed.key"));
        std::fs::write(&nonce_file, digits(nonce))?;
        std::fs::write(&key_file, key.expose_hex())?;
        let mut command = Command::new(Programs::get()?.causeway());
        command.args(["node", "enrol", self.name, "--internal", address, "--wait", wait]);
        command.args(["--incarnation", &nonce.incarnation().to_string()]).arg("--nonce-file").arg(nonce_file);
        command.arg("--mesh-key-file").arg(key_file).stdin(Stdio::null()).kill_on_drop(true);
        Ok(command)
    }

    async fn enrolled(&self, address: &str, nonce: &Nonce, key: &MeshKey, wait: &str) -> anyhow::Result<(Option<i32>, String)> {
        let Output { status, stdout, stderr } = self.enrol(address, nonce, key, wait)?.output().await?;
        Ok((status.code(), format!("{}{}", String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr))))
    }

    /// Nothing that it said or left behind gives a secret away.
    fn has_told_nothing(&self, key: &MeshKey) -> anyhow::Result<()> {
        let log = self.log();
        ensure!(!log.contains(&digits(&self.nonce)) && !log.contains(&key.expose_hex()), "a secret is in: {log}");
        ensure!(!self.dir.join("nonce").exists(), "the nonce is still there");
        Ok(())
    }
}

fn digits(nonce: &Nonce) -> String {
    data_encoding::HEXLOWER.encode(nonce.expose_bytes())
}

#[tokio::test(flavor = "multi_thread")]
async fn machines_without_a_secret_are_enrolled_and_form_a_fleet() -> anyhow::Result<()> {
    let (dir, key) = (tempfile::tempdir()?, MeshKey::generate());
    let mut machines = [Machine::new(&dir, "a-1", 901)?, Machine::new(&dir, "b-1", 902)?, Machine::new(&dir, "c-1", 903)?];
    machines.iter_mut().try_for_each(Machine::start)?;
    let mut addresses = Vec::new();
    for machine in &machines {
        addresses.push(machine.waits().await?);
    }
    std::fs::write(dir.path().join("seeds.json"), serde_json::to_vec(&addresses)?)?;
    let mut sockets = Vec::new();
    for (machine, address) in machines.iter().zip(&addresses) {
        let (code, said) = machine.enrolled(address, &machine.nonce, &key, "20s").await?;
        ensure!(code == Some(0) && said.contains("is enrolled"), "{code:?}: {said}");
        let ready = machine.serves().await?;
        ensure!(ready.listeners.mesh == *address, "peers were told {address}, and it is {}", ready.listeners.mesh);
        sockets.push(ready.listeners.operator_socket);
    }
    let ask = async |arguments: &[&str]| {
        let mut command = Command::new(Programs::get()?.causeway());
        let output = command.arg("--socket").arg(&sockets[0]).args(arguments).output().await?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    ask(&["cluster", "init", "--expect", "3"]).await?;
    ask(&["cluster", "status", "--wait", "healthy=30s"]).await?;

    // Again, as another machine of that name, and by somebody with another mesh key.
    let (machine, address) = (&machines[1], &addresses[1]);
    let (code, said) = machine.enrolled(address, &machine.nonce, &key, "20s").await?;
    ensure!(code == Some(0) && said.contains("was already enrolled"), "{code:?}: {said}");
    let (code, said) = machine.enrolled(address, &Nonce::from_bytes([1; 32]), &key, "20s").await?;
    ensure!(code == Some(2) && said.contains(&machine.nonce.incarnation().to_string()), "{code:?}: {said}");
    let (code, said) = machine.enrolled(address, &machine.nonce, &MeshKey::generate(), "20s").await?;
    ensure!(code == Some(4), "{code:?}: {said}");
    machines.iter().try_for_each(|machine| machine.has_told_nothing(&key))
}

/// Ends TLS with a certificate of its own and passes every message on, both ways. Returns what it read.
async fn listen_in(listener: TcpListener, address: String) -> anyhow::Result<Vec<Message>> {
    let (socket, _) = listener.accept().await?;
    let mut operator = Channel::new(TlsAcceptor::from(server_config()?).accept(socket).await?)?;
    let mut machine = Channel::dial(&address).await?;
    let mut read = Vec::new();
    while let Ok(message) = operator.receive().await {
        machine.send(&message).await?;
        let answer = machine.receive().await?;
        operator.send(&answer).await?;
        read.extend([message, answer]);
    }
    Ok(read)
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_does_not_know_the_nonce_enrols_nobody_and_learns_nothing() -> anyhow::Result<()> {
    let (dir, key) = (tempfile::tempdir()?, MeshKey::generate());
    let mut machine = Machine::new(&dir, "a-1", 901)?;
    machine.start()?;
    let address = machine.waits().await?;
    let (code, said) = machine.enrolled(&address, &Nonce::from_bytes([1; 32]), &key, "20s").await?;
    ensure!(code == Some(4) && said.contains("does not know the nonce"), "{code:?}: {said}");

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let between = listener.local_addr()?.to_string();
    let (read, typed) =
        tokio::join!(listen_in(listener, address.clone()), machine.enrolled(&between, &machine.nonce, &key, "20s"));
    let ((code, said), read) = (typed?, read?);
    ensure!(code == Some(4), "{code:?}: {said}");
    ensure!(matches!(read[..], [Message::Offer { .. }, Message::Refused(_)]), "it read {read:?}");

    // Somebody else's port, who never answers.
    let silent = TcpListener::bind("127.0.0.1:0").await?;
    let (code, said) = machine.enrolled(&silent.local_addr()?.to_string(), &machine.nonce, &key, "600ms").await?;
    ensure!(code == Some(3), "{code:?}: {said}");
    let (code, said) = machine.enrolled(&address, &machine.nonce, &key, "20s").await?;
    ensure!(code == Some(0), "{code:?}: {said}");
    let metrics = Scrape::read(&machine.serves().await?.listeners.metrics).await?;
    let refused = metrics.sum("causeway_ingress_refused_connections_total", &[("reason", "enrolment_unproven")]);
    ensure!(refused == Some(2.0), "{refused:?} are counted");
    machine.has_told_nothing(&key)
}

#[tokio::test(flavor = "multi_thread")]
async fn either_side_may_be_killed_at_any_moment_and_the_command_repeated() -> anyhow::Result<()> {
    let (dir, key) = (tempfile::tempdir()?, MeshKey::generate());
    for (name, kills_the_machine) in [("a-1", true), ("a-2", false), ("a-3", true), ("a-4", false), ("a-5", true)] {
        let mut machine = Machine::new(&dir, name, 901)?;
        machine.start()?;
        let address = machine.waits().await?;
        let delay = Duration::from_micros(rand::rng().random_range(0..60_000));
        println!("{name}: the {} is killed after {delay:?}", if kills_the_machine { "machine" } else { "command" });
        let mut typed =
            machine.enrol(&address, &machine.nonce, &key, "20s")?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        // Not to wait for anything: any moment will do.
        tokio::time::sleep(delay).await;
        typed.kill().await?;
        if kills_the_machine {
            machine.kill().await?;
            machine.start()?;
        }
        let address = wait_for("the machine to be back", DEADLINE, async || {
            let ready = NodeReady::read(&machine.dir.join("ready.json"))?;
            let serves = ready.filter(|ready| machine.process.as_ref().and_then(Child::id) == Some(ready.pid));
            let waits = machine.log().contains("waiting for the mesh key");
            Ok(if let Some(ready) = serves {
                Some(ready.listeners.mesh)
            } else if waits {
                Some(machine.waits().await?)
            } else {
                None
            })
        });
        let address = address.await.with_context(|| machine.log())?;
        let (code, said) = machine.enrolled(&address, &machine.nonce, &key, "20s").await?;
        ensure!(code == Some(0), "{name}, {delay:?}: {code:?}: {said}\n{}", machine.log());
        machine.serves().await?;
        machine.has_told_nothing(&key)?;
    }
    Ok(())
}
