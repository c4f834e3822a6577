//! Combines the flags of `causeway link` with the choices that an earlier run has stored.

use std::path::Path;

use anyhow::{Context, anyhow};
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_rpc::wire::tokens::Answer;

use super::files::{Dirs, Files};
use super::publisher::{Publisher, Route};
use super::units::Units;
use super::{FaultRestarts, LinkArgs};
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::client::connection::DEFAULT_TIMEOUT;
use crate::client::token::{LINK_TOKEN_VARIABLE, TokenClient};
use crate::publish::api::{Api, KEY_VARIABLE};
use crate::publish::headscale::cli::Cli;
use crate::publish::headscale::local::Config;
use crate::publish::headscale::machines;
use crate::publish::headscale::manager::link_file;
use crate::publish::headscale::manager::settings::Settings;
use crate::publish::headscale_url::HeadscaleUrl;
use crate::publish::sync::{CONFIG_VARIABLE, FAILOVER_VARIABLE, METRICS_VARIABLE, NO_FAULT_RESTARTS_VARIABLE};

/// Records `--no-names` among the stored variables. Only `link` reads it.
const NO_NAMES_VARIABLE: &str = "CAUSEWAY_LINK_NO_NAMES";

pub(super) struct Link {
    pub(super) dirs: Dirs,
    pub(super) files: Files,
    pub(super) publisher: Publisher,
    /// The systemd units. `None` if the link runs in the foreground.
    pub(super) units: Option<Units>,
    /// The stored settings of the manager, which restarts Headscale. `None` unless an earlier run used `--manage`.
    pub(super) managed: Option<Settings>,
    /// The names of the relays that run on this server.
    pub(super) local_relays: Vec<String>,
    /// Whether the regions of `local_relays` also have nodes on other servers, which a failover map lists first.
    pub(super) local_relays_have_neighbours: bool,
    /// This machine has no link to this control server yet.
    pub(super) is_new: bool,
    is_rerun: bool,
}

impl Link {
    /// Combines the flags with the stored choices, without changing anything.
    pub(super) async fn choose(args: &LinkArgs) -> Result<Self, Failure> {
        if let Some(file) = &args.headscale_config {
            Config::load(file).context("--headscale-config")?;
        }
        let typed = args.token.as_deref().map(|token| TokenClient::new(Kind::Link, token)).transpose()?;
        if args.dir.is_none() && !args.dry_run && !rustix::process::geteuid().is_root() {
            return Err(Failure::Usage("installing the service needs root: use sudo, or try it out with --dir".to_owned()));
        }
        let dirs = Dirs::new(args.dir.as_deref())?;
        let fleet = typed.map_or_else(|| stored_token(&dirs, args), Ok)?;
        let (files, answer) = find_link(&fleet, &dirs, args).await?;
        let mut publisher = Publisher::read(&files);
        let managed = files.manager_settings.exists().then(|| Settings::read(&files.manager_settings)).transpose()?;

        let is_tailscale = args.tailscale || args.token.is_none() && publisher.is_tailscale();
        let other = other_link(&publisher, &fleet, is_tailscale).await;
        if let Some(other) = other.as_ref().filter(|_| !args.replace) {
            return Err(anyhow!("{} already links {other}. To end that link, add --replace", files.variables.display()).into());
        }
        if is_tailscale && managed.is_some() {
            return Err(anyhow!("this link manages Headscale: run `causeway link --unmanage` first").into());
        }
        if is_tailscale && (args.manage || args.names.is_some() || args.policy.is_some()) {
            return Err(Failure::Usage(
                "--manage, --policy and --names are for Headscale, but this link publishes to Tailscale".to_owned(),
            ));
        }
        if args.manage && matches!(publisher.route, Route::Policy(_)) {
            return Err(anyhow!("this link writes to Headscale's policy: run `causeway link --unmanage` first").into());
        }
        publisher.set_tailscale(is_tailscale);

        let is_new = other.is_some() || publisher.get(LINK_TOKEN_VARIABLE).is_none();
        let gains_failover = is_new || (args.manage || args.policy.is_some()) && managed.is_none();
        // A map has `home_params` once the operator has applied map settings.
        let map = DerpMap::from_json(&answer.map).ok();
        let has_no_settings = map.as_ref().is_some_and(|map| map.home_params.is_none());
        let is_local = |node: &Node| answer.on_same_server.contains(&node.name);
        let mut regions = map.iter().flat_map(|map| map.regions.values()).filter(|region| region.nodes.iter().any(is_local));
        let local_relays_have_neighbours = regions.all(|region| {
            !answer.regions_with_mode.contains(&region.region_id.0)
                && region.nodes.iter().any(|node| !node.stun_only && !is_local(node))
        });
        if args.failover || args.no_failover {
            publisher.set(FAILOVER_VARIABLE, args.failover);
        } else if gains_failover && has_no_settings && publisher.get(FAILOVER_VARIABLE).is_none() {
            publisher.set(FAILOVER_VARIABLE, true);
        }
        let is_rerun = has_token(&publisher, &fleet.ticket);
        publisher.set(LINK_TOKEN_VARIABLE, fleet.ticket.expose_text());
        set_variables(&mut publisher, args)?;
        let units = if args.dir.is_none() { Units::of(&files.network) } else { None };
        Ok(Self {
            dirs,
            files,
            publisher,
            units,
            managed,
            local_relays: answer.on_same_server,
            local_relays_have_neighbours,
            is_new,
            is_rerun,
        })
    }

