//! `causeway init`.

use anyhow::anyhow;
use causeway_proto::key::MeshKey;
use causeway_proto::network::DEFAULT_NETWORK;
use reqwest::Url;
use serde::Serialize;
use toml_edit::Value;

use super::join::await_fleet;
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::signals::interrupted;
use crate::base::{quote, web};
use crate::cli::args::{InitArgs, JOIN_TTL, JOIN_USES};
use crate::install::setup::config::Config;
use crate::install::setup::{Installation, Relay, Snapshot, regions, verify};
use crate::operate::policy::Document;
use crate::operate::policy::plan::apply_first;
use crate::operate::tokens;

/// 900 is the usual ID of a hand-written region, which may stay in use beside this fleet.
const REGION_ID: u64 = 901;

#[derive(Serialize)]
struct Started {
    #[serde(flatten)]
    relay: Relay,
    /// Absent if an earlier run has created them.
    link_token: Option<String>,
    join_token: Option<String>,
}

pub(super) async fn run(args: &InitArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let (mut installation, origin, stop) =
        (Installation::open(args.node.dir.as_deref(), args.node.dry_run)?, origin(args), interrupted()?);
    let (config, started) = if let Some(config) = installation.existing.clone() {
        if installation.origin().as_ref() != Some(&origin) {
            return Err(anyhow!(
                "{} exists, and is not from this command line. To change the node, edit that file or use `causeway policy`. To \
                 add regions, run `causeway token join`. To start over, {}",
                installation.file.display(),
                installation.removal()
            )
            .into());
        }
        if args.node.dry_run {
            return print_dry_run(&config.0.to_string(), output);
        }
        let started = stop.run_until_cancelled(start(args, &mut installation)).await;
        (config, installation.tolerate(started)?)
    } else {
        first_policy(args)?;
        let config = configure(args).await?;
        let text = installation.render(config.clone(), &args.node.set, &origin).await?;
        config.print_proxy_block(args.node.proxy, &args.host);
        if args.node.dry_run {
            return print_dry_run(&text, output);
        }
        let snapshot = Snapshot::take(&mut installation).await?;
        let install = async {
            installation.write(&text, &[MeshKey::generate().expose_hex()])?;
            note(&format!("wrote {}; starting the node", installation.file.display()));
            start(args, &mut installation).await
        };
        let started = stop.run_until_cancelled(install).await;
        (config, Some(snapshot.settle(&mut installation, started).await?))
    };
    started.iter().try_for_each(|started| output.event(started, || started.text(args, &config)))?;
    installation.finish(&stop).await
}

pub(super) fn print_dry_run(config: &str, output: &mut Output<'_>) -> Result<(), Failure> {
    output.one(&serde_json::json!({ "dry_run": true, "config": config }), || quote::toml(config))?;
    note("this was a dry run, so nothing has changed");
    Ok(())
}

/// The options that decide the result, by which a rerun is recognised. A URL's query may be a secret.
fn origin(InitArgs { host, headscale, tailscale, open, node, .. }: &InitArgs) -> String {
    let option = |name: &str, value: &str| format!("--{name} {}", quote::shell(value));
    let options = [
        headscale.as_ref().map(|url| option("headscale", url.split('?').next().unwrap_or_default().trim_end_matches('/'))),
        tailscale.then(|| "--tailscale".to_owned()),
        open.then(|| "--open".to_owned()),
        node.region.as_ref().map(|region| option("region", region)),
        node.name.as_ref().map(|name| option("name", name)),
        node.port.map(|port| format!("--port {port}")),
        node.proxy.map(|proxy| format!("--proxy {proxy:?}").to_lowercase()),
        node.self_signed.then(|| "--self-signed".to_owned()),
        node.cert_file.as_ref().map(|file| format!("--cert-file {}", quote::path(file))),
    ];
    let options: Vec<String> = options.into_iter().flatten().chain(node.set.iter().map(|field| option("set", field))).collect();
    format!("causeway init {host} {}", options.join(" ")).replace(char::is_control, " ")
}

async fn configure(InitArgs { host, node, .. }: &InitArgs) -> Result<Config, Failure> {
    let code = node.region.clone().or_else(|| regions::guess(host)).unwrap_or_else(|| "home".to_owned());
    let mut config = Config::new(host, node)?;
    config.set("name", node.name.clone().unwrap_or_else(|| format!("{}-1", code.replace('_', "-"))));
    config.explain("standalone", true, "forms the fleet; others can join it");
    config.set_region(&regions::region(REGION_ID, &code));
    config.set_host(host);
    config.require_policy(true);
    config.set_all(&node.set).await?;
    if config.text("advertise.ipv4").is_empty() && tokio::net::lookup_host((host.as_str(), 0)).await.is_err() {
        return Err(Failure::Usage(format!(
            "{host} has no address: create its DNS record first, or give the server's IP address"
        )));
    }
    Ok(config)
}

