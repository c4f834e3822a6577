//! `causeway link --policy`: delivers the map through the policy API of Headscale 0.30 and later, which needs no restart.

use anyhow::{Context, anyhow};

use super::choices::Link;
use super::publisher::{Publisher, Route, exec};
use super::{LinkArgs, managed, units};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::base::prompt;
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::publish::api::{Api, KEY_VARIABLE, POLICY_IN_FILE, client_id_in};
use crate::publish::destination::remove_regions;
use crate::publish::headscale::debug_page::version_page;
use crate::publish::headscale::manager::supervision::retire_map;
use crate::publish::headscale::output::is_since_0_30;
use crate::publish::headscale_url::HeadscaleUrl;
use crate::publish::sync::{CONFIG_VARIABLE, FORMER_MAP_VARIABLE, PUBLIC_MAP_VARIABLE};

pub(super) const FLAG: &str = "--policy";

const QUESTION: &str = "\
This Headscale can take the fleet's regions through its policy. That gives fast failover without restarts, and changes nothing
else in the policy. But if you push the policy from Git or Terraform, each push removes the regions for about 10 s, and can
cut off an idle client until it next sends a packet.

Add the regions to the policy?";

/// The URL of the Headscale whose policy the operator wants to switch to, if any. Only a new link asks.
pub(super) async fn choose(link: &mut Link, args: &LinkArgs) -> Result<Option<String>, Failure> {
    let may_ask = link.is_new && !args.manage && !args.dry_run && link.publisher.route == Route::File && prompt::is_interactive();
    if args.policy.is_none() && !may_ask {
        return Ok(None);
    }
    let headscale = link.running_headscale().await;
    let url = match (&args.policy, &link.publisher.route) {
        (Some(Some(url)), _) => url.trim().to_owned(),
        (Some(None), Route::Policy(url)) => url.clone(),
        (Some(None), _) => headscale.url().ok_or_else(|| {
            Failure::Usage(format!(
                "{FLAG}: Headscale's configuration is not on this machine: add its URL, and set {KEY_VARIABLE}"
            ))
        })?,
        (None, _)
            if headscale.running.is_since_0_30 && headscale.has_policy_in_database() && prompt::confirm(QUESTION).await? =>
        {
            headscale.url().unwrap_or_default()
        }
        (None, _) => return Ok(None),
    };
    HeadscaleUrl::checked(FLAG, &url)?;
    let is_local = headscale.url().as_deref() == Some(url.trim_end_matches('/'));
    // A build from source has no version, but its debug page shows which settings it has.
    let has_old_settings = is_local && headscale.running.has_page() && !headscale.running.is_since_0_30;
    if has_old_settings || version_page(&url).await.as_deref().and_then(is_since_0_30) == Some(false) {
        return Err(Failure::Usage(format!("{FLAG} needs Headscale 0.30 or later: upgrade it, or use --manage")));
    }
    if is_local {
        // A variable may override the file, so with a URL, let the server answer. An existing link reports that answer.
        let has_url = matches!(args.policy, Some(Some(_))) || matches!(link.publisher.route, Route::Policy(_));
        if !has_url && !headscale.has_policy_in_database() {
            return Err(anyhow!(POLICY_IN_FILE).into());
        }
        link.publisher.set(CONFIG_VARIABLE, std::path::absolute(&headscale.file).context("--headscale-config")?.display());
    }
    Ok(Some(url))
}

/// Makes sure that the link has a credential for the policy at `url`.
pub(super) async fn log_in(link: &mut Link, args: &LinkArgs, url: &str) -> Result<(), Failure> {
    if args.dry_run {
        let problem = format!("--dry-run creates no credential, unlike a real run: to preview the policy, set {KEY_VARIABLE}");
        return link.publisher.get(KEY_VARIABLE).map(drop).ok_or(Failure::Usage(problem));
    }
    match link.provide_key(FLAG, url, async |api| api.log_in().await?.policy().await.map(drop)).await {
        // The error for a missing credential says how to get one.
        Err(failure) if link.publisher.get(KEY_VARIABLE).is_none() => {
            note(&format!("failed to create a credential: {failure}"));
            api(link, url).map(drop)
        }
        // An existing link waits for Headscale.
        Err(Failure::Unreachable(_)) if Publisher::read(&link.files).route == link.publisher.route => Ok(()),
        outcome => outcome,
    }
}

/// Changes the route of a link that has written a file so far, or nothing yet. A manager is removed once the policy has the
/// regions.
pub(super) async fn switch(link: &mut Link, args: &LinkArgs, url: String) -> Result<(), Failure> {
    let (former, has_fallback) = (link.publisher.clone(), link.publisher.get(PUBLIC_MAP_VARIABLE).is_some());
    link.publisher.route = Route::Policy(url.clone());
    link.publisher.forget_manager();
    log_in(link, args, &url).await?;
    if args.dry_run {
        return Err(exec(link.publisher.command()?.arg("--dry-run")));
    }
    if former.route != Route::File || !link.files.map.exists() {
        return Ok(());
    }
    link.publisher.set(FORMER_MAP_VARIABLE, link.files.map.display());
    let change = async {
        link.publisher.run_once().await?;
        match link.managed.take() {
            // A policy cannot list Tailscale's relays, so `fallback` becomes `keep`.
            Some(settings) => managed::release(link, args, former, &settings, has_fallback).await,
            None => units::stop_for(link.units.as_ref(), async { Ok(link.publisher.write(&link.files.variables)?) }).await,
        }
    };
    if let Err(failure) = change.await {
        // The link goes on as before, and regions in the policy would hide those of its file.
        if let Err(left) = remove_regions(api(link, &url)?).await {
            note(&format!("warning: remove the fleet's regions from `derpMap` in Headscale's policy, if it has any: {left}"));
        }
        return Err(failure);
    }
    if has_fallback {
        note("warning: clients now use whichever relay is nearest, yours or public, because a policy cannot hold a fallback");
    }
    // Headscale may still read the file, and does not start without any region.
    Ok(retire_map(&link.files.map)?)
}

/// Removes the fleet's regions from the policy at `url`. From then on, the link writes a file.
pub(super) async fn leave(link: &mut Link, args: &LinkArgs, url: &str) -> Result<(), Failure> {
    let headscale = link.running_headscale().await;
    if link.publisher.get(CONFIG_VARIABLE).is_some() && headscale.url().is_some() && !headscale.has_map() {
        let file = headscale.file.display();
        return Err(anyhow!(
            "Headscale would have no relay, and could not start: first add a map to `derp.urls` or `derp.paths` in {file}"
        )
        .into());
    }
    note("warning: clients lose the fleet's regions until Headscale reads them from a file");
    if args.dry_run {
        return Ok(());
    }
    log_in(link, args, url).await?;
    let api = api(link, url)?;
    link.publisher.route = Route::File;
    let change = async {
        remove_regions(api).await?;
        Ok(link.publisher.write(&link.files.variables)?)
    };
    units::stop_for(link.units.as_ref(), change).await?;
    if let Some(id) = link.publisher.get(KEY_VARIABLE).and_then(client_id_in) {
        note(&format!(
            "the link still reads the names with an OAuth client that can write the policy. To replace it, run `headscale api \
             oauth-clients delete {id}`, and then `causeway link`"
        ));
    }
    Ok(())
}

fn api(link: &Link, url: &str) -> Result<Api, Failure> {
    Api::headscale(HeadscaleUrl::parse(FLAG, url)?, link.publisher.get(KEY_VARIABLE).unwrap_or_default(), None, DEFAULT_TIMEOUT)
}
