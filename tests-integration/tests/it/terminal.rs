//! `causeway top`, `events` and `client get` against a real fleet.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, wait_for};
use causeway_tests_integration::logs::Expected;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(60);
const HOSTILE: &str = "<script>\x1b[2J\u{9b}";
const ESCAPED: &str = r"<script>\u{1b}[2J\u{9b}";

fn signal(pid: Option<u32>, signal: Signal) -> anyhow::Result<()> {
    Ok(kill_process(pid.and_then(|pid| Pid::from_raw(pid.try_into().ok()?)).context("no process")?, signal)?)
}

/// Standard output and error of a command that must exit with `code`, and print no control characters.
fn printed(output: Output, code: i32) -> anyhow::Result<String> {
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.code() == Some(code), "{}: {text}", output.status);
    ensure!(!text.contains(|c: char| c.is_control() && c != '\n'), "{text:?}");
    Ok(text)
}

async fn run(cluster: &Cluster, arguments: &[&str], code: i32) -> anyhow::Result<String> {
    printed(cluster.causeway("a-1", arguments).await?, code).with_context(|| format!("{arguments:?}"))
}

fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?}:\n{text}");
}

async fn wait_for_text(file: &Path, part: &str) -> anyhow::Result<()> {
    let text = || String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned();
    wait_for(part, DEADLINE, async || Ok(text().contains(part).then_some(()))).await.with_context(text)
}

/// Runs `top` on a pseudo-terminal until it shows a client, then types `key` or else sends SIGTERM.
async fn top_restores_the_terminal(cluster: &Cluster, key: Option<&str>) -> anyhow::Result<()> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut user = File::from(openpt(flags)?);
    unlockpt(&user)?;
    let terminal = ioctl_tiocgptpeer(&user, flags)?;
    let stty =
        async |arguments: &[&str]| printed(Command::new("stty").args(arguments).stdin(terminal.try_clone()?).output().await?, 0);
    stty(&["rows", "30", "cols", "100"]).await?;
    let modes = stty(&["-g"]).await?;
    let screen = cluster.dir().join("screen");
    let (mut from, mut to) = (user.try_clone()?, File::create(&screen)?);
    std::thread::spawn(move || std::io::copy(&mut from, &mut to));

    let mut top = Command::new("setsid")
        .arg("--ctty")
        .arg(cluster.programs().causeway())
        .args(["top", "--socket", &cluster.node("a-1").listeners.operator_socket])
        .env("TERM", "xterm")
        .stdin(terminal.try_clone()?)
        .stdout(terminal.try_clone()?)
        .kill_on_drop(true)
        .spawn()?;
    wait_for_text(&screen, ESCAPED).await?;
    assert_ne!(stty(&["-g"]).await?, modes);
    match key {
        Some(key) => user.write_all(key.as_bytes())?,
        None => signal(top.id(), Signal::TERM)?,
    }
    assert!(timeout(DEADLINE, top.wait()).await??.success(), "{key:?}");
    assert_eq!(stty(&["-g"]).await?, modes, "{key:?}");
    // Shows the cursor, and leaves the alternate screen.
    wait_for_text(&screen, "\x1b[?25h\x1b[?1049l").await
}

