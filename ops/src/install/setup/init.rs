//! Implements `causeway init`: starts a new fleet with a single node on this machine.

use std::time::Duration;

use anyhow::Context;
use causeway_client::{parse_http_url, probe};
use causeway_proto::checks::Code;
use causeway_proto::key::MeshKey;
use causeway_proto::network::DEFAULT_NETWORK;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use url::Url;

use super::check::apply_overrides;
use super::installation::Installation;
use super::options::{Options, require_policy, set_host};
use super::progress::Step;
use super::snapshot::Snapshot;
use super::verify::{RETRY_PAUSE, Relay, Run, await_fleet, verify, verify_with};
use super::{addresses, advice, hairpin, own_port, region_id, regions};
use crate::base::failure::Failure;
use crate::base::output::News;
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::install::config::Config;
use crate::install::config::key::{self, Key};
use crate::observe::doctor;
use crate::operate::policy::plan::apply_first;
use crate::operate::policy::{Document, edit};
use crate::operate::tokens::{self, JOIN_TTL, JOIN_USES};

/// Time allowed for one ACME attempt by Headscale. It orders its certificate when a handshake needs it, at most once in this
/// time.
const ACME_ATTEMPT_TIME: Duration = Duration::from_secs(45);
/// The pauses between later tests while Headscale has no certificate. Let's Encrypt allows five failed validations an hour.
const ACME_PAUSES: [Duration; 4] =
    [Duration::from_mins(3), Duration::from_mins(10), Duration::from_mins(20), Duration::from_mins(30)];

const DNS_PAUSE: Duration = Duration::from_secs(5);

/// The contents of the file `secret`, embedded in a policy.
const EMBEDDED_SECRET: Key<String> = Key::new("files.secret");

pub(crate) struct Request {
    pub(crate) node: Options,
    pub(crate) admission: Admission,
    /// Time for the relay to pass its checks.
    pub(crate) wait: Duration,
    /// Headscale runs in another container of the same Compose stack. Exiting would only restart this container, so the command
    /// waits.
    pub(crate) is_in_stack: bool,
}

/// Which clients the first policy admits.
#[derive(PartialEq, Eq)]
pub(crate) enum Admission {
    Everybody,
    Headscale { url: String, allows_http: bool },
    Tailscale,
}

#[derive(Serialize)]
pub(crate) struct Started {
    #[serde(flatten)]
    pub(crate) relay: Relay,
    /// This token and `join_token` are absent if an earlier run has created them, and in a container.
    pub(crate) link_token: Option<String>,
    pub(crate) join_token: Option<String>,
}

impl Request {
    /// Checks the request, and returns the node's configuration.
    pub(crate) async fn configure(&self, installation: &Installation) -> Result<Config, Failure> {
        self.admission.policy()?;
        let Options { host, set, .. } = &self.node;
        let code = self.node.region_code().unwrap_or_else(|| "home".to_owned());
        let mut config = own_port::new_config(&self.node)?;
        config.set(key::NAME, self.node.first_name(&code));
        config.explain(key::STANDALONE, true, "forms the fleet; others can join it");
        config.set_region(&regions::region(region_id::choose(self.node.region_id)?, &code));
        self.node.name_region(&mut config);
        set_host(&mut config, host);
        require_policy(&mut config);
        apply_overrides(&mut config, set)?;
        if config.get(key::ADVERTISE_IPV4).is_none() {
            self.await_dns(installation).await?;
        }
        let leads_here = async |address, config: &Config| hairpin::leads_here(address, self.node.is_proxied(), config).await;
        addresses::publish(&mut config, &self.node, leads_here).await?;
        super::ipv6::publish(&mut config, &self.node, leads_here).await;
        Ok(config)
    }

    /// Checks that the host name resolves. In a Compose stack it waits instead of failing, because `causeway status` cannot run
    /// in a container that keeps restarting.
    async fn await_dns(&self, installation: &Installation) -> Result<(), Failure> {
        let mut step = None;
        poll(DNS_PAUSE, async || {
            let Err(failure) = addresses::check_resolves(&self.node.host).await else { return Ok(Polled::Done(())) };
            if !self.is_in_stack {
                return Err(failure);
            }
            step.get_or_insert_with(|| Step::begin(&installation.host.socket, &failure.to_string()));
            Ok(Polled::pending().noting(format!("waiting: {failure}")))
        })
        .await
    }

    /// Installs a new node, and restores the machine unless it passes its checks.
    pub(crate) async fn install(
        &self,
        config: &str,
        installation: &mut Installation,
        stop: &CancellationToken,
    ) -> Result<Started, Failure> {
        let is_adopted = installation.adopted_key.is_some();
        let mesh_key = installation.adopted_key.take().unwrap_or_else(MeshKey::generate);
        let plan = installation.plan_new_member(config, &[mesh_key.expose_hex()]);
        // Take no snapshot of an existing fleet member: a rollback would make it forget its Raft votes and log.
        let snapshot = if is_adopted { None } else { Some(Snapshot::take(installation).await?) };
        let install = async { self.complete(&mut installation.install(&plan).await?, installation).await };
        let started = stop.run_until_cancelled(install).await;
        match snapshot {
            Some(snapshot) => snapshot.settle(installation, started).await,
            None => started.context("interrupted")?,
        }
    }

    /// Does whatever an earlier run has left undone.
    pub(crate) async fn resume(&self, installation: &mut Installation) -> Result<Started, Failure> {
        self.complete(&mut installation.start().await?, installation).await
    }

