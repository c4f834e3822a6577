//! Two real Headscale servers and their `tailscaled` clients on one fleet.

use std::fs;
use std::process::Command;
use std::time::Duration;

use causeway_test_support::fixture;
use causeway_tests_integration::netns::{self, Host, Network};
use causeway_tests_integration::programs::{Programs, output_of};
use causeway_tests_integration::rig::headscale::{Config, Launcher};
use causeway_tests_integration::tailscaled::Tailscaled;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Child;

use super::*;
use crate::diagnosis::wait_for_answer;

const NETWORKS: [(&str, u16); 2] = [("acme", 8081), ("home", 8082)];
const NODES: [&str; 2] = ["a-1", "b-1"];
const TRANSFER_LEN: usize = 10_000_000;

/// A Headscale server with the user `ann`, and the `derpmap sync` that serves it.
pub(super) struct Headscale {
    login: [String; 2],
    pub(super) server: Launcher,
    pub(super) sync: Child,
}

impl Headscale {
    pub(super) async fn start(cluster: &Cluster, (network, port): (&str, u16), interval: &str) -> anyhow::Result<Self> {
        let (dir, url) = (cluster.dir().join(network), format!("http://{}:{port}", netns::address(1)));
        let map = dir.join("derp.yaml");
        let settings = Config::example()?.in_dir(&dir).at(&url, &format!("0.0.0.0:{port}"))?.without_metrics()?;
        fs::create_dir(&dir)?;
        let server = Launcher::install(&dir, settings.with_own_map(&map.to_string_lossy())?.text(), port, "")?;
        let ca = format!("--tls-ca={}", cluster.ready().ca_file.display());
        let sync = || {
            let mut command = Command::new(cluster.programs().causeway());
            command.arg("--socket").arg(&cluster.node("a-1").listeners.operator_socket).current_dir(&dir);
            command.args(["derpmap", "sync", &ca, "--headscale=derp.yaml"]);
            command
        };

        output_of(&mut sync())?;
        server.start().await?;
        server.run("users create ann")?;
        let auth_key = server.run("preauthkeys create --user=1 --reusable")?;
        let mut watch = sync();
        watch.args(["--watch", "--interval", interval, "--network", network, "--names", &format!("http://127.0.0.1:{port}")]);
        watch.env("HEADSCALE_API_KEY", server.run("apikeys create")?).stderr(fs::File::create(dir.join("sync.log"))?);
        let login = [format!("--login-server={url}"), format!("--auth-key={}", auth_key.trim())];
        Ok(Self { login, server, sync: tokio::process::Command::from(watch).kill_on_drop(true).spawn()? })
    }

    pub(super) async fn join(&self, cluster: &Cluster, host: &Host, name: &str) -> anyhow::Result<Tailscaled> {
        let up = [&self.login[0], &self.login[1], "--hostname", name];
        Tailscaled::start(host, "userspace-networking", Some(&cluster.ready().ca_file), &up).await
    }
}

/// Sends [`TRANSFER_LEN`] bytes through the tailnet to its machine `nas`, which runs on `host`.
async fn back_up(from: &Tailscaled, host: &Host) -> anyhow::Result<()> {
    let mut bound = None;
    host.run(async || {
        bound = Some(tokio::net::TcpListener::bind("127.0.0.1:0").await?.into_std()?);
        Ok(())
    })?;
    let listener = tokio::net::TcpListener::from_std(bound.context("a listener")?)?;
    from.until(&["ping", "--c=1", "--tsmp", "nas"], "pong").await?;
    let address = from.until(&["ip", "-4", "nas"], "100.").await?;
    let mut nc = tokio::process::Command::from(from.command(&["nc", address.trim(), &listener.local_addr()?.port().to_string()]));
    let mut nc = nc.stdin(std::process::Stdio::piped()).kill_on_drop(true).spawn()?;
    let (data, mut received) = (vec![7; TRANSFER_LEN], vec![0; TRANSFER_LEN]);
    let receive = async { listener.accept().await?.0.read_exact(&mut received).await };
    tokio::try_join!(nc.stdin.as_mut().context("piped")?.write_all(&data), receive)?;
    Ok(())
}

/// The bytes that the client has sent and received through DERP, by its own count.
async fn counted_by(client: &Tailscaled) -> anyhow::Result<[f64; 2]> {
    let metrics = causeway_tests_integration::metrics::Scrape::parse(&client.until(&["metrics", "print"], "derp").await?)?;
    let count = |direction| metrics.sum(&format!("tailscaled_{direction}_bytes_total"), &[("path", "derp")]).unwrap_or_default();
    Ok(["outbound", "inbound"].map(count))
}

async fn restart_nodes(cluster: &Cluster, sets: &[&str]) -> anyhow::Result<()> {
    for node in NODES {
        cluster.stop(node).await?;
        cluster.reconfigure(node, sets)?;
        cluster.start_node(node).await?;
        cluster.wait_healthy(node, DEADLINE).await?;
    }
    Ok(())
}

