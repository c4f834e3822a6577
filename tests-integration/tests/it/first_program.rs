//! What a newcomer writes first: the program in the documentation of `causeway-client`, in a package that depends on nothing else.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::Expected;
use tokio::process::Command;

const DEADLINE: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread")]
async fn ten_lines_and_one_dependency_send_a_packet() -> anyhow::Result<()> {
    let built = fixture("first-program").context("the program does not build")?;
    let program = std::fs::read_to_string(built.with_extension("package").join("src/main.rs"))?;
    ensure!(program.lines().filter(|line| !line.is_empty()).count() <= 10, "a first program has ten lines:\n{program}");
    ensure!(program.contains("std::env::args()"), "the server's name was not replaced:\n{program}");

    let cluster = Cluster::start(1, 1, &[]).await?;
    let mut command = Command::new(built);
    command.arg(&cluster.node("a-1").listeners.derp);
    // The system's roots, as the client finds them: here the fleet's CA.
    command.env("SSL_CERT_FILE", &cluster.ready().ca_file).env_remove("SSL_CERT_DIR").kill_on_drop(true);
    let output = tokio::time::timeout(DEADLINE, command.output()).await.context("it does not end")??;
    let said = String::from_utf8(output.stdout)?;
    ensure!(said.contains("Packet") && said.contains("hello"), "{said} {}", String::from_utf8_lossy(&output.stderr));
    cluster.finish(&["a-1"], &Expected::default()).await
}