    async fn complete(&self, operator: &mut Operator, installation: &Installation) -> Result<Started, Failure> {
        let step = Step::begin(&installation.host.socket, "`init` is forming the fleet");
        await_fleet(operator, |_| true).await?;
        if operator.policy(false).await?.number > 0 {
            drop(step);
            let relay = verify(operator, Run::Unchanged, self.wait).await?;
            return Ok(Started { relay, link_token: None, join_token: None });
        }
        // In a container, wait for Headscale, which starts at the same time.
        let wait = if installation.is_in_volume { self.wait } else { Duration::ZERO };
        self.apply_policy(operator, wait, &step).await?;
        step.set("`init` is checking that clients can connect");
        let run = if self.admission == Admission::Everybody { Run::NewOrChanged } else { Run::NewAndClosed };
        let wait = if self.is_in_stack { Duration::MAX } else { self.wait };
        let relay = verify_with(operator, run, wait, &[], Some(&step)).await?;
        // Create no tokens in a container, because its output goes to a log.
        if installation.is_in_volume {
            return Ok(Started { relay, link_token: None, join_token: None });
        }
        let link = tokens::create_link(operator, DEFAULT_NETWORK).await?;
        let ttl = humantime::parse_duration(JOIN_TTL).map_err(anyhow::Error::new)?;
        let join = tokens::create_join(operator, ttl, JOIN_USES).await?;
        Ok(Started { relay, link_token: Some(link.token), join_token: Some(join.token) })
    }

    async fn apply_policy(&self, operator: &mut Operator, wait: Duration, step: &Step) -> Result<(), Failure> {
        let (started, mut news) = (Instant::now(), News::default());
        let (mut pauses, mut without_certificate_since) = (ACME_PAUSES.into_iter(), None);
        step.set("`init` is testing whom the relay admits");
        while let Err(failure) = apply_first(operator, self.admission.policy()?).await {
            let is_over = matches!(failure, Failure::Usage(_)) || (!self.is_in_stack && started.elapsed() >= wait);
            let failure = self.admission.explain(failure).await;
            if is_over {
                return Err(failure);
            }
            let (mut text, mut pause) = (failure.to_string().replace('\n', "; "), RETRY_PAUSE);
            if self.is_in_stack && self.admission.lacks_certificate().await {
                if without_certificate_since.get_or_insert_with(Instant::now).elapsed() >= ACME_ATTEMPT_TIME {
                    pause = pauses.next().unwrap_or(ACME_PAUSES[ACME_PAUSES.len() - 1]);
                    text += &format!(
                        " Headscale has no certificate: check its log, its DNS record and port 443. Each test makes it ask Let's \
                         Encrypt, so the next is within {} minutes; `docker compose restart relay` makes one now.",
                        pause.as_secs() / 60
                    );
                }
            } else {
                without_certificate_since = None;
            }
            step.set(&text);
            news.tell(format!("waiting: {text}"));
            sleep(pause).await;
        }
        Ok(())
    }
}

impl Admission {
    /// Adds Headscale's verification URL to the failure of an admission test.
    async fn explain(&self, failure: Failure) -> Failure {
        if let (Self::Headscale { url, allows_http }, Failure::Failed(_)) = (self, &failure)
            && let Ok(url) = verify_url(url, *allows_http)
        {
            return advice::with_verify_url(failure, &url).await;
        }
        failure
    }

    /// Whether Headscale accepts a connection, and then fails the TLS handshake.
    async fn lacks_certificate(&self) -> bool {
        let Self::Headscale { url, .. } = self else { return false };
        let (Some((endpoint, _)), Ok(client)) = (parse_http_url(url), doctor::client(None)) else { return false };
        !endpoint.plain && probe::check_certificate(&client, &endpoint).await.code == Some(Code::TlsFailed)
    }

    pub(super) fn policy(&self) -> Result<Document, Failure> {
        let mut policy = Config::default();
        match self {
            Self::Everybody => policy.set(key::ADMISSION_SOURCES, []),
            Self::Headscale { url, allows_http } => {
                policy.set(key::ADMISSION_SOURCES, ["verify_url".to_owned()]);
                policy.set(key::ADMISSION_VERIFY_URL, verify_url(url, *allows_http)?);
                if *allows_http {
                    policy.set(key::ADMISSION_VERIFY_URL_PLAIN, true);
                }
            }
            Self::Tailscale => {
                policy.set(key::ADMISSION_SOURCES, ["tailscale_api".to_owned()]);
                policy.set(key::ADMISSION_TAILSCALE_CLIENT_ID, tailscale_variable("TAILSCALE_OAUTH_CLIENT_ID")?);
                policy.set(key::ADMISSION_TAILSCALE_CLIENT_SECRET_FILE, "secret");
                if let Ok(url) = tailscale_variable("TAILSCALE_BASE_URL") {
                    policy.set(key::ADMISSION_TAILSCALE_API_URL, url);
                }
                policy.set(EMBEDDED_SECRET, tailscale_variable("TAILSCALE_OAUTH_CLIENT_SECRET")?);
            }
        }
        Document::parse(&policy.to_string()).map_err(Failure::Usage)
    }
}

fn tailscale_variable(name: &str) -> Result<String, Failure> {
    match std::env::var(name) {
        Ok(value) if !value.trim().is_empty() => Ok(value),
        _ => Err(Failure::Usage(format!("--tailscale: set {name}, of an OAuth client with only the scope devices:core:read"))),
    }
}

pub(super) fn verify_url(typed: &str, allows_http: bool) -> Result<Url, Failure> {
    edit::verify_url(typed, allows_http, "--allow-http").map_err(|problem| Failure::Usage(format!("--headscale: {problem}")))
}
