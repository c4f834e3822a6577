//! Keeps the DERP map publisher running in Headscale's container, and supplies it with the current link token and a Headscale API
//! key.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use causeway_proto::id::RegionId;
use causeway_proto::tunnel::ticket::Kind;
use causeway_secret_file::{atomic_file, input};
use tokio::time::{Instant, sleep, timeout};

use crate::base::failure::Failure;
use crate::base::files::{remove_file, write_atomically};
use crate::base::output::{News, note};
use crate::client::token::{IN_CONTAINER_VARIABLE, LINK_TOKEN_VARIABLE, TokenClient};
use crate::install::link::choices::set_variables;
use crate::install::link::publisher::{Publisher, Route};
use crate::install::link::{LinkArgs, PublicRelays, confinement, policy, public_relays};
use crate::publish::api::{Api, KEY_VARIABLE};
use crate::publish::destination::remove_regions;
use crate::publish::headscale::cli::Cli;
use crate::publish::headscale::debug_page::version_page;
use crate::publish::headscale::local::Config;
use crate::publish::headscale::machines;
use crate::publish::headscale::manager::settings::Settings;
use crate::publish::headscale_url::HeadscaleUrl;
use crate::publish::sync::{FAILOVER_VARIABLE, MANAGER_VARIABLE};

const KEY_FILE: &str = "api-key";
/// Interval between reads of the token's file.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RESTART_PAUSE: Duration = Duration::from_secs(5);
const KEY_TEST_TIMEOUT: Duration = Duration::from_secs(3);
const KEY_RETRY: Duration = Duration::from_secs(30);

const UNCONFINED: &str = "warning: the process that talks to the fleet can read Headscale's keys and database, because Landlock is \
    not available: it needs Linux 5.13 with that module, and an engine that permits it";

/// Holds the credential that may write the policy. While this file exists, the policy may have the fleet's regions.
pub(super) fn policy_key_file(settings: &Settings) -> PathBuf {
    settings.state_file.with_file_name("policy-key")
}

pub(super) struct Publishing<'a> {
    /// The token argument as it was typed.
    token: &'a str,
    /// Headscale's executable.
    program: &'a OsStr,
    settings: Settings,
    publisher: Publisher,
    /// The URL of Headscale's policy, if it has a usable one.
    policy_url: Option<HeadscaleUrl>,
    /// The URL for machine names, while there is no API key for it yet.
    pending_names: Option<HeadscaleUrl>,
    next_key_attempt: Instant,
    token_news: News,
    key_news: News,
    confinement_news: News,
}

impl<'a> Publishing<'a> {
    pub(super) fn new(
        args: &'a LinkArgs,
        program: &'a OsStr,
        config: &Config,
        settings: Settings,
        dropped: &[RegionId],
    ) -> anyhow::Result<Self> {
        let mut publisher = Publisher::new(settings.link_file.clone());
        set_variables(&mut publisher, args)?;
        public_relays::store(args.public_relays.unwrap_or(PublicRelays::Keep), &settings, &mut publisher);
        publisher.keep_regions(dropped);
        publisher.set(FAILOVER_VARIABLE, !args.no_failover);
        publisher.set(IN_CONTAINER_VARIABLE, true);
        // Without TLS, use Headscale's listen address, which works even while its reverse proxy has no route to it.
        let url = if config.has_tls() { config.url() } else { config.address().map(|address| format!("http://{address}")) };
        let local_url = args.policy.clone().flatten().or(url.clone()).unwrap_or_default();
        let policy_url = HeadscaleUrl::parse(policy::FLAG, &local_url);
        let policy_url = if args.policy.is_some() {
            publisher.route = Route::Policy(local_url);
            Some(policy_url.map_err(|failure| anyhow!("{failure}"))?)
        } else {
            publisher.set(MANAGER_VARIABLE, settings.status_file.display());
            policy_url.ok()
        };
        // Drop an invalid URL with a warning. The publisher would exit on it, and then deliver no map either.
        let pending_names = args.names.clone().or(url).filter(|_| !args.no_names).and_then(|url| {
            let checked = HeadscaleUrl::checked("--names", &url);
            checked.inspect_err(|failure| note(&format!("warning: clients will have no names: {failure}"))).ok()
        });
        Ok(Self {
            token: args.token.as_deref().unwrap_or_default(),
            program,
            settings,
            publisher,
            policy_url,
            pending_names,
            next_key_attempt: Instant::now(),
            token_news: News::default(),
            key_news: News::default(),
            confinement_news: News::default(),
        })
    }