async fn refusals_are_shown_until_the_client_is_admitted(cluster: &Cluster, list: &Path) -> anyhow::Result<()> {
    let (client, stranger) = (NodePrivate::generate(), NodePrivate::generate());
    let key = client.public().to_text();
    for (node, key) in [("a-2", &client), ("a-2", &client), ("a-1", &stranger)] {
        ensure!(TestClient::connect_as(cluster, node, key.clone()).await.is_err());
    }
    let shown = run(cluster, &["client", "get", &key[..16]], 3).await?;
    assert_contains(&shown, &[&key, "a-2 (network default)", "not in `allow_file`", "2 since", "a-2 refused it (not_listed)"]);
    assert_contains(&shown, &["It was refused by a-2", "Add its key to `allow_file`"]);
    assert_contains(&run(cluster, &["client", "refusals", "--limit=1"], 0).await?, &[&key[..16], "showing 1 of 2"]);

    writeln!(File::options().append(true).open(list)?, "{key}")?;
    let login = async || Ok(TestClient::connect_as(cluster, "a-2", client.clone()).await.ok());
    wait_for("the login", DEADLINE, login).await?.ping().await?;
    let json = cluster.causeway_json("a-2", &["client", "refusals"]).await?;
    ensure!(json["total"] == 1 && json["refusals"][0]["key"] == stranger.public().to_text(), "{json}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_tables_are_limited_by_default() -> anyhow::Result<()> {
    // More than one request may ask for.
    const STRANGERS: usize = 1_010;
    let (keys, list) = ([(); 12].map(|()| NodePrivate::generate()), tempfile::NamedTempFile::new()?);
    std::fs::write(&list, keys.each_ref().map(|key| key.public().to_text()).join("\n"))?;
    let allow_file = format!("admission.allow_file={}", list.path().display());
    let cluster = Cluster::start(1, 2, &[r#"admission.sources=["allow_file"]"#, &allow_file]).await?;
    let mut clients = Vec::new();
    for key in keys {
        clients.push(TestClient::connect_as(&cluster, "a-2", key).await?);
    }
    for node in ["a-1", "a-2"].into_iter().cycle().take(STRANGERS) {
        ensure!(TestClient::connect(&cluster, node).await.is_err());
    }
    let rows = async |arguments: &[&str], pointer| {
        let json = cluster.causeway_json("a-1", arguments).await?;
        let rows = json.pointer(pointer).and_then(Value::as_array).context("a list")?;
        anyhow::Ok(rows.iter().map(Value::to_string).collect::<BTreeSet<_>>().len())
    };
    assert_eq!(rows(&["client", "refusals"], "/refusals").await?, STRANGERS);
    assert_eq!(rows(&["client", "refusals", "--limit=1001"], "/refusals").await?, 1_001);
    assert_contains(&run(&cluster, &["client", "refusals"], 0).await?, &["showing 50 of 1,010"]);
    assert_eq!(rows(&["top"], "/busiest/clients").await?, clients.len());
    assert_eq!(rows(&["top", "--limit=3"], "/busiest/clients").await?, 3);

    for _ in 0..101 {
        run(&cluster, &["tunnel", "disable"], 0).await?;
    }
    ensure!(rows(&["events"], "").await? > 100 && rows(&["events", "--limit=7"], "").await? == 7);
    assert_contains(&run(&cluster, &["events"], 0).await?, &["older events are left out"]);
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn top_and_client_get_show_a_client_with_a_hostile_name() -> anyhow::Result<()> {
    let (keys, list) = ([(); 2].map(|()| NodePrivate::generate()), tempfile::NamedTempFile::new()?);
    let [hostile_key, nas_key] = keys.each_ref().map(|key| key.public().to_text());
    std::fs::write(&list, format!("{hostile_key} {HOSTILE}, eve\n{nas_key} nas, ann\n"))?;
    let allow_file = format!("admission.allow_file={}", list.path().display());
    let cluster = Cluster::start(1, 2, &[r#"admission.sources=["allow_file"]"#, &allow_file]).await?;
    let hostile = TestClient::connect_as(&cluster, "a-1", keys[0].clone()).await?;
    let mut nas = TestClient::connect_as(&cluster, "a-2", keys[1].clone()).await?;
    cluster.wait_route("a-1", nas.key()).await?;
    hostile.send(NodePrivate::generate().public(), b"lost").await?;
    hostile.send(nas.key(), &[7; 1000]).await?;
    nas.expect(hostile.key(), &[7; 1000]).await?;

    let shown = wait_for("the drop", DEADLINE, async || {
        Ok(Some(run(&cluster, &["client", "get", &hostile_key], 0).await?).filter(|shown| shown.contains("unknown_dest")))
    });
    assert_contains(&shown.await?, &[ESCAPED, "user eve", "a-1", "1 from it: the destination is not connected"]);
    let json = cluster.causeway_json("a-1", &["client", "get", "nas"]).await?;
    let connection = &json["connections"][0];
    assert!(json["key"] == nas_key && connection["node"] == "a-2" && connection["received_bytes"] == 1000, "{json}");

    assert_contains(
        &run(&cluster, &["top"], 0).await?,
        &["(view of a-1): leader a-1, 0 of 1 voters may fail", ESCAPED, "\na-2   verified "],
    );
    let json = cluster.causeway_json("a-2", &["top"]).await?;
    assert!(json["health"]["view_of"] == "a-2" && json["nodes"][0]["name"] == "a-1" && json["busiest"]["total"] == 2, "{json}");
    for key in [Some("q"), Some("\x03"), None] {
        top_restores_the_terminal(&cluster, key).await?;
    }

    for shortened in [&nas_key[..16], &format!("{}…", &nas_key[..16]), &format!("{}…", &nas_key[8..18])] {
        assert_contains(&run(&cluster, &["client", "get", shortened], 0).await?, &[&nas_key]);
    }
    refusals_are_shown_until_the_client_is_admitted(&cluster, list.path()).await?;

    nas.close().await;
    let absent = wait_for("the client to be gone", DEADLINE, async || {
        Ok(Some(cluster.causeway("a-1", &["client", "get", "nas"]).await?).filter(|output| !output.status.success()))
    });
    assert_contains(&printed(absent.await?, 3)?, &["last seen on a-2", "is not connected"]);
    assert_contains(&run(&cluster, &["client", "get", "nobody"], 3).await?, &["no machine is named"]);
    cluster.kill("a-2").await?;
    assert_contains(&run(&cluster, &["client", "refusals"], 4).await?, &["not_listed", "did not answer: a-2"]);
    assert_contains(&run(&cluster, &["presence", "ls", "--user", "eve"], 4).await?, &[&hostile_key, "did not answer: a-2"]);
    for client in ["nas", "nobody"] {
        assert_contains(&run(&cluster, &["client", "get", client], 4).await?, &["did not answer: a-2"]);
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// A running `causeway events --follow`, with its output in files.
struct Follower {
    child: Child,
    events: PathBuf,
    notes: PathBuf,
}

impl Follower {
    async fn start(cluster: &Cluster, name: &str, connection: &[&str]) -> anyhow::Result<Self> {
        let [events, notes] = ["events", "notes"].map(|kind| cluster.dir().join(format!("{name}.{kind}")));
        let mut command = Command::new(cluster.programs().causeway());
        command.args(connection).args(["events", "--follow", "--limit", "0", "-o", "json"]);
        let child = command.stdout(File::create(&events)?).stderr(File::create(&notes)?).kill_on_drop(true).spawn()?;
        wait_for_text(&events, "\n").await?;
        Ok(Self { child, events, notes })
    }

    /// The IDs of the events on complete lines.
    fn ids(&self) -> anyhow::Result<Vec<String>> {
        let text = std::fs::read_to_string(&self.events)?;
        text.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(|line| Ok(id(&serde_json::from_str(line)?))).collect()
    }

    /// Waits until it has printed the same events as `events` does at a-1, each once.
    async fn catch_up(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let caught_up = wait_for("the same events", DEADLINE, async || {
            let listed = cluster.causeway_json("a-1", &["events", "--limit", "0"]).await?;
            let listed: BTreeSet<String> = listed.as_array().context("a list")?.iter().map(id).collect();
            let ids = self.ids()?;
            let unique: BTreeSet<String> = ids.iter().cloned().collect();
            ensure!(unique.len() == ids.len(), "an event was repeated: {ids:?}");
            Ok((unique == listed).then_some(()))
        });
        caught_up.await.with_context(|| format!("{}: {:?}", self.events.display(), std::fs::read_to_string(&self.notes)))
    }
}

fn id(event: &Value) -> String {
    format!("{} {}", event["origin"], event["sequence"])
}

#[tokio::test(flavor = "multi_thread")]
async fn events_follow_a_fleet_through_the_hang_and_death_of_their_node() -> anyhow::Result<()> {
    let sets = ["operator.listen=127.0.0.1:0", "raft.settle_seconds=600"];
    let (cluster, other_fleet) = tokio::try_join!(Cluster::start(1, 3, &sets), Cluster::start(1, 1, &[]))?;
    let file = |name: &str| cluster.dir().join(name).display().to_string();
    run(&cluster, &["operator-ca", "new", "--dir", &file("ca")], 0).await?;
    run(&cluster, &["operator-ca", "issue", "vic", "--role", "viewer", "--dir", &file("ca")], 0).await?;
    run(&cluster, &["cluster", "access", "--operator-ca", &file("ca/operator-ca.pem")], 0).await?;
    cluster.wait_agreed().await?;
    let (cert, key, ca) = (file("ca/vic.pem"), file("ca/vic-key.pem"), file("fleet/fleet-ca.pem"));

    // One follower knows the other operator ports, one the other sockets, and one only a link to its node's socket.
    let (node, link) = (&cluster.node("a-3").listeners, file("link.sock"));
    let point_link_at = |socket: &str| symlink(socket, file("new")).and_then(|()| std::fs::rename(file("new"), &link));
    point_link_at(&node.operator_socket)?;
    let remote =
        Follower::start(&cluster, "remote", &["--endpoint", &node.operator, "--cert", &cert, "--key", &key, "--ca", &ca]).await?;
    let local = Follower::start(&cluster, "local", &["--socket", &node.operator_socket]).await?;
    let lone = Follower::start(&cluster, "lone", &["--socket", &link]).await?;

    run(&cluster, &["node", "drain", "a-2", "--why", "new\u{202e}disk"], 0).await?;
    assert_contains(&run(&cluster, &["events"], 0).await?, &["action drain", r"u{202e}disk"]);
    run(&cluster, &["node", "undrain", "a-2"], 0).await?;
    // So that no event is known only to the node that stops.
    local.catch_up(&cluster).await?;

    signal(Some(cluster.node("a-3").pid), Signal::STOP)?;
    point_link_at(&other_fleet.node("a-1").listeners.operator_socket)?;
    assert_contains(&printed(cluster.causeway("a-3", &["top"]).await?, 4)?, &["the node does not respond"]);
    for follower in [&remote, &local] {
        wait_for_text(&follower.events, r#""kind":"raised","severity":"failure""#).await?;
    }
    wait_for_text(&lone.notes, "no longer belongs to this fleet").await?;

    cluster.kill("a-3").await?;
    cluster.start_node("a-3").await?;
    point_link_at(&node.operator_socket)?;
    wait_for_text(&lone.notes, "reconnected").await?;
    for mut follower in [remote, local, lone] {
        follower.catch_up(&cluster).await?;
        signal(follower.child.id(), Signal::INT)?;
        assert!(timeout(DEADLINE, follower.child.wait()).await??.success());
    }

    let newest = run(&cluster, &["events", "--limit", "2"], 0).await?;
    assert!(newest.lines().count() == 4 && newest.contains("`--limit 0` lists all"), "{newest}");
    // There is nothing to print, so no failed write can reveal the closed pipe.
    let mut command = Command::new(cluster.programs().causeway());
    command.args(["events", "--follow", "--since", "0s", "--socket", &other_fleet.node("a-1").listeners.operator_socket]);
    let mut piped = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    drop(piped.stdout.take());
    assert_eq!(printed(timeout(DEADLINE, piped.wait_with_output()).await??, 0)?, "");
    other_fleet.finish(&["a-1"], &Expected::default()).await?;
    cluster.finish(&["a-1", "a-2", "a-3"], &Expected::default()).await
}
