//! `causeway doctor` against nodes, derpers and servers with faults.

mod closed;
mod faults;

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::derper::{DERPER_NAME, Derper};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::programs::Programs;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};

fn doctor(mut causeway: Command, ca_file: &Path, arguments: &[&str]) -> tokio::process::Command {
    causeway.arg("doctor").args(arguments).arg("--tls-ca").arg(ca_file).env_clear();
    let mut command = tokio::process::Command::from(causeway);
    command.env("PATH", std::env::var_os("PATH").unwrap_or_default()).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// What the command prints in JSON, with which its exit code must agree.
async fn diagnosis(command: &mut tokio::process::Command) -> anyhow::Result<Value> {
    let output = command.arg("-ojson").output().await?;
    let diagnosis: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    ensure!(output.status.code() == Some(i32::from(diagnosis["ok"] != true)), "{output:?}");
    Ok(diagnosis)
}

async fn diagnose(ca_file: &Path, arguments: &[&str]) -> anyhow::Result<Value> {
    diagnosis(&mut doctor(Command::new(Programs::get()?.causeway()), ca_file, arguments)).await
}

/// The checks of `node` for which `field` has this value.
fn checks<'a>(diagnosis: &'a Value, node: &str, field: &str, value: &str) -> Vec<&'a Value> {
    diagnosis["checks"].as_array().into_iter().flatten().filter(|check| check["node"] == node && check[field] == value).collect()
}