fn first_policy(args: &InitArgs) -> Result<Document, Failure> {
    let mut policy = Config::default();
    let sources = [args.headscale.as_ref().map(|_| "verify_url"), args.tailscale.then_some("tailscale_api")];
    policy.set("admission.sources", sources.into_iter().flatten().collect::<Value>());
    if let Some(url) = &args.headscale {
        policy.set("admission.verify_url", verify_url(url, args.allow_http)?.as_str());
        if args.allow_http {
            policy.set("admission.verify_url_plain", true);
        }
    }
    if args.tailscale {
        let variable = |name: &str| {
            let value = std::env::var(name).ok().filter(|value| !value.trim().is_empty());
            value.ok_or_else(|| {
                Failure::Usage(format!("--tailscale: set {name}, of an OAuth client with only the scope devices:core:read"))
            })
        };
        policy.set("admission.tailscale_client_id", variable("TAILSCALE_OAUTH_CLIENT_ID")?);
        policy.set("admission.tailscale_client_secret_file", "secret");
        variable("TAILSCALE_BASE_URL").into_iter().for_each(|url| policy.set("admission.tailscale_api_url", url));
        policy.set("files.secret", variable("TAILSCALE_OAUTH_CLIENT_SECRET")?);
    }
    Document::parse(&policy.0.to_string()).map_err(Failure::Usage)
}

fn verify_url(typed: &str, allows_http: bool) -> Result<Url, Failure> {
    let usage = |problem: &str| Failure::Usage(format!("--headscale: {problem}"));
    let typed = if typed.contains("://") { typed.to_owned() } else { format!("https://{typed}") };
    let url = Url::parse(&typed).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or_else(|| usage("expected Headscale's URL, such as https://hs.example.com"))?;
    if !allows_http && web::secure_url(&typed).is_none() {
        return Err(usage("over plain HTTP, anyone on the path could admit clients: use https, or add --allow-http"));
    }
    Ok(if url.path().ends_with("/verify") { url } else { web::below(&url, ["verify"]) })
}

/// Does whatever an earlier run has left undone.
async fn start(args: &InitArgs, installation: &mut Installation) -> Result<Started, Failure> {
    let operator = &mut installation.start().await?;
    await_fleet(operator, |_| true).await?;
    let is_new = operator.policy(false).await?.number == 0;
    if is_new {
        apply_first(operator, first_policy(args)?).await?;
    }
    let relay = verify(operator, is_new && !args.open, args.node.wait).await?;
    let mut started = Started { relay, link_token: None, join_token: None };
    if is_new {
        started.link_token = Some(tokens::create_link(operator, DEFAULT_NETWORK).await?.token);
        let ttl = humantime::parse_duration(JOIN_TTL).map_err(anyhow::Error::new)?;
        started.join_token = Some(tokens::create_join(operator, ttl, JOIN_USES).await?.token);
    }
    Ok(started)
}

impl Started {
    fn text(&self, args: &InitArgs, config: &Config) -> String {
        let Some((link, join)) = self.link_token.as_ref().zip(self.join_token.as_ref()) else {
            return format!("{}\n\nFor new tokens, run `causeway token link` or `causeway token join`.", self.relay);
        };
        // An IPv6 address has brackets.
        let [link, join] = [link, join].map(|token| if token.contains('[') { format!("'{token}'") } else { token.clone() });
        let (place, flag) = if args.tailscale {
            ("a machine that may edit the tailnet policy", " --tailscale")
        } else {
            ("the Headscale server", "")
        };
        let ([derp, stun, mesh], admits) =
            (config.ports(), if args.open { "It admits everybody." } else { "It refuses strangers." });
        let acme = if config.text("tls.acme.challenge") == "http-01" { "80/tcp, " } else { "" };
        format!(
            "{}
{admits} In any firewall, open {acme}{derp}/tcp and {stun}/udp, and {mesh}/tcp for other nodes.

Next, publish it from {place}:

    causeway link {link}{flag}

To add a region, run this on another server (valid for an hour and {JOIN_USES} uses; keep it secret):

    causeway join {join} --region CODE",
            self.relay
        )
    }
}