    pub(super) fn headscale(&self) -> Config {
        Config::read(self.publisher.get(CONFIG_VARIABLE).map(Path::new))
    }

    /// Headscale's configuration, including the settings on its debug page.
    pub(super) async fn running_headscale(&self) -> Config {
        self.headscale().with_debug_page(self.publisher.get(METRICS_VARIABLE)).await
    }

    /// Publishes the map once. A failure that the service will retry, such as a map entry that is held back, is returned as
    /// `Ok(Some(_))`.
    pub(super) async fn publish(&self, publisher: &Publisher) -> Result<Option<Failure>, Failure> {
        match publisher.run_once().await {
            Err(failure) if failure.code() == 2 || !(self.is_rerun || self.files.map.exists()) => Err(failure),
            outcome => Ok(outcome.err()),
        }
    }

    /// Chooses the Headscale URL from which machine names are read. A failure is only a warning, unless the URL is from
    /// `--names`.
    pub(super) async fn choose_names(&mut self, args: &LinkArgs) -> Result<(), Failure> {
        if let Some(url) = &args.names {
            return self.use_names(url).await;
        }
        if self.publisher.is_tailscale() || self.publisher.get(NO_NAMES_VARIABLE).is_some() {
            return Ok(());
        }
        if args.token.is_none() && args.policy.is_none() {
            if let Some(url) = self.publisher.names.clone()
                && let Err(failure) = self.use_names(&url).await
            {
                note(&format!("warning: the machines' names are not updated: {failure}"));
            }
            return Ok(());
        }
        let mut failure = anyhow!("Headscale's configuration is not on this machine").into();
        let mut unanswered = None;
        let url = match &self.publisher.route {
            Route::Policy(url) => Some(url.clone()),
            _ => self.running_headscale().await.url(),
        };
        for url in [self.publisher.names.clone(), url].into_iter().flatten() {
            match self.use_names(&url).await {
                Ok(()) => return Ok(()),
                Err(why @ Failure::Usage(_)) => failure = why,
                Err(why) => {
                    failure = why;
                    unanswered = Some(url);
                }
            }
        }
        if unanswered.is_some() && self.publisher.get(KEY_VARIABLE).is_some() {
            note(&format!(
                "warning: clients have no names yet: {failure}. The link keeps trying; --names URL sets another address"
            ));
            self.publisher.names = self.publisher.names.take().or(unanswered);
            return Ok(());
        }
        note(&format!("warning: clients will have no names: {failure}. Rerun with --names URL and {KEY_VARIABLE}"));
        Ok(())
    }

    /// Stores `url` as the source of machine names, once Headscale has accepted the credential.
    async fn use_names(&mut self, url: &str) -> Result<(), Failure> {
        self.provide_key("--names", url, async |api| machines::list(api).await.map(drop)).await?;
        self.publisher.names = Some(url.trim().to_owned());
        self.publisher.unset(NO_NAMES_VARIABLE);
        Ok(())
    }

    /// Makes sure that the link's credential passes `test` at the Headscale at `url`, which is the value of `flag`.
    pub(super) async fn provide_key(
        &mut self,
        flag: &'static str,
        url: &str,
        test: impl AsyncFn(&Api) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let url = HeadscaleUrl::checked(flag, url)?;
        let test = async |key: &str| test(&Api::headscale(url.clone(), key, None, DEFAULT_TIMEOUT)?).await;
        let config = self.publisher.get(CONFIG_VARIABLE).map(str::to_owned);
        match self.publisher.renew_key(&Cli { program: "headscale".as_ref(), config: config.as_deref() }, &test).await? {
            Some(new) => test(&new).await,
            None => Ok(()),
        }
    }
}

