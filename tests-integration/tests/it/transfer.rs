//! `causeway send` and `causeway receive`: files between two programs that know no more of each other than a code.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::quicpipe::{Claims, TokenKey};
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(120);

/// The relay of a node, as it is typed.
fn relay(cluster: &Cluster, node: &str) -> anyhow::Result<String> {
    let node = cluster.node(node);
    let (_, derp) = node.listeners.derp.rsplit_once(':').context("a port")?;
    Ok(format!("{}+{derp}", node.quicpipe))
}

/// `causeway` on some host, with nobody's configuration; it trusts the relays of the fleet.
fn causeway(cluster: &Cluster, program: std::process::Command) -> Command {
    let mut command = Command::from(program);
    command.env("CAUSEWAY_CONFIG", "/dev/null").env("CAUSEWAY_TLS_CA", &cluster.ready().ca_file);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

fn program(cluster: &Cluster) -> std::process::Command {
    std::process::Command::new(cluster.programs().causeway())
}

/// One end that runs, and tells what happens.
struct End {
    child: Child,
    said: Lines<BufReader<ChildStdout>>,
}

impl End {
    fn start(command: &mut Command) -> anyhow::Result<Self> {
        let mut child = command.stderr(Stdio::inherit()).spawn()?;
        let said = BufReader::new(child.stdout.take().context("piped")?).lines();
        Ok(Self { child, said })
    }

    /// Offers a file, and returns the code.
    async fn send(mut command: Command, relay: &str, file: &Path) -> anyhow::Result<(Self, String)> {
        command.args(["-o", "jsonl", "send", "--relay", relay]).arg(file);
        let mut end = Self::start(&mut command)?;
        let ready = end.wait("ready").await?;
        Ok((end, ready["code"].as_str().context("a code")?.to_owned()))
    }

    /// What it says of the next such event.
    async fn wait(&mut self, event: &str) -> anyhow::Result<Value> {
        let said = async {
            while let Some(line) = self.said.next_line().await? {
                let said: Value = serde_json::from_str(&line)?;
                if said["event"] == event {
                    return Ok(said);
                }
            }
            anyhow::bail!("it ended: {:?}", self.child.wait().await?)
        };
        timeout(DEADLINE, said).await.with_context(|| format!("no event {event}"))?
    }

    /// Ends well.
    async fn done(mut self) -> anyhow::Result<Value> {
        let done = self.wait("done").await?;
        let status = timeout(DEADLINE, self.child.wait()).await??;
        ensure!(status.success(), "{status}");
        Ok(done)
    }
}

async fn receive(cluster: &Cluster, arguments: &[&str]) -> anyhow::Result<(Output, String)> {
    let output = timeout(DEADLINE, causeway(cluster, program(cluster)).arg("receive").args(arguments).output()).await??;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok((output, said))
}

/// A file of random bytes.
fn file(cluster: &Cluster, name: &str, len: usize) -> anyhow::Result<PathBuf> {
    let (path, mut bytes) = (cluster.dir().join(name), vec![0; len]);
    rand::fill(&mut bytes[..]);
    std::fs::write(&path, bytes)?;
    Ok(path)
}

fn inbox(cluster: &Cluster) -> anyhow::Result<PathBuf> {
    let dir = cluster.dir().join("inbox");
    std::fs::create_dir(&dir)?;
    Ok(dir)
}

const ANYBODY: [&str; 3] = ["quicpipe.listen=127.0.0.1:0", "quicpipe.allow_private=true", "quicpipe.allow_anonymous=true"];

#[tokio::test(flavor = "multi_thread")]
async fn a_file_goes_through_two_nodes_and_takes_no_other_ones_place() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(2, 1, &ANYBODY).await?;
    let (here, there) = (relay(&cluster, "a-1")?, relay(&cluster, "b-1")?);
    let inbox = inbox(&cluster)?;
    let to = inbox.to_str().context("a path")?;
    for (name, arrives_as, len) in [("report 1.bin", "report 1.bin", 3_000_000), (".empty\n\u{1b}[31m", "_empty__[31m", 0)] {
        let sent = file(&cluster, name, len)?;
        let (sender, code) = End::send(causeway(&cluster, program(&cluster)), &here, &sent).await?;
        cluster.guard_secret(&code);
        let (output, said) = receive(&cluster, &[&code, "--relay", &there, "--to", to]).await?;
        ensure!(output.status.success() && !said.contains('\u{1b}'), "{output:?}");
        ensure!(sender.done().await?["bytes"] == len, "all of it");
        ensure!(std::fs::read(inbox.join(arrives_as))? == std::fs::read(&sent)?, "it is what it was");

        // Whoever finds such a file leaves it alone, unless he is told otherwise. The other end goes on waiting.
        std::fs::write(inbox.join(arrives_as), "mine")?;
        let (sender, code) = End::send(causeway(&cluster, program(&cluster)), &here, &sent).await?;
        let (output, said) = receive(&cluster, &[&code, "--to", to]).await?;
        ensure!(output.status.code() == Some(2) && said.contains("already exists") && said.contains("--overwrite"), "{said}");
        ensure!(std::fs::read(inbox.join(arrives_as))? == b"mine", "it is left alone");
        let (output, said) = receive(&cluster, &[&code, "--to", to, "--overwrite"]).await?;
        ensure!(output.status.success(), "{said}");
        sender.done().await?;
        ensure!(std::fs::read(inbox.join(arrives_as))? == std::fs::read(&sent)?, "it is replaced");
    }
    ensure!(std::fs::read_dir(&inbox)?.count() == 2, "nothing else is left");
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}

