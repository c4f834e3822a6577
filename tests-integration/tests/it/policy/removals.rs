//! Only a change that names a removal undoes it.

use std::process::Stdio;

use causeway_rpc::wire::policy::policy_client::PolicyClient;
use causeway_rpc::wire::policy::{ApplyPolicyRequest, Draft};
use causeway_tests_integration::cluster::channel_to;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;

use super::*;

const LISTS: &str = "[admission]\nsources = ['deny_file', 'allow_file']\ndeny_file = 'deny'\nallow_file = 'allow'\n";

fn write_list(dir: &Path, name: &str, keys: &[&NodePrivate]) -> anyhow::Result<String> {
    write(dir, name, &keys.iter().fold("# keys\n".to_owned(), |list, key| list + &key.public().to_text() + "\n"))
}

/// Runs the chart's policy container until it has applied `file`, and returns its first warning.
async fn follow(cluster: &Cluster, file: &str) -> anyhow::Result<String> {
    let mut command = Command::new(cluster.programs().causeway());
    command.args(["--socket", &cluster.node("a-1").listeners.operator_socket, "container", "--follow-policy", file]);
    let mut follower = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(follower.stdout.take().context("piped")?).lines();
    let mut notes = BufReader::new(follower.stderr.take().context("piped")?).lines();
    tokio::time::timeout(DEADLINE, async {
        while !lines.next_line().await?.context("the follower has exited")?.starts_with("revision ") {}
        notes.next_line().await?.context("a warning")
    })
    .await?
}

