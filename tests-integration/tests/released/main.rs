//! Programs that were written against release 0.1.0 compile and run.
//!
//! `library.rs` and `examples/` are as somebody wrote them then. A change of ours that they do not compile with, or fail with, breaks the
//! programs of others: mend the libraries, not these files.

#[expect(deprecated, dead_code, reason = "the `main.rs` of that release only has to compile")]
mod causewayd;
mod config;
mod library;
mod operator;
mod paths;
mod send;
mod status;

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

const DEADLINE: Duration = Duration::from_secs(30);

/// An example of that time, running.
struct Example {
    _process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Example {
    fn start(name: &str, cluster: &Cluster, server: [&str; 2]) -> anyhow::Result<Self> {
        let mut command = Command::new(programs::example(&format!("released-{name}"))?);
        command.args(server).arg("--ca").arg(&cluster.ready().ca_file).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().context(name.to_owned())?;
        let lines = BufReader::new(process.stdout.take().context("piped")?).lines();
        Ok(Self { _process: process, lines })
    }

    /// What it prints behind `start`.
    async fn says(&mut self, start: &str) -> anyhow::Result<String> {
        let said = async {
            while let Some(line) = self.lines.next_line().await? {
                if let Some(rest) = line.strip_prefix(start) {
                    return anyhow::Ok(Some(rest.to_owned()));
                }
            }
            Ok(None)
        };
        let said = tokio::time::timeout(DEADLINE, said).await.with_context(|| format!("it does not say `{start}`"))??;
        said.with_context(|| format!("it ended without saying `{start}`"))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_written_against_the_first_release_go_on_working() -> anyhow::Result<()> {
    // These programs expect both ends of a connection at one address.
    let cluster = Cluster::start_with(&["--regions=1", "--nodes-per-region=1", "--bind=127.0.0.1"].map(str::to_owned)).await?;
    let ready = cluster.ready();

    let (map, address) = (ready.derpmap_url.as_str(), ready.nodes[0].listeners.derp.as_str());
    let mut echo = Example::start("echo", &cluster, ["--map", map])?;
    let key = echo.says("echo as ").await?;
    echo.says("connected: node a-1, region 901, generation 1").await?;
    library::talk(&ready.ca_file, map, address, &key).await?;
    Example::start("ping", &cluster, ["--address", address])?.says("ping 5: ").await?;
    let region = Example::start("pick_region", &cluster, ["--map", map])?.says("   901  ").await?;
    ensure!(region.starts_with("a ") && !region.contains("no answer"), "{region}");
    operator::call(ready.nodes[0].listeners.operator_socket.as_ref()).await?;
    drop(echo);
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[test]
fn values_of_the_first_release_are_built_and_matched_whole() {
    library::values();
}