    pub(super) async fn run(mut self) -> Infallible {
        while !self.update_token() {
            sleep(POLL_INTERVAL).await;
        }
        let mut failures = News::default();
        while let Err(failure) = self.prepare_policy().await {
            failures.tell(format!("waiting for Headscale's policy: {failure}"));
            if self.publisher.route == Route::File {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        loop {
            self.update_token();
            self.update_names().await;
            if let Err(error) = self.run_until_change().await {
                failures.tell(format!("warning: {error:#}; starting it again"));
                sleep(RESTART_PAUSE).await;
            }
        }
    }

    /// With `--policy`, provides the credential. Without it, removes the regions of an earlier `--policy`, which would hide the
    /// manager's.
    async fn prepare_policy(&mut self) -> Result<(), Failure> {
        let Some(url) = self.policy_url.clone() else { return Ok(()) };
        let file = policy_key_file(&self.settings);
        if self.publisher.route != Route::File {
            // Wait for the listener first, because a stored credential cannot be tested without it.
            version_page(url.base.as_str()).await.context("Headscale does not answer yet")?;
            return match self.publisher.get(KEY_VARIABLE) {
                // Store the operator's credential too, for a later start without `--policy`.
                Some(given) => Ok(write_atomically(&file, given, 0o600)?),
                None => self.provide_key(&url, &file).await,
            };
        }
        let Ok(key) = input::read_string(&file) else { return Ok(()) };
        remove_regions(Api::headscale(url, &key, None, KEY_TEST_TIMEOUT)?).await?;
        Ok(remove_file(&file)?)
    }

    async fn run_until_change(&mut self) -> anyhow::Result<()> {
        let [readable, writable] = [&self.settings.status_file, &self.settings.link_file].map(|file| atomic_file::parent(file));
        let mut started = confinement::spawn(self.publisher.watch()?, readable, writable)?;
        if !started.is_confined {
            self.confinement_news.tell(UNCONFINED.to_owned());
        }
        loop {
            if let Ok(status) = timeout(POLL_INTERVAL, started.child.wait()).await {
                bail!("the link has exited ({})", status?);
            }
            if self.update_token() || self.update_names().await {
                return Ok(started.child.kill().await?);
            }
        }
    }

    /// Loads the token, and returns whether it has changed. The previous token is kept while its file is missing or invalid.
    fn update_token(&mut self) -> bool {
        let current = self.publisher.get(LINK_TOKEN_VARIABLE);
        if current.is_some() && !self.token.starts_with('@') {
            return false;
        }
        match TokenClient::new(Kind::Link, self.token).map(|client| client.ticket.expose_text()) {
            Ok(token) if current == Some(&token) => false,
            Ok(token) => {
                self.publisher.set(LINK_TOKEN_VARIABLE, token);
                true
            }
            Err(failure) => {
                self.token_news.tell(format!("waiting for the link's token: {failure}"));
                false
            }
        }
    }

    /// Tries to get an API key for reading machine names, if one is still needed. Returns whether this call got one.
    async fn update_names(&mut self) -> bool {
        let Some(url) = self.pending_names.clone().filter(|_| Instant::now() >= self.next_key_attempt) else { return false };
        if let Err(error) = self.provide_key(&url, &self.settings.state_file.with_file_name(KEY_FILE)).await {
            self.key_news.tell(format!("warning: clients have no names yet: {error}; retrying, unless you set {KEY_VARIABLE}"));
            self.next_key_attempt = Instant::now() + KEY_RETRY;
            return false;
        }
        self.publisher.names = self.pending_names.take().map(|url| url.base.into());
        true
    }

    /// Loads the credential from `file`, or creates it there, unless the link has one.
    async fn provide_key(&mut self, url: &HeadscaleUrl, file: &Path) -> Result<(), Failure> {
        if self.publisher.get(KEY_VARIABLE).is_some() {
            return Ok(());
        }
        if let Ok(key) = input::read_string(file) {
            self.publisher.set(KEY_VARIABLE, key);
        }
        // Only a rejection counts, because Headscale may still be starting.
        let test = async |key: &str| match machines::list(&Api::headscale(url.clone(), key, None, KEY_TEST_TIMEOUT)?).await {
            Err(rejected @ Failure::Usage(_)) => Err(rejected),
            _ => Ok(()),
        };
        let cli = Cli { program: self.program, config: self.settings.config.to_str() };
        if let Some(new) = self.publisher.renew_key(&cli, test).await.inspect_err(|_| self.publisher.unset(KEY_VARIABLE))? {
            write_atomically(file, &new, 0o600)?;
        }
        Ok(())
    }
}
