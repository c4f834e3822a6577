//! `causeway join`: adds this server to an existing fleet.

use anyhow::{Context, anyhow};
use causeway_proto::tunnel::ticket::Kind;
use tokio_util::sync::CancellationToken;

use super::change::Rerun;
use super::setup::{container, options, print_dry_run, print_proxy_block};
use crate::base::failure::Failure;
use crate::base::output::{Output, note, one_line};
use crate::base::signals::interrupted;
use crate::cli::args::JoinArgs;
use crate::client::connection::Settings;
use crate::client::token::TokenClient;
use crate::install::setup::change::listener::check_readable;
use crate::install::setup::container::Role;
use crate::install::setup::installation::Installation;
use crate::install::setup::join::{self, Candidate, Request};
use crate::install::setup::options::PublicPorts;
use crate::install::setup::{embedded_relay, proxy};

pub(super) async fn run(args: &JoinArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    if let Some(container) = container(&args.node)? {
        let set_up = async |installation: &mut Installation, stop: &CancellationToken| {
            Box::pin(set_up(args, request(args, settings)?, installation, stop, output)).await
        };
        return container.run(Role::Join { token: args.token_and_host().0 }, set_up).await;
    }
    let request = request(args, settings)?;
    let mut installation = Installation::open(args.node.location(), args.node.dry_run)?;
    let stop = interrupted()?;
    set_up(args, request, &mut installation, &stop, output).await?;
    installation.finish(&stop).await
}

fn request(args: &JoinArgs, settings: &Settings) -> Result<Request, Failure> {
    let (token, host) = args.token_and_host();
    Ok(Request {
        fleet: TokenClient::new(Kind::Join, token)?,
        node: options(&host, &args.node),
        accepts_loss: args.accept_loss,
        is_dry_run: args.node.dry_run,
        timeout: settings.timeout,
    })
}

async fn set_up(
    args: &JoinArgs,
    request: Request,
    installation: &mut Installation,
    stop: &CancellationToken,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let mut next_steps = Vec::new();
    let candidate = stop.run_until_cancelled(Candidate::new(&request, installation)).await.context("interrupted")??;
    let is_new = candidate.is_some();
    match candidate {
        Some(mut candidate) => {
            // Only a new installation needs these checks. An installed node keeps its listeners when it joins.
            if installation.existing.is_none() {
                check_readable(&candidate.config, installation)?;
                embedded_relay::check_site(None, &candidate.config, &request.node.host).await?;
                embedded_relay::note_stun_port(None, &candidate.config);
            }
            print_proxy_block(args.node.proxy, &request.node.host, &candidate.config);
            if args.node.proxy.is_some() && !args.node.dry_run {
                let opened = proxy::await_port(&request.node.host, PublicPorts::of(&candidate.config).derp, args.node.wait);
                stop.run_until_cancelled(opened).await.context("interrupted")?;
            }
            let text = stop.run_until_cancelled(candidate.check(installation)).await.context("interrupted")??;
            if args.node.dry_run {
                return print_dry_run(&text, output);
            }
            next_steps.clone_from(&candidate.next_steps);
            candidate.join(installation, stop).await?;
        }
        None => {
            let rerun = Rerun { args: &args.node, node: &request.node, admission: None, line: None };
            if Box::pin(rerun.change(installation, stop, output)).await? {
                return Ok(());
            }
            if args.node.dry_run {
                return print_dry_run(&installation.existing.clone().unwrap_or_default().to_string(), output);
            }
            if stop.run_until_cancelled(join::return_if_outside(&request, installation)).await.context("interrupted")?? {
                note(&format!("this node has joined the fleet again, and {} stays as it is", installation.file.display()));
            } else {
                note(&format!("this node is in the fleet already, so {} stays as it is", installation.file.display()));
            }
        }
    }
    let relay = stop.run_until_cancelled(join::verify(installation, is_new, args.node.wait)).await;
    if is_new && relay.is_none() {
        return Err(anyhow!("interrupted after the node has joined: the same command starts and checks it").into());
    }
    if let Some(relay) = installation.tolerate(relay)? {
        let next = describe_next_steps(&next_steps);
        output.event(&relay, || format!("{relay}\n\n{next}"))?;
    }
    Ok(())
}

fn describe_next_steps(steps: &[String]) -> String {
    let steps: String = if steps.is_empty() {
        "  `causeway link` publishes it; without --manage, restart Headscale afterwards\n".to_owned()
    } else {
        steps.iter().map(|step| format!("  {}\n", one_line(step))).collect()
    };
    format!("Clients use this relay once they have the new map:\n{steps}`causeway status` shows the whole fleet and its links.")
}
