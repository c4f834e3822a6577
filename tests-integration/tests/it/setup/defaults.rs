//! Every way to install a node, with its shortest documented settings: a stranger can neither relay nor list the clients.

use std::net::SocketAddr;

use causeway_client::{ClientBuilder, Connection, Endpoint};
use causeway_node::embed::{Config, Node};
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::programs::repository;
use serde_json::json;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::*;
use crate::example_policy::is_connected;
use crate::kubernetes;
use crate::terraform::ssh::{Fleet, region};
use crate::verify_service::VerifyService;

/// The operator's machine in a [`Site`], where every node but Terraform's runs.
const HERE: Ipv4Addr = Ipv4Addr::new(10, 90, 1, 2);
const IMAGE: &str = "CAUSEWAYD_DATA_DIR=$PWD/node/data causeway container --";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Causewayd,
    Init,
    Join,
    DerperImage,
    FleetImage,
    Chart,
    Import,
    Embedded,
    Terraform,
}

/// Each way, with its metrics port, and the setting that it names if the operator has not said who may relay.
const WAYS: [(Way, u16, Option<&str>); 9] = [
    (Way::Causewayd, 9090, Some("admission.open = true")),
    (Way::Init, 19090, Some("--open")),
    // The fleet has chosen.
    (Way::Join, 19090, None),
    (Way::DerperImage, 9090, Some("CAUSEWAYD_ADMISSION_OPEN=true")),
    (Way::FleetImage, 9090, Some("CAUSEWAYD_ADMISSION_OPEN=true")),
    (Way::Chart, 9469, Some("config.admission.open=true")),
    // The derper has chosen.
    (Way::Import, 9090, None),
    (Way::Embedded, 9090, Some("admission.open = true")),
    (Way::Terraform, 9090, Some("admission = { open = true }")),
];

/// An operator with one client, which Headscale and the file `policy.toml` both admit.
struct Operator {
    /// Has the only other machine.
    terraform: Fleet,
    client: NodePrivate,
    headscale: VerifyService,
    shell: Shell,
    processes: Vec<(Child, Option<Shell>)>,
    embedded: Option<Node>,
}

impl Operator {
    /// Installs a node, which is told whom to admit if `chooses`.
    async fn install(&mut self, way: Way, chooses: bool) -> anyhow::Result<()> {
        let url = self.headscale.url.clone();
        let choice = |text: String| if chooses { text } else { String::new() };
        let verify = choice(format!("CAUSEWAYD_ADMISSION_SOURCES=verify_url CAUSEWAYD_ADMISSION_VERIFY_URL='{url}'"));
        let headscale = choice(format!("--headscale '{url}'"));
        let fleet = format!(
            "CAUSEWAYD_MESH_KEY_FILE=mesh.key CAUSEWAYD_ENROLMENT_BOOTSTRAP_EXPECT=1 CAUSEWAYD_ADVERTISE_MESH={HERE}:7443"
        );
        let (line, started) = match way {
            Way::Causewayd => {
                let page = fs::read_to_string(repository().join("docs/operations/standalone.toml"))?;
                let mut config: toml::Table = page.replace("/var/lib/causeway", "data").parse()?;
                config.remove("admission");
                config.insert("tls".to_owned(), "self_signed = true".parse::<toml::Table>()?.into());
                fs::write(self.shell.dir.path().join("node.toml"), config.to_string())?;
                (format!("env {verify} causewayd --config node.toml"), "serving")
            }
            Way::Init => (format!("causeway init {HERE} {headscale} --dir node"), "foreground"),
            Way::Join => {
                let first = Shell::on_loopback()?;
                let (node, _) = first.start(&format!("causeway init {} {headscale}", loopback_options()?), "foreground").await?;
                first.run(&format!("causeway token join >{}/token", self.shell.dir.path().display()), 0, "").await?;
                self.processes.push((node, Some(first)));
                (format!("causeway join @token {HERE} --region nyc --dir node"), "foreground")
            }
            Way::DerperImage => {
                (format!("env DERP_HOST={HERE} {} {IMAGE}", choice(format!("DERP_VERIFY_CLIENT_URL='{url}'"))), "serving")
            }
            Way::FleetImage => {
                let node = "CAUSEWAYD_NAME=a CAUSEWAYD_REGION_ID=900 CAUSEWAYD_REGION_CODE=a CAUSEWAYD_TLS_SELF_SIGNED=true";
                (format!("env {node} CAUSEWAYD_ADVERTISE_HOST_NAME={HERE} {fleet} {verify} {IMAGE}"), "serving")
            }
            Way::Chart => {
                let manifests = kubernetes::render(if chooses { "policy.secretName=policy" } else { "replicas=1" })?;
                let mut variables = kubernetes::variables(&manifests)?;
                variables.remove("CAUSEWAYD_DISCOVERY_DNS");
                let words: Vec<_> = variables.iter().map(|(name, value)| format!("'{name}={value}'")).collect();
                let words = words.join(" ").replace("$(POD_NAME)", "relay-0").replace("$(HOST_IP)", &HERE.to_string());
                let sidecar = self.shell.command("exec causeway container --follow-policy policy.toml")?.spawn()?;
                self.processes.push((sidecar, None));
                (format!("env {words} {fleet} {IMAGE}"), "serving")
            }
            Way::Import => {
                let flags = format!("-hostname {HERE} -certmode manual -certdir . -c none -verify-client-url '{url}'");
                let import = format!("causeway import derper --out node --data-dir node/data -- {flags}");
                self.shell.run(&format!("umask 022; {import}; stat -c 'mode %a' node/causewayd.toml"), 0, "mode 640").await?;
                ("causewayd --config node/causewayd.toml".to_owned(), "serving")
            }
            Way::Embedded => {
                let mut config = Config::standalone("localhost").set("derp.listen", "0.0.0.0:443");
                if chooses {
                    config = config.set("admission.sources", "verify_url").set("admission.verify_url", url);
                }
                self.embedded = Some(Node::start_with(config.set("metrics.listen", "127.0.0.1:9090")).await?);
                return Ok(());
            }
            Way::Terraform => {
                let root = &mut self.terraform.root;
                root.variables.remove("TF_VAR_config");
                root.set("regions", &json!({ "fra": region(901, 1, 1) }));
                if chooses {
                    root.set("policy", &json!(self.shell.dir.path().join("policy.toml")));
                }
                return root.apply(&[]).map(drop);
            }
        };
        let (node, _) = self.shell.start(&line, started).await?;
        self.processes.push((node, None));
        Ok(())
    }