pub(super) fn set_variables(publisher: &mut Publisher, args: &LinkArgs) -> anyhow::Result<()> {
    let credentials = if publisher.is_tailscale() { "TAILSCALE_" } else { KEY_VARIABLE };
    let is_passed_on = |name: &str| {
        name.starts_with(credentials)
            || ["HTTPS_PROXY", "NO_PROXY", "SSL_CERT_FILE", causeway_dial::shortcut::VARIABLE].contains(&name)
    };
    let environment = std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    for (name, value) in environment.filter(|(name, value)| is_passed_on(name) && !value.is_empty()) {
        publisher.set(&name, value);
    }
    if let Some(file) = &args.headscale_config {
        publisher.set(CONFIG_VARIABLE, std::path::absolute(file)?.display());
    }
    match args.headscale_metrics.as_deref() {
        Some("") => publisher.unset(METRICS_VARIABLE),
        Some(url) => publisher.set(METRICS_VARIABLE, url),
        None => {}
    }
    match args.fault_restarts {
        Some(FaultRestarts::Allow) => publisher.unset(NO_FAULT_RESTARTS_VARIABLE),
        Some(FaultRestarts::Forbid) => publisher.set(NO_FAULT_RESTARTS_VARIABLE, true),
        None => {}
    }
    if args.no_names {
        publisher.names = None;
        publisher.set(NO_NAMES_VARIABLE, true);
    }
    Ok(())
}

/// The token of this machine's only link.
fn stored_token(dirs: &Dirs, args: &LinkArgs) -> Result<TokenClient, Failure> {
    let uses_policy = |files: &Files| matches!(Publisher::read(files).route, Route::Policy(_));
    let mut links = dirs.links();
    links.retain(|files| !args.unmanage || files.manager_settings.exists() || uses_policy(files));
    let problem = match &links[..] {
        [only] => return TokenClient::new(Kind::Link, Publisher::read(only).get(LINK_TOKEN_VARIABLE).unwrap_or_default()),
        [] if args.unmanage => "no link on this machine manages Headscale".to_owned(),
        [] => "this machine has no link yet: run `causeway link -`, which asks for a token from `causeway token link`. In \
               Headscale's container, edit the container's command instead"
            .to_owned(),
        [one, ..] => {
            format!(
                "this machine has several links: run `causeway link -`, and enter the token of one, such as that in {}",
                one.variables.display()
            )
        }
    };
    Err(Failure::Usage(problem))
}

/// Fetches the map, and returns the link's files for the token's network with the fleet's response. A rerun finds the files even
/// if the relays in the token are gone.
async fn find_link(fleet: &TokenClient, dirs: &Dirs, args: &LinkArgs) -> Result<(Files, Answer), Failure> {
    let known = dirs.links().into_iter().find(|files| has_token(&Publisher::read(files), &fleet.ticket));
    if let Some(published) = known.as_ref().and_then(|files| link_file::read(&files.map).ok()) {
        fleet.learn(published.advertised_endpoints());
    }
    let answer = match (fleet.get_map(None).await, known) {
        (Err(failure), Some(files)) if args.unmanage || matches!(failure, Failure::Unreachable(_)) => {
            return Ok((files, Answer::default()));
        }
        (answer, _) => answer?,
    };
    if answer.network.is_empty() || !answer.network.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
        return Err(anyhow!("the fleet has sent an invalid network name").into());
    }
    Ok((dirs.link(&answer.network), answer))
}

fn has_token(publisher: &Publisher, ticket: &Ticket) -> bool {
    publisher.get(LINK_TOKEN_VARIABLE) == Some(&ticket.expose_text())
}

/// Describes the `stored` link if it is for another fleet or another kind of control server.
async fn other_link(stored: &Publisher, fleet: &TokenClient, is_tailscale: bool) -> Option<String> {
    let old = Ticket::parse(Kind::Link, stored.get(LINK_TOKEN_VARIABLE)?).ok()?;
    let relay = old.address().places().first()?;
    let server = if stored.is_tailscale() { "Tailscale" } else { "Headscale" };
    // Different fleet IDs are not conclusive: a restored fleet has a new ID, but still accepts its old link tokens.
    let is_same = stored.is_tailscale() == is_tailscale
        && (old.address().digest == fleet.ticket.address().digest || fleet.accepts(&old).await);
    (!is_same).then(|| format!("the fleet at {relay} to {server}"))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn the_metrics_url_stays_until_an_empty_one_clears_it() -> anyhow::Result<()> {
        let mut publisher = Publisher::default();
        for (option, stored) in [
            ("--headscale-metrics=http://127.0.0.1:9191", Some("http://127.0.0.1:9191/")),
            ("--no-names", Some("http://127.0.0.1:9191/")),
            ("--headscale-metrics=", None),
        ] {
            let matches = LinkArgs::augment_args(Command::new("link")).try_get_matches_from(["link", option])?;
            set_variables(&mut publisher, &LinkArgs::from_arg_matches(&matches)?)?;
            assert_eq!(publisher.get(METRICS_VARIABLE), stored, "{option}");
        }
        Ok(())
    }
}
