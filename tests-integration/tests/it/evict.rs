//! Evicting a node: from a script, on a terminal, and over gRPC.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::Command;

use anyhow::Context as _;
use causeway_rpc::v1::{DerpMapSettings, EvictNodeRequest, SetDerpMapSettingsRequest};
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::Expected;
use futures::future::try_join_all;
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};

/// Runs `node evict` on a pseudo-terminal and types `input`. Returns the exit code and whether it asked.
fn evict_on_terminal(cluster: &Cluster, arguments: &[&str], input: &str) -> anyhow::Result<(Option<i32>, bool)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut user = File::from(openpt(flags)?);
    unlockpt(&user)?;
    let terminal = ioctl_tiocgptpeer(&user, flags)?;
    user.write_all(input.as_bytes())?;
    let status = Command::new(cluster.programs().causeway())
        .args(["--socket", &cluster.node("a-1").listeners.operator_socket, "node", "evict"])
        .args(arguments)
        .stdin(terminal.try_clone()?)
        .stderr(terminal)
        .status()?;
    let mut screen = Vec::new();
    // A closed terminal reads as EIO, not as end of file.
    drop(user.read_to_end(&mut screen));
    Ok((status.code(), String::from_utf8(screen)?.contains("[y/N]")))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_is_evicted_unless_the_operator_declines_or_quorum_is_lost() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 5, &["raft.settle_seconds=3600"]).await?;
    let mut operator = cluster.operator("a-1").await?;
    let request = EvictNodeRequest { node: "a-2".to_owned(), ..Default::default() };

    let only_voter = cluster.causeway("a-1", &["node", "evict", "a-1"]).await?;
    assert!(!only_voter.status.success() && String::from_utf8(only_voter.stderr)?.contains("--lose-quorum"));
    let refused = operator.evict_node(EvictNodeRequest { only_if_down: true, ..request.clone() }).await.unwrap_err();
    assert!(refused.message().contains("is running"), "{refused}");
    let mut by_metadata = tonic::Request::new(request.clone());
    by_metadata.metadata_mut().insert("causeway-only-if-down", "true".parse()?);
    assert!(operator.evict_node(by_metadata).await.unwrap_err().message().contains("set the field only_if_down"));
    for answer in ["n\n", "\n", "\x04"] {
        assert_eq!(evict_on_terminal(&cluster, &["a-3"], answer)?, (Some(1), true), "{answer:?}");
    }

    // Neither flag is set.
    operator.evict_node(request).await?;
    assert_eq!(evict_on_terminal(&cluster, &["a-3"], "Y\n")?, (Some(0), true));
    assert_eq!(evict_on_terminal(&cluster, &["a-4", "--even-if-alive"], "n\n")?, (Some(0), false));
    cluster.causeway_json("a-1", &["node", "evict", "a-5"]).await?;
    cluster.wait_members("a-1", &["a-1"]).await?;
    cluster.finish(&["a-1"], &Expected::default().line("evicted from the fleet")).await
}

/// The check before an eviction reads the node set, which every change of the fleet's state writes.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_asked_to_evict_a_dead_peer_keeps_answering_while_the_fleet_changes() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 3, &["raft.settle_seconds=3600"]).await?;
    cluster.kill("a-3").await?;
    cluster.wait_member("a-2", "a-3", |node| !node.heard).await?;
    let (mut voter, learner) = (cluster.operator("a-1").await?, cluster.operator("a-2").await?);

    let changes = async {
        for grace_s in 1..=300 {
            let settings = Some(DerpMapSettings { grace_s, ..Default::default() });
            voter.set_derp_map_settings(SetDerpMapSettingsRequest { settings, ..Default::default() }).await?;
        }
        anyhow::Ok(())
    };
    // A learner runs the check and then refuses, so the request can be repeated.
    let evictions = try_join_all((0..8).map(async |_| {
        for _ in 0..200 {
            let request = EvictNodeRequest { node: "a-3".to_owned(), only_if_down: true, ..Default::default() };
            let answer =
                tokio::time::timeout(DEADLINE, learner.clone().evict_node(request)).await.context("a-2 does not answer")?;
            let refusal = answer.unwrap_err();
            anyhow::ensure!(refusal.message().contains("does not vote"), "{refusal}");
        }
        Ok(())
    }));
    tokio::try_join!(changes, evictions)?;
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}