/// The receiver is killed and comes again, past the relay; then the relay restarts under one who stays with it.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_interrupted_goes_on_where_it_was() -> anyhow::Result<()> {
    let unused = std::net::UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
    let listen = format!("quicpipe.listen={unused}");
    let cluster = Cluster::start(1, 1, &[&listen, ANYBODY[1], ANYBODY[2]]).await?;
    let (at, inbox) = (relay(&cluster, "a-1")?, inbox(&cluster)?);
    let sent = file(&cluster, "large", 300_000_000)?;
    let (sender, code) = End::send(causeway(&cluster, program(&cluster)), &at, &sent).await?;
    let start = |options: &[&str]| {
        let mut command = causeway(&cluster, program(&cluster));
        command.args(["-o", "jsonl", "receive", &code]).args(options).arg("--to").arg(&inbox);
        End::start(&mut command)
    };
    let partial_len = || inbox.join("large.causeway-part/data/large").metadata().map_or(0, |part| part.len());
    let has_come = async |more_than| {
        wait_for("bytes to arrive", DEADLINE, async || Ok(Some(partial_len()).filter(|len| *len > more_than))).await
    };
    let mut first = start(&[])?;
    while first.wait("progress").await?["path"] != "direct" {}
    has_come(20_000_000).await?;
    first.child.kill().await?;
    let kept = partial_len();
    ensure!(kept < 300_000_000, "it was in the middle of it");

    let mut second = start(&["--relay-only"])?;
    let progress = second.wait("progress").await?;
    ensure!(progress["bytes"].as_u64() >= Some(kept), "{progress} after {kept}");
    has_come(kept + 20_000_000).await?;
    cluster.stop("a-1").await?;
    cluster.start_node("a-1").await?;
    let done = second.done().await?;
    ensure!(done["path"] == "relay", "{done}");
    sender.done().await?;
    ensure!(std::fs::read(inbox.join("large"))? == std::fs::read(&sent)?, "it is what it was");
    ensure!(std::fs::read_dir(&inbox)?.count() == 1, "nothing else is left");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_missing_or_wrong_is_named() -> anyhow::Result<()> {
    let keys = tempfile::tempdir()?;
    let key = TokenKey::load_or_make(&keys.path().join("tokens.key"))?;
    let cluster = Cluster::start(1, 1, &[ANYBODY[0], ANYBODY[1], &format!("quicpipe.token_keys=['{}']", key.public())]).await?;
    let (at, inbox) = (relay(&cluster, "a-1")?, inbox(&cluster)?);
    let sent = file(&cluster, "file", 10)?;

    // With a token it works, and the node asked names its own relay.
    let token = keys.path().join("token");
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    std::fs::write(&token, key.sign(&Claims::new("somebody", now.as_secs() + 3600)))?;
    let token = token.to_str().context("a path")?;
    let mut command = causeway(&cluster, program(&cluster));
    command.args(["-o", "jsonl", "--socket", &cluster.node("a-1").listeners.operator_socket]);
    let mut sender = End::start(command.args(["send", "--token-file", token]).arg(&sent))?;
    let ready = sender.wait("ready").await?;
    let code = ready["code"].as_str().context("a code")?;
    ensure!(code.ends_with(&format!("@{at}")), "{at} is not named");
    let (output, said) = receive(&cluster, &[code, "--token-file", token, "--to", inbox.to_str().context("a path")?]).await?;
    ensure!(output.status.success(), "{said}");
    sender.done().await?;
    let (output, said) = receive(&cluster, &[code, "--token-file", token]).await?;
    ensure!(output.status.code() == Some(3) && said.contains("no sender found for this code"), "{said}");

    let sent = sent.to_str().context("a path")?;
    let nonsense = keys.path().join("nonsense");
    std::fs::write(&nonsense, "nonsense")?;
    let nonsense = nonsense.to_str().context("a path")?;
    let unused = std::net::UdpSocket::bind("127.0.0.1:0")?.local_addr()?;
    let other = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaa@relay.example.com";
    for (arguments, status, said) in [
        (&["send", sent, "--relay", &at][..], 2, "--token-file"),
        (&["send", sent, "--relay", &at, "--token-file", nonsense], 1, "rejected the registration"),
        (&["send", sent, "--relay", &format!("{unused}+1")], 4, "--relay"),
        (&["send", sent, "--socket", "/nowhere"], 2, "--relay HOST"),
        (&["send", sent, "--relay", "a b"], 2, "HOST:PORT"),
        (&["send", "/dev/zero", "--relay", &at], 2, "/dev/zero"),
        (&["send", "/nowhere", "--relay", &at], 3, "/nowhere"),
        (&["receive", "nonsense"], 2, "SECRET@RELAY"),
        (&["receive", other], 2, "mistyped"),
    ] {
        let output = timeout(DEADLINE, causeway(&cluster, program(&cluster)).args(arguments).output()).await??;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(status) && errors.contains(said), "{arguments:?}: {}: {errors}", output.status);
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// Both ends are killed in the middle, and a new `send` with a new code continues.
#[tokio::test(flavor = "multi_thread")]
async fn a_tree_resumes_after_both_ends_restart_and_keeps_its_attributes() -> anyhow::Result<()> {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    const LEN: u64 = 150_000_000;
    let cluster = Cluster::start(1, 1, &ANYBODY).await?;
    let (at, inbox, tree) = (relay(&cluster, "a-1")?, inbox(&cluster)?, cluster.dir().join("tree"));
    std::fs::create_dir_all(tree.join("empty"))?;
    file(&cluster, "tree/large", LEN as usize)?;
    std::fs::set_permissions(file(&cluster, "tree/key", 10)?, std::fs::Permissions::from_mode(0o600))?;
    std::os::unix::fs::symlink("key", tree.join("link"))?;
    let receiver = |code: &str| {
        let mut command = causeway(&cluster, program(&cluster));
        End::start(command.args(["-o", "jsonl", "receive", code, "--relay-only", "--to"]).arg(&inbox))
    };
    let (mut sender, code) = End::send(causeway(&cluster, program(&cluster)), &at, &tree).await?;
    let mut first = receiver(&code)?;
    let partial = inbox.join("tree.causeway-part/data/tree/large");
    let has_begun = async || Ok(partial.metadata().ok().map(|part| part.len()).filter(|len| *len > 10_000_000));
    let kept = wait_for("bytes to arrive", DEADLINE, has_begun).await?;
    sender.child.kill().await?;
    first.child.kill().await?;
    ensure!(kept < LEN && !inbox.join("tree").exists(), "it was in the middle of it");

    let (sender, code) = End::send(causeway(&cluster, program(&cluster)), &at, &tree).await?;
    let mut second = receiver(&code)?;
    let progress = second.wait("progress").await?;
    ensure!(progress["bytes"].as_u64() >= Some(kept), "{progress} after {kept}");
    second.done().await?;
    sender.done().await?;
    for name in ["", "empty", "large", "key"] {
        let [sent, received] =
            [&tree, &inbox.join("tree")].map(|root| root.join(name).metadata().map(|it| (it.mode(), it.mtime())));
        ensure!(sent? == received?, "the attributes of `{name}` differ");
    }
    ensure!(std::fs::read(inbox.join("tree/large"))? == std::fs::read(tree.join("large"))?, "the content differs");
    ensure!(std::fs::read_link(inbox.join("tree/link"))? == Path::new("key") && std::fs::read_dir(&inbox)?.count() == 1);
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_that_leaves_the_directory_is_created_only_on_request_and_names_stay_on_one_line() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[&ANYBODY[..], &["prober.enabled=true"]].concat()).await?;
    let (tree, inbox) = (cluster.dir().join("two\nlines"), inbox(&cluster)?);
    std::fs::create_dir(&tree)?;
    std::os::unix::fs::symlink("../private", tree.join("out"))?;
    std::os::unix::fs::symlink("index.html", tree.join("home"))?;
    let mut sender =
        End::start(causeway(&cluster, program(&cluster)).args(["send", "--relay", &relay(&cluster, "a-1")?]).arg(&tree))?;
    let mut next_line = async || timeout(DEADLINE, sender.said.next_line()).await??.context("a line");
    let code = next_line().await?;
    let (code, to) = (code.as_str(), inbox.to_str().context("a path")?);

    let (output, said) = receive(&cluster, &[code, "--to", to, "--safe-links"]).await?;
    ensure!(output.status.code() == Some(1) && said.contains("../private") && inbox.read_dir()?.count() == 0, "{said}");
    let (output, said) = receive(&cluster, &[code, "--to", to, "--outside-links"]).await?;
    ensure!(output.status.success() && said.contains("../private") && !said.contains("index.html"), "{said}");
    ensure!(inbox.join("two_lines/out").is_symlink());
    let last = next_line().await?;
    ensure!(last.contains("two\\nlines sent"), "{last}");

    let (mut sender, code) = End::send(causeway(&cluster, program(&cluster)), &relay(&cluster, "a-1")?, &tree).await?;
    let (output, said) = receive(&cluster, &[&code, "--to", &format!("{to}/plain")]).await?;
    ensure!(output.status.code() == Some(1) && said.contains("../private") && said.contains("--outside-links"), "{said}");
    ensure!(!inbox.join("plain/out").is_symlink() && inbox.join("plain/home").is_symlink());
    sender.wait("incomplete").await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}