    async fn check(&mut self, way: Way, metrics_port: u16, setting: Option<&str>) -> anyhow::Result<()> {
        self.shell = Shell::on_loopback()?;
        let key = self.client.public().to_untyped_hex();
        let policy = r#"printf '[admission]\nsources = ["allow_file"]\nallow_file = "keys"\n' >policy.toml"#;
        self.shell.run(&format!("{policy}; echo nodekey:{key} >keys; causeway mesh-key new mesh.key"), 0, "").await?;
        self.headscale.allow(vec![self.client.public()]);

        if let Some(setting) = setting {
            // The second attempt finds whatever the first has left.
            for _ in 0..2 {
                let refusal = self.install(way, false).await.err().context("it runs without a choice")?;
                let words = format!("{refusal:#}").split_whitespace().collect::<Vec<_>>().join(" ");
                ensure!(words.contains(setting), "{words}");
            }
        }
        self.install(way, true).await?;

        let machine = &self.terraform.machines["fra-1"];
        let (address, own_host, other_host) = match way {
            Way::Terraform => (machine.address, Some(&machine.host), None),
            _ => (HERE, None, Some(&machine.host)),
        };
        let client = wait_for("the client's login", DEADLINE, async || Ok(log_in(address, &self.client).await.ok())).await?;
        ensure!(log_in(address, &NodePrivate::generate()).await.is_err(), "a stranger has logged in");

        for (host, address) in [(own_host, Ipv4Addr::LOCALHOST), (other_host, address)] {
            let metrics = format!("http://{address}:{metrics_port}");
            for origin in [metrics.clone(), format!("https://{address}"), format!("http://{address}")] {
                let is_listed = get(host, &format!("{origin}/debug/clients/?all&format=json")).await?.contains(&key);
                // An import keeps derper's access from loopback.
                ensure!(is_listed == (way == Way::Import && address.is_loopback()), "{origin} lists the client: {is_listed}");
            }
            let has_metrics = get(host, &format!("{metrics}/metrics")).await?.contains("causeway_");
            ensure!(has_metrics == address.is_loopback(), "{metrics} serves the metrics: {has_metrics}");
            ensure!(way != Way::Chart || get(host, &format!("{metrics}/healthz")).await? == "ok\n", "{metrics} fails the probe");
        }

        self.headscale.fail();
        ensure!(log_in(address, &NodePrivate::generate()).await.is_err(), "a stranger has logged in while Headscale is down");
        is_connected(client, &self.client).await?;

        if let Some(node) = self.embedded.take() {
            node.shutdown().await?;
        }
        while let Some((mut process, _shell)) = self.processes.pop() {
            self.shell.run(&format!("kill {}", process.id().context("it has exited")?), 0, "").await?;
            process.wait().await?;
        }
        Ok(())
    }
}

async fn log_in(address: Ipv4Addr, key: &NodePrivate) -> anyhow::Result<Connection> {
    let mut endpoint = Endpoint::at(SocketAddr::from((address, 443)), "localhost");
    endpoint.insecure_for_tests = true;
    Ok(ClientBuilder::new(key.clone()).endpoint(endpoint).connect(&TaskTracker::new(), &CancellationToken::new()).await?)
}

/// The body that `host`, or else this machine, gets for `url`. Empty if nothing listens there.
async fn get(host: Option<&Host>, url: &str) -> anyhow::Result<String> {
    let mut curl = host.map_or_else(|| Command::new("curl"), |host| host.command("curl").into());
    let output = curl.args(["--silent", "--insecure", "--noproxy", "*", "--max-time", "30", url]).output().await?;
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn no_way_to_install_lets_a_stranger_relay_or_list_the_clients() -> anyhow::Result<()> {
    if !is_installed("helm") || !is_installed("curl") {
        return Ok(());
    }
    Site::run(10 * DEADLINE, async |site| {
        let Some(terraform) = Fleet::new(site, &["fra-1"])? else { return Ok(()) };
        let mut operator = Operator {
            terraform,
            client: NodePrivate::generate(),
            headscale: VerifyService::start_as_headscale(Vec::new()).await?,
            shell: Shell::on_loopback()?,
            processes: Vec::new(),
            embedded: None,
        };
        for (way, metrics_port, setting) in WAYS {
            operator.check(way, metrics_port, setting).await.with_context(|| format!("{way:?}"))?;
        }
        Ok(())
    })
}
