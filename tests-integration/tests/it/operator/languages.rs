//! The API from Go and Java, with their stock libraries and code generated from the shipped schema.

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::Expected;
use tokio::process::Command;

use super::remote::{Credentials, WITH_PORT};

#[tokio::test(flavor = "multi_thread")]
async fn interop_go_and_java_list_the_nodes_and_the_first_ca_alone_still_suffices_for_go() -> anyhow::Result<()> {
    let (Some(go), Some(java)) = (fixture("grpc-go"), fixture("grpc-java")) else { return Ok(()) };
    let cluster = Cluster::start(2, 1, &[WITH_PORT]).await?;
    let arguments = Credentials::trusted(&cluster).await?.to_reach(&cluster, "b-1");
    let lists_nodes = async |program| {
        let output = Command::new(program).args(&arguments).output().await?;
        ensure!(output.stdout == b"a-1\nb-1\n", "{output:?}");
        Ok(())
    };
    lists_nodes(&java).await?;
    lists_nodes(&go).await?;

    // 0.6.0 printed only this one.
    let both = std::fs::read_to_string(&arguments[1])?;
    std::fs::write(&arguments[1], both.split_inclusive("END CERTIFICATE-----\n").next().context("no certificate")?)?;
    lists_nodes(&go).await?;
    cluster.finish(&["a-1", "b-1"], &Expected::default()).await
}