#[tokio::test(flavor = "multi_thread")]
async fn removals_outlast_other_changes_restarts_and_restores_until_they_are_named() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let (dir, keys) = (cluster.dir(), [(); 5].map(|()| NodePrivate::generate()));
    let [laptop, first, second, sold, new] = keys.each_ref();
    let [first_key, second_key, sold_key] = [first, second, sold].map(|key| key.public().to_text());
    let (file, backup) = (write(dir, "policy.toml", LISTS)?, write(dir, "backup.toml", "")?);
    let apply =
        async |node: &str, options: &[&str]| cluster.causeway(node, &[&["policy", "apply", &file], options].concat()).await;
    let admitted = async || futures::future::join_all(keys.iter().map(|key| admits(&cluster, "a-1", key))).await;
    write_list(dir, "allow", &[laptop, first, second, sold])?;
    write_list(dir, "deny", &[])?;
    expect(&apply("a-1", &[]).await?, 0, "revision 1")?;
    cluster.causeway_json("a-1", &["cluster", "backup", &backup, "--without-key"]).await?;

    // Blocking a second machine must not unblock the first.
    write_list(dir, "deny", &[first])?;
    expect(&apply("b-1", &[]).await?, 0, "revision 2")?;
    write_list(dir, "deny", &[second])?;
    expect(&apply("c-1", &["--yes"]).await?, 1, &format!("--readmit {first_key}"))?;
    expect(&apply("c-1", &["--readmit", &second_key]).await?, 1, &format!("--readmit {first_key}"))?;
    expect(&apply("c-1", &["--readmit", "laptop"]).await?, 2, "--readmit: expected one public key")?;
    ensure!(cluster.causeway_json("a-1", &["policy", "diff", &file]).await?["readmitted"] == json!([first_key]));
    let socket = &cluster.node("a-1").listeners.operator_socket;
    let undo = ApplyPolicyRequest { draft: Some(Draft { base: 2, ..Draft::default() }), signed: None };
    let refusal = PolicyClient::new(channel_to(socket.as_ref()).await?).apply_policy(undo).await.err().context("a refusal")?;
    ensure!(refusal.code() == tonic::Code::FailedPrecondition && refusal.message().contains(&first_key), "{refusal}");

    // A node that is down fails the command, and its repetition.
    cluster.stop("c-1").await?;
    write_list(dir, "allow", &[laptop, first, second])?;
    write_list(dir, "deny", &[first, second])?;
    for _ in 0..2 {
        expect(&apply("a-1", &["--yes"]).await?, 4, "revision 3 is committed, but not confirmed by c-1")?;
    }
    for node in ["b-1", "a-1"] {
        cluster.stop(node).await?;
    }
    futures::future::try_join_all(["a-1", "b-1", "c-1"].map(|node| cluster.start_node(node))).await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;

    // A restore keeps every removal, and so does an automatic apply, which still delivers its other changes.
    cluster.causeway_json("a-1", &["cluster", "access", "--join", "closed"]).await?;
    let restored = cluster.causeway_json("b-1", &["cluster", "restore", &backup, "--overwrite"]).await?;
    ensure!(restored["join_policy"] == "closed" && restored["changed"].to_string().contains("keep out 3"), "{restored}");
    wait_for("the restored policy", DEADLINE, async || {
        Ok((cluster.causeway_json("a-1", &["policy", "get"]).await?["revision"] == 4).then_some(()))
    })
    .await?;
    ensure!(admitted().await == [true, false, false, false, false]);
    write_list(dir, "allow", &[first, second, sold, new])?;
    write_list(dir, "deny", &[])?;
    for _ in 0..2 {
        let warning = follow(&cluster, &file).await?;
        ensure!(warning.contains(&sold_key) && warning.contains("--readmit"), "{warning}");
        ensure!(admitted().await == [false, false, false, false, true]);
        ensure!(cluster.causeway_json("a-1", &["policy", "get"]).await?["revision"] == 5);
    }

    // At a terminal, the command asks about those that are not named.
    let names = write(dir, "names", &format!("{first_key} # found\n"))?;
    let command = format!("{} --socket {socket} policy apply {file} --readmit @{names}", cluster.programs().causeway().display());
    for (answer, code) in [("n\n", 1), ("y\n", 0)] {
        let mut script = Command::new("script");
        let mut asking = script.args(["-qec", &command, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        asking.stdin.take().context("piped")?.write_all(answer.as_bytes()).await?;
        let said = expect(&asking.wait_with_output().await?, code, "Apply it?")?;
        let question = said.lines().find(|line| line.contains("Apply it?")).unwrap_or_default();
        ensure!(question.contains(&second_key) && question.contains(&sold_key) && !question.contains(&first_key), "{said}");
    }
    ensure!(admitted().await == [false, true, true, true, true]);
    cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_emptied_deny_file_holds_across_restarts_until_it_says_nobody() -> anyhow::Result<()> {
    let (dir, [laptop, first, second]) = (tempfile::tempdir()?, [(); 3].map(|()| NodePrivate::generate()));
    let dir = dir.path();
    let (allow, deny) = (write_list(dir, "allow", &[&laptop, &first, &second])?, write_list(dir, "deny", &[&first])?);
    let lists = [format!("admission.allow_file='{allow}'"), format!("admission.deny_file='{deny}'")];
    let cluster = Cluster::start(1, 1, &["admission.sources=['deny_file', 'allow_file']", &lists[0], &lists[1]]).await?;
    let mut denied = TestClient::connect_as(&cluster, "a-1", second.clone()).await?;
    write_list(dir, "deny", &[&first, &second])?;
    ensure!(denied.packet_within(DEADLINE).await.is_err());

    write(dir, "deny", "")?;
    for _ in 0..2 {
        cluster.stop("a-1").await?;
        cluster.start_node("a-1").await?;
        ensure!(admits(&cluster, "a-1", &laptop).await);
        ensure!(!admits(&cluster, "a-1", &first).await && !admits(&cluster, "a-1", &second).await);
        ensure!(finding(&cluster, "a-1", "admission_unavailable").await?.contains("keys that remain listed: 2"));
    }
    expect(&cluster.causeway("a-1", &["policy", "adopt"]).await?, 1, "the file is empty")?;

    write(dir, "deny", "# nobody")?;
    wait_for("the readmission", DEADLINE, async || Ok(admits(&cluster, "a-1", &first).await.then_some(()))).await?;
    cluster.stop("a-1").await?;
    write(dir, "deny", "")?;
    cluster.start_node("a-1").await?;
    ensure!(admits(&cluster, "a-1", &second).await);
    cluster.finish(&["a-1"], &Expected::default().line("admission_unavailable")).await
}
