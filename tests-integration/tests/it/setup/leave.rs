//! `node leave` takes a fleet down to one server, wherever it is typed.

use super::*;

const VOTERS: &str = "causeway cluster status | grep ^voters | tr -s ' '";

struct Server {
    shell: Shell,
    command: String,
    process: Child,
}

/// `fra-1`, which is the only voter for a minute, then `nyc-1` and `sin-1`.
async fn three_servers(options: &str) -> anyhow::Result<[Server; 3]> {
    let start = async |command: &str, region: &str| {
        let shell = Shell::on_loopback()?;
        let command = format!("causeway {command} {} --region {region} {options}", loopback_options()?);
        let (process, printed) = shell.start(&command, "foreground").await?;
        anyhow::Ok((Server { shell, command, process }, printed))
    };
    let (fra, printed) = start("init --open", "fra").await?;
    let join = format!("join {}", word(&printed, "cwj1:")?);
    let (nyc, _) = start(&join, "nyc").await?;
    let (sin, _) = start(&join, "sin").await?;
    fra.shell.until("causeway status", 0, "3 of 3").await?;
    Ok([fra, nyc, sin])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_and_the_only_voter_remove_themselves() -> anyhow::Result<()> {
    let [mut fra, nyc, mut sin] = three_servers("--set raft.settle_seconds=600").await?;
    sin.shell.run("causeway node leave nyc-1", 4, "run the command at fra-1").await?;
    sin.shell.run("causeway node leave sin-1", 0, "has left").await?;
    tokio::time::timeout(DEADLINE, sin.process.wait()).await??;
    sin.shell.run("test ! -e node/mesh.key", 0, "").await?;
    fra.shell.run("causeway node leave fra-1", 0, "change the fleet at nyc-1").await?;
    tokio::time::timeout(DEADLINE, fra.process.wait()).await??;
    // `init` wrote the first of these keys, and the second is a member's.
    fra.shell.run("causeway node leave fra-1; test -s node/mesh.key", 0, "is not in the fleet").await?;
    nyc.shell.run("causeway node leave sin-1; test -s node/mesh.key", 0, "is not in the fleet").await?;
    nyc.shell.run("causeway token join", 0, "cwj1:").await?;
    nyc.shell.until("causeway status", 0, "1 of 1").await?;
    nyc.shell.stop(nyc.process).await
}

#[tokio::test(flavor = "multi_thread")]
async fn three_voters_become_one_and_grow_again() -> anyhow::Result<()> {
    let [fra, mut nyc, mut sin] = three_servers("--set raft.settle_seconds=5").await?;
    fra.shell.until(VOTERS, 0, "sin-1").await?;
    sin.shell.run("causeway node leave sin-1", 0, "has left").await?;
    let printed = fra.shell.run("causeway node leave nyc-1", 0, "has left").await?;
    let on_its_server = printed.split('`').find(|part| part.starts_with("causeway node leave")).context("no remedy")?;
    nyc.shell.until(&format!("{on_its_server}; test ! -e node/mesh.key"), 0, "is not in the fleet").await?;
    fra.shell.run(VOTERS, 0, "voters fra-1\n").await?;
    for server in [&mut nyc, &mut sin] {
        tokio::time::timeout(DEADLINE, server.process.wait()).await??;
        server.process = server.shell.start(&server.command, "foreground").await?.0;
    }
    fra.shell.until("causeway cluster status", 0, "1 more voter may fail").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_leaves_while_a_third_is_down() -> anyhow::Result<()> {
    let [fra, nyc, sin] = three_servers("--set raft.settle_seconds=5").await?;
    fra.shell.until(VOTERS, 0, "sin-1").await?;
    sin.shell.stop(sin.process).await?;
    fra.shell.until("causeway cluster status", 0, "no more voters may fail").await?;
    fra.shell.run("causeway node leave fra-1", 0, "has left").await?;
    nyc.shell.run(VOTERS, 0, "voters nyc-1\n").await?;
    let _returned = sin.shell.start(&sin.command, "foreground").await?;
    nyc.shell.until("causeway status", 0, "2 of 2").await?;
    nyc.shell.stop(nyc.process).await?;
    sin.shell.until("causeway node leave nyc-1", 4, "causeway raft recover").await?;
    sin.shell.run("if causeway node leave sin-1 --timeout 2s; then exit 1; fi; test -s node/mesh.key", 0, "").await.map(drop)
}
