//! `causeway init --restore`: rebuilds a lost server from a fleet backup.

use std::path::Path;

use super::init::{admission, firewall};
use super::setup::{options, print_dry_run, print_proxy_block};
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::signals::interrupted;
use crate::cli::args::InitArgs;
use crate::client::connection::Settings;
use crate::install::config::{Config, key};
use crate::install::setup::embedded_relay;
use crate::install::setup::installation::Installation;
use crate::install::setup::restore::{Entry, NewLink, Rebuild, Request, Restored};
use crate::operate::backup;

pub(super) async fn run(file: &Path, args: &InitArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let request = Request {
        file,
        key: &args.key,
        name: args.restored_node.as_deref(),
        node: options(args.host(), &args.node),
        admission: args.has_admission().then(|| admission(args)),
        ignores_survivors: args.force,
        wait: args.node.wait,
        settings,
    };
    let backup = backup::read(file)?;
    let mut installation = Installation::open(args.node.location(), args.node.dry_run)?;
    if request.is_done(&backup, &installation)? {
        note("this server is restored already, and keeps its current settings");
        if args.node.dry_run {
            return print_dry_run(&installation.existing.unwrap_or_default().to_string(), output);
        }
        let stop = interrupted()?;
        let verified = stop.run_until_cancelled(request.verify(&mut installation)).await;
        if let Some(relay) = installation.tolerate(verified)? {
            output.event(&relay, || relay.to_string())?;
        }
        return installation.finish(&stop).await;
    }
    let rebuild = Rebuild::new(&request, backup)?;
    let (config, text) = rebuild.configure(&mut installation).await?;
    let host = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    // Check the proxy's site only with `--proxy`. A proxy that is known only from the backup is already configured, so problems
    // with it only cause warnings.
    if args.node.proxy.is_some() {
        embedded_relay::check_site(installation.existing.as_ref(), &config, &host).await?;
    }
    embedded_relay::note_stun_port(installation.existing.as_ref(), &config);
    print_proxy_block(args.node.proxy, &host, &config);
    if args.node.dry_run {
        return print_dry_run(&text, output);
    }
    let stop = interrupted()?;
    let restored = rebuild.install(&text, &mut installation, &stop).await?;
    output.event(&restored, || next_steps(&restored, &config, args.node.container.is_some()))?;
    if let Some(container) = &args.node.container {
        container.record(None)?;
        installation.stop().await?;
        note("the volume is restored: now start the container with its usual command");
    }
    installation.finish(&stop).await
}

fn next_steps(restored: &Restored, config: &Config, is_in_container: bool) -> String {
    let mut parts = vec![format!("{}\n{}", restored.relay, firewall(config))];
    let relink = "create a token with `causeway token link`, and run `causeway link - --replace` with your earlier options";
    parts.push(match restored.entry {
        Entry::Same if is_in_container => "Its entry in the DERP map is as before, so clients return by themselves.".to_owned(),
        Entry::Unknown if is_in_container => {
            "The backup does not record the region ID and the ports. If they have changed, clients need a new map.".to_owned()
        }
        Entry::Same => format!(
            "Its entry in the DERP map is as before, so clients and links return by themselves.\nIf a link was on the lost \
             server, or is newer than the backup, {relink}."
        ),
        Entry::Unknown => format!(
            "The backup does not record the region ID and the ports. If they are as before, clients and links return by \
             themselves.\nOtherwise {relink}."
        ),
        Entry::Changed => "Its entry in the DERP map has changed, so clients need a new map.".to_owned(),
    });
    if is_in_container {
        parts.push(
            "With --link-token-file, the link returns by itself. Any other link that does not return needs a token from \
             `causeway token link`."
                .to_owned(),
        );
    }
    for NewLink { network, token, replaces } in &restored.link_tokens {
        let revocations: String = replaces.iter().map(|id| format!("\n    causeway token revoke {id}    # here")).collect();
        parts.push(format!(
            "    causeway link - --replace    # where network {network} is linked; for Tailscale, add --tailscale{revocations}\n\n\
             The link asks for this token:\n\n    {token}"
        ));
    }
    if restored.entry == Entry::Changed {
        parts.push(
            "Then restart Headscale, unless the link manages it. Without a link, publish `causeway derpmap` again. If you \
             use tunnels, send each user a new `causeway tunnel invite`, because the old ones have the old address."
                .to_owned(),
        );
    }
    if !restored.other_nodes.is_empty() {
        let preparation = if is_in_container {
            "Give each of their containers a new volume, and its `join` line as the command"
        } else {
            "On a server that still has its old node, first stop that, and move /etc/causeway and /var/lib/causeway elsewhere. Then"
        };
        parts.push(format!(
            "The backup's other nodes are not in this fleet, and leave the map. To bring them back, run `causeway token join` here. \
             {preparation}:\n\n{}",
            restored.other_nodes.join("\n")
        ));
    }
    parts.join("\n\n")
}
