//! The tunnel and file commands of the last release and of this one, in every mix with either node: `make upgrade-test`.

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "builds earlier releases: make upgrade-test"]
async fn commands_and_nodes_of_either_release_work_together() -> anyhow::Result<()> {
    let releases = [Programs::released().context("run `make upgrade-test`")?, Programs::get()?];
    let service = Service::start().await?;
    let sets = format!(
        "tx3.listen=127.0.0.1:0 turbo.listen=127.0.0.1:0 turbo.services=['echo={}'] turbo.clients=['everybody'] \
         quicpipe.listen=127.0.0.1:0 quicpipe.allow_anonymous=true quicpipe.allow_private=true",
        service.address
    );
    let sets = sets.split_whitespace().map(|set| format!("--set={set}"));
    let arguments: Vec<_> =
        ["--regions=1", "--nodes-per-region=1", "--bind=127.0.0.1"].map(str::to_owned).into_iter().chain(sets).collect();
    for (node, listening, connecting) in (0..8).map(|mix| (mix >> 2, (mix >> 1) & 1, mix & 1)) {
        println!("node {node}, listening end {listening}, connecting end {connecting}; 0 is the earlier release");
        let cluster = Cluster::start_by(releases[node].clone(), None, &arguments).await?;
        let user = |name, release: usize| {
            anyhow::Ok(User { programs: releases[release].clone(), ..User::new(cluster.dir(), name)?.trusting(&cluster) })
        };
        let (alice, bob, node) = (user("alice", listening)?, user("bob", connecting)?, cluster.node("a-1"));
        let digest = String::from_utf8(bob.run(&["tx3", "digest"], b"").await?.stdout)?;
        let (_exposed, address) =
            alice.start(&["tx3", "expose", &service.address, "--allow", digest.trim(), "--relay", &node.tx3]).await?;
        let ca = cluster.ready().ca_file.display().to_string();
        for command in [&["tx3", "connect", &address][..], &["turbo", "connect", &node.turbotunnel, "echo", "--tls-ca", &ca]] {
            let output = bob.run(command, b"hello").await?;
            succeeded(&output)?;
            ensure!(output.stdout == [b"hello", TRAILER].concat(), "{command:?}: {output:?}");
        }

        std::fs::write(alice.home.join("file"), "text")?;
        let mut sender = alice.spawn(&["-o", "jsonl", "--socket", &node.listeners.operator_socket, "send", "file"])?;
        let ready: serde_json::Value = serde_json::from_str(&read_line(sender.stdout.as_mut().context("piped")?).await?)?;
        succeeded(&bob.run(&["receive", ready["code"].as_str().context("a code")?], b"").await?)?;
        succeeded(&finished(sender).await?)?;
        ensure!(std::fs::read(bob.home.join("file"))? == b"text", "the file differs");

        alice.login(&invite(&cluster, "alice", Some(&node.listeners.derp)).await?).await?;
        let (_exposed, address) = alice.start(&["expose", &service.address]).await?;
        bob.reaches(&address).await?;
        if listening != connecting {
            differential::complete_or_reset(&alice, &bob).await?;
        }
        continues_after_an_upgrade(alice, bob, &service, &address).await?;
        cluster.finish(&["a-1"], &Expected::default()).await?;
    }
    Ok(())
}

/// Both users switch to this release, with their invitation, address and partial download.
async fn continues_after_an_upgrade(mut alice: User, mut bob: User, service: &Service, address: &str) -> anyhow::Result<()> {
    let mut data = vec![0; 100_000_000];
    rand::fill(&mut data[..]);
    std::fs::create_dir(alice.home.join("tree"))?;
    std::fs::write(alice.home.join("tree/large"), &data)?;
    let (sender, code) = alice.start(&["send", "tree"]).await?;
    let mut receiver = bob.spawn(&["receive", &code])?;
    has_grown(&bob.home.join("tree.causeway-part/data/tree/large"), 1).await?;
    receiver.kill().await?;

    (alice.programs, bob.programs) = (Programs::get()?, Programs::get()?);
    let output = bob.run(&["receive", &code], b"").await?;
    ensure!(String::from_utf8_lossy(&output.stdout).contains("resumed at"), "{output:?}");
    succeeded(&finished(sender).await?)?;
    ensure!(std::fs::read(bob.home.join("tree/large"))? == data, "the file differs");
    let (_exposed, same) = alice.start(&["expose", &service.address, "--replace"]).await?;
    ensure!(same == address, "the address has changed");
    bob.reaches(address).await
}