/// A map with these regions. Their nodes have no STUN port unless they name one.
fn map_of(regions: Vec<Vec<Value>>) -> String {
    let regions = regions.into_iter().zip(900..).map(|(mut nodes, id)| {
        for node in &mut nodes {
            let fields = node.as_object_mut().unwrap();
            fields.insert("RegionID".to_owned(), id.into());
            fields.entry("STUNPort").or_insert((-1).into());
        }
        (id.to_string(), json!({ "RegionID": id, "RegionCode": format!("r{id}"), "RegionName": "Test", "Nodes": nodes }))
    });
    json!({ "Regions": regions.collect::<serde_json::Map<_, _>>() }).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_working_fleet_passes_and_wait_outlasts_a_stopped_node() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    let (ca_file, map) = (&cluster.ready().ca_file, format!("https://{}/derpmap", cluster.node("a-1").listeners.derp));
    let fleet = diagnose(ca_file, &[&map, "--speed"]).await?;
    let steps: Vec<_> = checks(&fleet, "a-2", "status", "ok").iter().map(|check| &check["step"]).collect();
    let expected = ["dns", "port", "certificate", "proxy", "clock", "stun_ipv4", "login", "relay", "mesh", "speed"];
    ensure!(fleet["ok"] == true && steps == expected, "{fleet:#}");
    ensure!(checks(&fleet, "a-1", "step", "speed")[0]["bits_per_second"].as_u64() > Some(0), "{fleet:#}");
    ensure!(diagnose(ca_file, &[&map, "--expect-refusal"]).await?["finding"]["code"] == "login_open");
    let usage = cluster.causeway_json("a-1", &["usage", "--by", "machine"]).await?.to_string();
    ensure!(usage.contains("causeway-doctor") && !usage.contains("nodekey:"), "{usage}");

    cluster.stop("a-2").await?;
    let listeners = &cluster.node("a-2").listeners;
    let host = [&listeners.derp, "--stun-port", listeners.stun.rsplit(':').next().unwrap()];
    let text = doctor(Command::new(cluster.programs().causeway()), ca_file, &host).output().await?;
    let printed = String::from_utf8(text.stdout)?;
    ensure!(
        text.status.code() == Some(1) && printed.contains("nothing listens on the DERP port\nremedy  start the server"),
        "{printed}"
    );
    let mut waiting = doctor(Command::new(cluster.programs().causeway()), ca_file, &host);
    let mut waiting = waiting.arg("--wait=60s").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut progress = BufReader::new(waiting.stderr.take().context("piped")?).lines();
    ensure!(progress.next_line().await?.is_some_and(|line| line.ends_with("retrying")));
    cluster.start_node("a-2").await?;
    let output = waiting.wait_with_output().await?;
    ensure!(output.status.success() && output.stdout.ends_with(b"All checks passed.\n"), "{output:?}");
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_closed_node_is_checked_with_an_admitted_key() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (list, key) = (dir.path().join("allow"), format!("--node-key={}", dir.path().join("key").display()));
    std::fs::write(&list, "# nobody\n")?;
    let sets =
        ["admission.sources=allow_file", &format!("admission.allow_file={}", list.display()), "limits.egress_bytes_per_month=1"];
    let cluster = Cluster::start(1, 1, &sets).await?;
    let run = async |flag: &str| {
        diagnose(&cluster.ready().ca_file, &[&cluster.node("a-1").listeners.derp, "--stun-port=0", flag]).await
    };
    let arguments = [&cluster.node("a-1").listeners.derp, "--stun-port=0", "--expect-refusal"];
    let output = doctor(Command::new(cluster.programs().causeway()), &cluster.ready().ca_file, &arguments).output().await?;
    let printed = String::from_utf8(output.stdout)?;
    ensure!(output.status.success() && printed.contains("relaying was not checked") && !printed.contains("passed"), "{printed}");
    let strict = run("--strict").await?;
    ensure!(strict["ok"] == false && strict["finding"]["code"] == "login_refused", "{strict:#}");
    let derp = &cluster.node("a-1").listeners.derp;
    let silent = std::net::UdpSocket::bind((derp.parse::<std::net::SocketAddr>()?.ip(), 0))?;
    let arguments = [derp, &format!("--stun-port={}", silent.local_addr()?.port()), "--expect-refusal", "--strict"];
    let ca_file = &cluster.ready().ca_file;
    let (lenient, strict) = tokio::try_join!(diagnose(ca_file, &arguments[..3]), diagnose(ca_file, &arguments))?;
    ensure!(lenient["ok"] == true && strict["ok"] == false && strict["finding"]["code"] == "stun_unanswered", "{strict:#}");
    let refused = run(&key).await?;
    ensure!(refused["finding"]["code"] == "login_refused", "{refused:#}");

    // The detail has the key. Its first packet spends the node's budget.
    std::fs::write(&list, refused["finding"]["detail"].as_str().context("a detail")?)?;
    let warned = wait_for("the node's Health frame", DEADLINE, async || {
        Ok(Some(run(&key).await?).filter(|diagnosis| diagnosis["finding"]["code"] == "server_unhealthy"))
    })
    .await?;
    ensure!(warned["ok"] == true && warned["finding"]["detail"].to_string().contains("budget"), "{warned:#}");
    cluster.finish(&["a-1"], &Expected::default().line("egress budget").line("admission list").line("allow_file")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn derpers_pass_but_not_as_one_region_without_a_mesh() -> anyhow::Result<()> {
    let Some(program) = fixture("derper") else { return Ok(()) };
    let (dir, mut derpers) = (tempfile::tempdir()?, [Derper::new(program.clone())?, Derper::new(program)?]);
    let (map, ca_file, mut nodes, mut roots) =
        (dir.path().join("map.json"), dir.path().join("ca.pem"), Vec::new(), String::new());
    for (derper, name) in derpers.iter_mut().zip(["one", "two"]) {
        derper.start(None).await?;
        nodes.push(json!({ "Name": name, "HostName": DERPER_NAME, "IPv4": derper.addr().ip(), "IPv6": "none", "DERPPort": derper.addr().port() }));
        roots += &std::fs::read_to_string(derper.ca_file())?;
    }
    // As PowerShell saves it.
    std::fs::write(
        &map,
        format!("\u{feff}{}", map_of(vec![nodes])).encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
    )?;
    std::fs::write(&ca_file, roots)?;
    let diagnosis = diagnose(&ca_file, &[map.to_str().context("UTF-8")?]).await?;
    let steps: Vec<_> = checks(&diagnosis, "one", "status", "ok").iter().map(|check| &check["step"]).collect();
    ensure!(steps == ["dns", "port", "certificate", "proxy", "clock", "login", "relay"], "{diagnosis:#}");
    ensure!(diagnosis["finding"]["code"] == "region_not_meshed", "{diagnosis:#}");
    Ok(())
}
