//! `causeway init`: sets up this server as a fleet of one node.

use anyhow::{Context, anyhow};
use tokio_util::sync::CancellationToken;

use super::change::Rerun;
use super::setup::{container, options, print_dry_run, print_proxy_block};
use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::quote;
use crate::base::signals::interrupted;
use crate::base::values::OwnPort;
use crate::cli::args::InitArgs;
use crate::install::config::{Config, key};
use crate::install::setup::change::listener::check_readable;
use crate::install::setup::container::Role;
use crate::install::setup::init::{Admission, Request, Started};
use crate::install::setup::installation::Installation;
use crate::install::setup::options::PublicPorts;
use crate::install::setup::{adoption, embedded_relay, own_port};
use crate::operate::tokens::JOIN_USES;

pub(super) async fn run(args: &InitArgs, output: &mut Output<'_>) -> Result<(), Failure> {
    let container = container(&args.node)?;
    let node = options(args.host(), &args.node);
    let is_in_stack = container.is_some() && args.node.link_token_file.is_some();
    let request = Request { node, admission: admission(args), wait: args.node.wait, is_in_stack };
    // Open the installation as a dry run, so that no directory is created if the admission option is missing.
    if !args.has_admission() && Installation::open(args.node.location(), true).is_ok_and(|found| found.existing.is_none()) {
        return Err(Failure::Usage(
            "a new fleet needs --headscale URL, --tailscale or --open, to know whom it admits".to_owned(),
        ));
    }
    if let Some(container) = container {
        return container
            .run(Role::Init, async |installation, stop| Box::pin(set_up(args, request, installation, stop, output)).await)
            .await;
    }
    let mut installation = Installation::open(args.node.location(), args.node.dry_run)?;
    let stop = interrupted()?;
    set_up(args, request, &mut installation, &stop, output).await?;
    installation.finish(&stop).await
}

async fn set_up(
    args: &InitArgs,
    mut request: Request,
    installation: &mut Installation,
    stop: &CancellationToken,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let has_admission = args.has_admission();
    let origin = origin(args);
    let rerun = Rerun {
        args: &args.node,
        node: &request.node,
        admission: has_admission.then_some(&request.admission),
        line: Some(&origin),
    };
    if Box::pin(rerun.change(installation, stop, output)).await? {
        return Ok(());
    }
    if !has_admission {
        return Err(Failure::Usage(if installation.is_changeable() {
            "nothing was changed: to change the installed node, add --yes".to_owned()
        } else {
            format!("`init` cannot change this node: edit {}, and restart the node", installation.file.display())
        }));
    }
    if let Some(config) = installation.existing.clone() {
        if installation.origin().as_ref() != Some(&origin) {
            let remedy = if installation.is_changeable() {
                "add --yes; --dry-run shows the difference"
            } else {
                "edit that file or use `causeway policy`"
            };
            return Err(anyhow!(
                "{} exists, and is not from this command line. To change the node, {remedy}. To add regions, run \
                 `causeway token join`. To start over, {}",
                installation.file.display(),
                installation.removal()
            )
            .into());
        }
        if args.node.dry_run {
            return print_dry_run(&config.to_string(), output);
        }
        let resumed = stop.run_until_cancelled(request.resume(installation)).await;
        if let Some(started) = installation.tolerate(resumed)? {
            output.event(&started, || next_steps(&started, args, &config))?;
        }
    } else {
        adoption::prepare(installation, &mut request.node);
        let config = stop.run_until_cancelled(request.configure(installation)).await.context("interrupted")??;
        let text = installation.render(config.clone(), &args.node.set, &origin)?;
        check_readable(&config, installation)?;
        embedded_relay::check_site(None, &config, args.host()).await?;
        embedded_relay::note_stun_port(None, &config);
        print_proxy_block(args.node.proxy, args.host(), &config);
        if args.node.dry_run {
            return print_dry_run(&text, output);
        }
        let started = request.install(&text, installation, stop).await?;
        output.event(&started, || next_steps(&started, args, &config))?;
    }
    Ok(())
}