#[test]
fn two_headscale_servers_share_one_fleet() -> anyhow::Result<()> {
    let [Some(_), Some(_), Some(_)] = ["headscale", "tailscaled", "tailscale"].map(fixture) else { return Ok(()) };
    if !netns::is_available() {
        return Ok(());
    }
    Programs::get()?;
    let mut network = Network::new(1)?;
    let hosts = [network.client()?, network.client()?, network.client()?, network.client()?, network.client()?];
    network.hub().run_within(Duration::from_secs(400), async || {
        let tables = NETWORKS.map(|(name, port)| format!("{{ name = '{name}', verify_url = 'http://127.0.0.1:{port}/verify' }}"));
        let arguments = ["--regions=2", "--nodes-per-region=1", &format!("--bind={}", netns::address(1))];
        let cluster = Cluster::start_with(&arguments.map(str::to_owned)).await?;
        let acme = Headscale::start(&cluster, NETWORKS[0], "1s").await?;
        let home = Headscale::start(&cluster, NETWORKS[1], "1s").await?;

        // Admission.
        let policy = cluster.dir().join("policy.toml");
        fs::write(&policy, format!("[admission]\ndefault_network = false\nnetworks = [{}]\n", tables.join(",")))?;
        cluster.causeway_json("a-1", &["policy", "apply", &policy.display().to_string()]).await?;
        let (laptop, nas) = (acme.join(&cluster, &hosts[0], "laptop").await?, acme.join(&cluster, &hosts[1], "nas").await?);
        let (phone, _nas) = (home.join(&cluster, &hosts[2], "phone").await?, home.join(&cluster, &hosts[3], "nas").await?);
        let ping = ["ping", "--c=1", "--until-direct=false", "nas"];
        laptop.until(&ping, "via DERP(").await?;
        phone.until(&ping, "via DERP(").await?;
        ensure!(TestClient::connect(&cluster, "a-1").await.is_err(), "a stranger was admitted");

        // Names.
        let get = async |name: &str| {
            wait_for(name, DEADLINE, async || Ok(cluster.causeway_json("b-1", &["presence", "get", name]).await.ok())).await
        };
        let (acme_nas, home_nas) = (get("acme/nas").await?, get("home/nas").await?);
        ensure!(acme_nas["key"] == nas.node_key()?.public().to_text() && acme_nas["user"] == "ann", "{acme_nas}");
        let (code, _, errors) = outcome(&cluster.causeway("a-1", &["presence", "get", "nas"]).await?);
        ensure!(code == Some(2) && errors.contains(home_nas["key"].as_str().context("a key")?), "{errors}");
        ensure!(cluster.causeway_json("a-1", &["trace", "laptop", "acme/nas"]).await?["delivered"] == true);
        ensure!(cluster.causeway_json("a-1", &["trace", "laptop", "home/nas"]).await?["delivered"] == false);

        // An expired machine, and its new login.
        let watch = home.join(&cluster, &hosts[4], "watch").await?;
        get("watch").await?;
        home.server.run("nodes expire --identifier=3")?;
        wait_for_answer(&cluster, "watch", "expired", "expired in Headscale").await?;
        watch.until(&["up", "--force-reauth", "--reset", "--hostname=watch", &home.login[0], &home.login[1]], "").await?;
        wait_for_answer(&cluster, "watch", "none", "It is connected").await?;

        // Isolation. No stock client addresses another tailnet, so ours does it with the phone's key.
        let key = phone.node_key()?;
        drop(phone);
        for node in NODES {
            is_hidden(&cluster, &mut TestClient::connect_as(&cluster, node, key.clone()).await?, nas.node_key()?.public())
                .await?;
        }

        // Usage, against the clients' own counts.
        back_up(&laptop, &hosts[1]).await?;
        restart_nodes(&cluster, &[]).await?;
        back_up(&laptop, &hosts[1]).await?;
        for (client, name, direction) in [(&laptop, "laptop", 0), (&nas, "nas", 1)] {
            let reported = f64::from(u32::try_from(used_by(&cluster, "acme", name).await?[direction])?);
            let counted = counted_by(client).await?[direction];
            println!("{name}: the fleet reports {reported} bytes, tailscaled {counted}");
            ensure!(counted > 20e6 && (reported / counted - 1.0).abs() < 0.01, "{name}: {reported} and {counted}");
        }
        ensure!(used_by(&cluster, "home", "nas").await?[1] < 100_000);

        // A spent budget: clients show the warning, and disco and handshakes still pass.
        restart_nodes(&cluster, &["limits.egress_bytes_per_month=1"]).await?;
        let phone = home.join(&cluster, &hosts[2], "tablet").await?;
        phone.until(&ping, "via DERP(").await?;
        phone.until(&["status"], "spent its monthly traffic budget").await?;
        phone.until(&["ping", "--c=1", "--tsmp", "nas"], "pong").await?;
        let budgets = cluster.causeway_json("a-1", &["budget"]).await?;
        ensure!(budgets.to_string().contains("\"spent\""), "{budgets}");

        // Every node restarts while Headscale is down.
        drop((acme, home));
        for node in NODES {
            cluster.kill(node).await?;
            cluster.reconfigure(node, &["limits.egress_bytes_per_month=0"])?;
        }
        for node in NODES {
            cluster.start_node(node).await?;
        }
        laptop.until(&ping, "via DERP(").await?;
        ensure!(TestClient::connect(&cluster, "a-1").await.is_err(), "a stranger was admitted");
        back_up(&laptop, &hosts[1]).await?;
        cluster.finish(&["a-1", "b-1"], &Expected::default().line("monthly egress budget").line("admission_unavailable")).await
    })
}
