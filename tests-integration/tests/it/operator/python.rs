//! The API from Python's grpcio, which is built on gRPC's C core.

use std::path::Path;

use anyhow::{Context as _, ensure};
use causeway_test_support::{document, repository};
use causeway_tests_integration::client::TestClient;
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs::is_installed;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::Command;

use super::remote::{Credentials, Running, WITH_PORT};

/// `.ci/packages` installs it.
const PYTHON: &str = "grpc-python";

fn python(dir: &Path, script: &str) -> Command {
    let mut command = Command::new(PYTHON);
    command.arg(repository().join(script)).env("PYTHONPATH", dir);
    command
}

/// Generates the stubs in `dir`, with the manual's command.
async fn generate_stubs(dir: &Path) -> anyhow::Result<()> {
    let page = document("docs/operations/grpc.md");
    let arguments = page.lines().find_map(|line| line.strip_prefix("python -m grpc_tools")).context("no command")?;
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("{PYTHON} -m grpc_tools{arguments}")]).env("schema", ".").current_dir(dir);
    ensure!(Command::new("cp").arg("-r").arg(repository().join("proto/rpc/schema/causeway")).arg(dir).status().await?.success());
    ensure!(shell.status().await?.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn interop_the_example_finds_a_client_and_mirrors_the_fleet_over_tls_and_the_socket() -> anyhow::Result<()> {
    if !is_installed(PYTHON) {
        return Ok(());
    }
    let (cluster, dir) = (Cluster::start(3, 1, &[WITH_PORT]).await?, tempfile::tempdir()?);
    generate_stubs(dir.path()).await?;
    let port = Credentials::trusted(&cluster).await?.to_reach(&cluster, "a-1");
    let socket = [format!("unix:{}", cluster.node("a-1").listeners.operator_socket)];
    let alice = TestClient::connect(&cluster, "b-1").await?;
    cluster.wait_held(&["a-1"], alice.key(), "b-1", DEADLINE).await?;

    let reflected = python(dir.path(), "tests-integration/interop/grpc-python/reflect.py").args(&port).output().await?;
    assert_eq!(String::from_utf8_lossy(&reflected.stdout), "clients: 1\n", "{reflected:?}");

    Running::start(python(dir.path(), "proto/rpc/examples/presence.py").arg("1".repeat(64)).args(&port))?
        .until("not found")
        .await?;

    let mut mirrors = Vec::new();
    for target in [&port[..], &socket] {
        let mut example = python(dir.path(), "proto/rpc/examples/presence.py");
        mirrors.push(Running::start(example.arg(alice.key().to_text()).args(target))?);
    }
    let all_print = async |mirrors: Vec<Running>, line| {
        futures::future::try_join_all(mirrors.into_iter().map(|mirror| mirror.until(line))).await
    };
    mirrors = all_print(mirrors, "found at b-1").await?;
    mirrors = all_print(mirrors, "connected: 1").await?;
    let bob = TestClient::connect(&cluster, "c-1").await?;
    mirrors = all_print(mirrors, "connected: 2").await?;
    bob.close().await;
    mirrors = all_print(mirrors, "connected: 1").await?;

    // Only the example's keepalives can notice this.
    let watched = Pid::from_raw(cluster.node_process("a-1")?.0.try_into()?).context("no process")?;
    kill_process(watched, Signal::STOP)?;
    let noticed = all_print(mirrors, "starting again").await;
    kill_process(watched, Signal::CONT)?;
    mirrors = all_print(noticed?, "connected: 1").await?;

    cluster.wait_healthy("b-1", DEADLINE).await?;
    cluster.kill("b-1").await?;
    drop((all_print(mirrors, "connected: 0").await?, alice));
    cluster.finish(&["a-1", "c-1"], &Expected::default()).await
}