/// Builds the command line that is recorded in the configuration file, from the options that affect the result.
///
/// A rerun is recognised by comparing this text, including with text from earlier releases, so no part of it is normalised.
fn origin(args: &InitArgs) -> String {
    let mut line = format!("causeway init {}", args.host());
    if let Some(url) = &args.headscale {
        // Omit the URL's query, which may contain a secret.
        let public = url.split('?').next().unwrap_or_default().trim_end_matches('/');
        line += &format!(" --headscale {}", quote::shell(public));
    }
    if args.tailscale {
        line += " --tailscale";
    }
    if args.open {
        line += " --open";
    }
    if let Some(region) = &args.node.region {
        line += &format!(" --region {}", quote::shell(region));
    }
    if let Some(name) = &args.node.region_name {
        line += &format!(" --region-name {}", quote::shell(name));
    }
    if let Some(id) = args.node.region_id {
        line += &format!(" --region-id {id}");
    }
    if args.node.dynamic_dns {
        line += " --dynamic-dns";
    }
    if let Some(name) = &args.node.name {
        line += &format!(" --name {}", quote::shell(name));
    }
    if let Some(port) = args.node.port {
        line += &format!(" --port {port}");
    }
    if let Some(proxy) = args.node.proxy {
        line += &format!(" --proxy {proxy:?}").to_lowercase();
    }
    match args.node.own_port {
        Some(OwnPort::At(port)) => line += &format!(" --own-port {port}"),
        Some(OwnPort::None) => line += " --own-port none",
        None => {}
    }
    if args.node.acme {
        line += " --acme";
    }
    if args.node.self_signed {
        line += " --self-signed";
    }
    if let Some(file) = &args.node.cert_file {
        line += &format!(" --cert-file {}", quote::path(file));
    }
    for field in &args.node.set {
        line += &format!(" --set {}", quote::shell(field));
    }
    line.replace(char::is_control, " ")
}

fn next_steps(started: &Started, args: &InitArgs, config: &Config) -> String {
    let relay = &started.relay;
    let (Some(link), Some(join)) = (&started.link_token, &started.join_token) else {
        return format!("{relay}\n\nFor new tokens, run `causeway token link` or `causeway token join`.");
    };
    let place = if args.tailscale { "a machine that may edit the tailnet policy" } else { "the Headscale server" };
    let flag = if args.tailscale { " --tailscale" } else { "" };
    let manage =
        if args.tailscale { "" } else { "\nWith --manage, it also configures and restarts Headscale, which failover needs.\n" };
    let admits = if args.open { "It admits everybody." } else { "It refuses strangers." };
    let firewall = firewall(config);
    format!(
        "{relay}
{admits} {firewall}

Next, publish it from {place}:

    causeway link -{flag}

It asks for this token:

    {link}
{manage}
To add a region, run this on another server:

    causeway join --region CODE

It asks for this token (valid for an hour and {JOIN_USES} uses; keep it secret):

    {join}"
    )
}

pub(super) fn admission(args: &InitArgs) -> Admission {
    match args.headscale.clone() {
        Some(url) => Admission::Headscale { url, allows_http: args.allow_http },
        None if args.open => Admission::Everybody,
        None => Admission::Tailscale,
    }
}

pub(super) fn firewall(config: &Config) -> String {
    let acme = if config.get(key::TLS_ACME_CHALLENGE).as_deref() == Some("http-01") { "80/tcp, " } else { "" };
    let PublicPorts { derp, stun, mesh } = PublicPorts::dialled(config);
    let own = own_port::of(config).map(|port| format!("{port}/tcp, ")).unwrap_or_default();
    format!("In any firewall, open {acme}{own}{derp}/tcp and {stun}/udp, and {mesh}/tcp for other nodes.")
}
