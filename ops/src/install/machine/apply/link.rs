//! Installs and removes `causeway link --manage`, which delivers the DERP map to Headscale, on Headscale's server.

use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::checks::Code;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::{Kind, Ticket, secret_hash, token_id};
use causeway_rpc::wire::monitor::{Finding, Health, MapLink};
use causeway_rpc::wire::networks::GetNamesDigestRequest;
use causeway_rpc::wire::tokens::token_change::Action;
use semver::Version;
use tokio::time::{Instant, sleep};

use super::desired::{Desired, Headscale};
use super::programs::{self, Programs, Staged};
use super::scope::{Owner, Scope};
use super::survey::Survey;
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::client::token::LINK_TOKEN_VARIABLE;
use crate::install::machine::fleet::Fleet;
use crate::install::machine::removal;
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::Ssh;
use crate::install::paths::{CONFIG, LINK_SETTINGS};
use crate::operate::{members, tokens};
use crate::publish::names::NOT_UPDATED;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the link to report failover once Headscale serves its map. After that, the apply reports that there is
/// none.
const FAILOVER_WAIT: Duration = Duration::from_secs(10);
/// The pause before a failed `causeway link` is retried. It allows for a restart of Headscale, and for a second one that corrects
/// the order of its map entries.
const RESTART_WAIT: Duration = Duration::from_secs(10);
/// The oldest release that can be used for the link. It is the first that keeps the link's programs when a node on the same
/// server is removed, and that supports every value of `public_relays`.
const RELEASE_MIN: (u64, u64) = (0, 5);

/// Prints the fields of [`Installed`], one per line.
const SURVEY: &str = r#"
flag() { if "$@" >/dev/null 2>&1; then echo yes; else echo; fi; }
echo "$(/usr/bin/causewayd --version 2>/dev/null)"
echo "$(cat "$1/terraform" 2>/dev/null)"
echo "$(cat "$1/terraform-state" 2>/dev/null)"
echo "$(sed -n "s/^$3=\"\(.*\)\"\$/\1/p" "$1/default.env" 2>/dev/null)"
flag test -e "$1/default.manager.json"
flag test -d /run/systemd/system
flag test -e "$2"
flag sh -c 'systemctl is-active causeway-link@default && systemctl is-active causeway-manager@default'
"#;

/// Installs the link, with the token on standard input. Fails without the systemd unit, because `causeway link` would then stay
/// in the foreground.
const INSTALL: &str = r#"
dir=$1 fleet=$2 state=$3
shift 3
[ -e /usr/lib/systemd/system/causeway-link@.service ] || { echo "the link needs the Debian package as \`release\`" >&2; exit 1; }
install -d -m 700 "$dir"
echo "$fleet" >"$dir/terraform"
echo "$state" >"$dir/terraform-state"
said=$(/usr/bin/causeway link - --manage "$@" 2>&1) || { echo "$said" >&2; exit 1; }
echo "$said" | sed 's/^causeway: //'
"#;

/// Uninstalls the link. The published map file stays, because Headscale does not start if a file in its configuration is missing.
const REMOVE: &str = r#"
[ ! -e "$1/default.manager.json" ] || /usr/bin/causeway link - --unmanage >&2
[ ! -e "$1/default.env" ] || systemctl disable --quiet --now causeway-link@default
rm -f "$1/default.env" "$1/terraform" "$1/terraform-state"
[ -e "$2" ] || /usr/bin/causeway machine here remove
"#;

/// What is on Headscale's server.
pub(super) struct Installed {
    release: String,
    /// The Terraform configuration that installed the link. Its name is empty if Terraform did not.
    owner: Owner,
    token: Option<Ticket>,
    is_managed: bool,
    has_systemd: bool,
    /// The server also runs a node, so the rollout upgrades its programs.
    has_node: bool,
    is_running: bool,
}

impl Installed {
    pub(super) async fn on(machine: &Machine) -> Result<Self, Failure> {
        let output = Ssh::to(machine).await?.script(SURVEY, &[LINK_SETTINGS, CONFIG, LINK_TOKEN_VARIABLE]).await?;
        let mut lines = output.lines();
        let mut next = || lines.next().unwrap_or_default();
        Ok(Self {
            release: next().trim_start_matches("causewayd ").to_owned(),
            owner: Owner { name: next().to_owned(), state: Some(next().to_owned()).filter(|state| !state.is_empty()) },
            token: Ticket::parse(Kind::Link, next()).ok(),
            is_managed: !next().is_empty(),
            has_systemd: !next().is_empty(),
            has_node: !next().is_empty(),
            is_running: !next().is_empty(),
        })
    }

    fn token_id(&self) -> Option<String> {
        self.token.as_ref().map(|token| token_id(&secret_hash(token.secret())))
    }

    /// Whether `owner` has installed the link, possibly under a Terraform state that has since been lost. `fleet_id` is empty if
    /// no node answers.
    fn belongs_to(&self, owner: &Owner, fleet_id: &str) -> bool {
        let is_of_fleet = self.token.as_ref().is_some_and(|token| token.is_of_fleet(fleet_id));
        !self.owner.name.is_empty() && (owner.has_marked(&self.owner) || (is_of_fleet && self.owner.name == owner.name))
    }

    /// Why the link cannot be installed for the fleet `fleet_id`, which is empty for a new one.
    fn obstacle(&self, desired: &Desired, headscale: &Headscale, fleet_id: &str) -> Option<&'static str> {
        let version = desired.release.as_ref().map_or(&self.release, |release| &release.version);
        let is_archive = |source: &str| [".tar", ".tar.gz", ".tgz"].iter().any(|ending| source.ends_with(ending));
        let is_foreign =
            !self.belongs_to(&desired.owner(), fleet_id) && self.token.as_ref().is_some_and(|token| !token.is_of_fleet(fleet_id));
        if !self.has_systemd {
            Some("the link needs systemd: omit `headscale.ssh`, and run `causeway link` yourself")
        } else if version.is_empty() || desired.release.as_ref().is_some_and(|release| is_archive(&release.source)) {
            Some("the link needs the Debian package as `release`")
        } else if Version::parse(version).is_ok_and(|version| (version.major, version.minor) < RELEASE_MIN) {
            Some("`headscale.ssh` needs a `release` of 0.5.0 or later")
        } else if is_foreign && !headscale.link_arguments.iter().any(|argument| argument == "--replace") {
            Some("it is linked to another fleet. To end that link, add \"--replace\" to `headscale.link_arguments`")
        } else {
            None
        }
    }

    /// How the link differs from the declared one.
    pub(super) async fn drift(
        &self,
        desired: &Desired,
        machine: &Machine,
        operator: &mut Operator,
    ) -> Result<Option<String>, Failure> {
        Ok(if self.token.is_none() || !self.is_managed {
            Some("it has no managed link".to_owned())
        } else if !self.is_running {
            Some("its link does not run".to_owned())
        } else if self.valid_token(operator).await?.is_none() {
            Some("the fleet does not accept its link's token".to_owned())
        } else if let Some(problem) = names_problem(&operator.cluster_health().await?.1) {
            Some(problem)
        } else if let Some(release) = desired.release.as_ref().filter(|_| !self.has_node) {
            Programs::drift(&Ssh::to(machine).await?, release).await?
        } else {
            None
        })
    }

    async fn valid_token(&self, operator: &Operator) -> Result<Option<tokens::Created>, Failure> {
        let (Some(token), Some(id)) = (&self.token, self.token_id()) else { return Ok(None) };
        let is_listed = operator.tokens().await?.tokens.iter().any(|listed| listed.id == id);
        Ok(is_listed.then(|| tokens::Created { id, token: token.expose_text() }))
    }
}

/// What the link reports if it cannot update the machines' names, as with an expired API key.
fn names_problem(health: &Health) -> Option<String> {
    let is_of_link = |finding: &&Finding| finding.code == Code::MapLinkProblem.entry().name;
    let network = format!("`{DEFAULT_NETWORK}`");
    let mut messages = health.findings.iter().filter(is_of_link).map(|finding| &finding.message);
    messages.find(|message| message.contains(NOT_UPDATED) && message.contains(&network)).map(|message| one_line(message))
}

/// What the checks of the links have learned.
#[derive(Default)]
pub(super) struct Checked {
    staged: Staged,
    /// The servers with a link that is no longer declared.
    pub(super) former: Vec<Machine>,
    /// The planned actions, for the announcement.
    pub(super) actions: Vec<String>,
}

/// Checks that the declared link can be installed, and that any former one can be removed.
pub(super) async fn check(desired: &Desired, survey: &Survey) -> Result<Checked, String> {
    let (scope, fleet_id) = (desired.scope(), survey.fleet_id());
    let (mut checked, mut token_id) = (Checked::default(), None);
    if let (Some(headscale), Some(machine)) = (&desired.headscale, desired.link_machine()) {
        let (name, host) = (&machine.name, &machine.ssh.host);
        let installed = Installed::on(machine).await.map_err(|failure| removal::with_remedy(machine, &failure))?;
        if let Some(obstacle) = installed.obstacle(desired, headscale, fleet_id) {
            return Err(format!("{name}: {obstacle}"));
        }
        if let Some(release) = desired.release.as_ref().filter(|_| !installed.has_node) {
            let stage = async { programs::stage(&Ssh::to(machine).await?, name, release).await };
            checked.staged = stage.await.map_err(|failure| failure.to_string())?;
        }
        if !installed.is_managed {
            checked.actions.push(format!("{name}: install the link on {host}, which restarts Headscale"));
        } else if checked.staged == Staged::Different {
            checked.actions.push(format!("{name}: upgrade the link from {}", installed.release));
        }
        token_id = installed.token_id();
    }
    for machine in former_routes(&scope, survey, desired.link_machine()) {
        let installed = find(&scope.owner, fleet_id, &machine).await.map_err(|failure| failure.to_string())?;
        // Skip a server that has the declared link's token: it is the same server, under another address and host key.
        if let Some(installed) = installed.filter(|installed| token_id.is_none() || installed.token_id() != token_id) {
            let restart = if installed.is_managed { ", which restarts Headscale" } else { "" };
            checked.actions.push(format!("{}: undo the link on {}{restart}, last", machine.name, machine.ssh.host));
            checked.former.push(machine);
        }
    }
    Ok(checked)
}

/// The recorded routes to a link that do not evidently lead to the `declared` server.
pub(super) fn former_routes(scope: &Scope, survey: &Survey, declared: Option<&Machine>) -> Vec<Machine> {
    let is_declared = |route: &&Machine| {
        declared.is_some_and(|machine| machine.has_address_of(route) || machine.ssh.host_key == route.ssh.host_key)
    };
    let routes = survey.inventory.iter().flat_map(|inventory| &inventory.links);
    routes.filter(|route| !is_declared(route)).map(|route| scope.with_key(route)).collect()
}

/// The link that `owner` has installed on `machine`. `None` if there is none, or if the server is gone.
pub(super) async fn find(owner: &Owner, fleet_id: &str, machine: &Machine) -> Result<Option<Installed>, Failure> {
    match Installed::on(machine).await {
        Err(Failure::Unreachable(why)) => removal::skip_if_silent(machine, &why).await.map(|()| None),
        installed => Ok(Some(installed?).filter(|installed| installed.belongs_to(owner, fleet_id))),
    }
}

/// Installs or repairs the link, and waits until Headscale serves the fleet's map.
pub(super) async fn install(
    desired: &Desired,
    headscale: &Headscale,
    machine: &Machine,
    checked: &Checked,
    operator: &mut Operator,
) -> Result<(), Failure> {
    let installed = Installed::on(machine).await?;
    let ssh = Ssh::to(machine).await?;
    if !installed.has_node {
        programs::complete(&ssh, &machine.name, desired.release.as_ref(), checked.staged).await?;
    }
    let token = match installed.valid_token(operator).await? {
        Some(token) => token,
        None => {
            // Do not warn if the link is moving to another server, because its old token is revoked when the old link is removed.
            let is_left_over = |network: &str| network == DEFAULT_NETWORK && checked.former.is_empty();
            for earlier in operator.tokens().await?.tokens.iter().filter(|token| is_left_over(&token.network)) {
                note(&format!("warning: if the link with the token {0} is gone, run `causeway token revoke {0}`", earlier.id));
            }
            tokens::create_link(operator, DEFAULT_NETWORK).await?
        }
    };
    let mut arguments = vec![LINK_SETTINGS, &desired.name, desired.state.as_deref().unwrap_or_default()];
    if let Some(choice) = headscale.public_relays.as_deref().or((!installed.is_managed).then_some("drop")) {
        arguments.extend(["--public-relays", choice]);
    }
    arguments.extend(headscale.link_arguments.iter().map(String::as_str).filter(|argument| *argument != "--replace"));
    // `obstacle` has checked that an earlier link may be replaced.
    arguments.push("--replace");
    let mut outcome = ssh.script_reading(INSTALL, &arguments, &token.token).await;
    if outcome.is_err() && installed.is_managed {
        // Retry once. `causeway link` fails if the running manager restarts Headscale at the same time, which happens when this
        // apply has changed the map.
        sleep(RESTART_WAIT).await;
        outcome = ssh.script_reading(INSTALL, &arguments, &token.token).await;
    }
    match outcome {
        // On a rerun, print only the warnings and what was created, instead of the whole summary.
        Ok(said) if installed.is_managed => {
            said.lines().filter(|line| line.to_lowercase().contains("warning") || line.starts_with("created")).for_each(note);
        }
        Ok(said) => note(said.trim_end()),
        Err(failure) => {
            // Revoke the token unless the server has stored it. Otherwise every failed attempt would leave a valid token behind.
            if Installed::on(machine).await.is_ok_and(|now| now.token_id().as_ref() != Some(&token.id)) {
                drop(operator.change_tokens(Action::Revoke(token.id)).await);
            }
            let host = &machine.ssh.host;
            let text = format!("{failure}\nThat is from `causeway link --manage` on {host}, which `headscale.ssh` asks for");
            return Err(Failure::Other { code: failure.code(), text });
        }
    }
    let needs_names = !headscale.link_arguments.iter().any(|argument| argument == "--no-names");
    wait_served(operator, &token.id, needs_names, desired.wait).await
}

async fn wait_served(operator: &mut Operator, token_id: &str, needs_names: bool, wait: Duration) -> Result<(), Failure> {
    let (deadline, mut served_since) = (Instant::now() + wait, None);
    poll(POLL_INTERVAL, async || {
        let (_, health) = operator.cluster_health().await?;
        let stale_names = names_problem(&health).map(|problem| format!("the link to update the names: {problem}"));
        let link: MapLink = health.map_links.into_iter().find(|link| link.token == token_id).unwrap_or_default();
        let names = GetNamesDigestRequest { network: DEFAULT_NETWORK.to_owned() };
        let awaited = if link.state != "alive" || link.served != "current" {
            "Headscale to serve the fleet's map"
        } else if needs_names && operator.networks()?.get_names_digest(names).await?.into_inner().digest.is_empty() {
            "the names of Headscale's machines; to do without, add \"--no-names\" to `headscale.link_arguments`"
        } else if let Some(stale_names) = stale_names.as_deref().filter(|_| needs_names) {
            stale_names
        } else if link.failover {
            note("Headscale serves the fleet's map, with failover");
            return Ok(Polled::Done(()));
        } else if served_since.get_or_insert_with(Instant::now).elapsed() >= FAILOVER_WAIT {
            note(&format!("Headscale serves the fleet's map, without failover: {}", one_line(&link.no_failover_because)));
            return Ok(Polled::Done(()));
        } else {
            return Ok(Polled::pending());
        };
        let late = anyhow!("waited {} s for {awaited}. `causeway status` on a node shows why", wait.as_secs());
        Ok(Polled::pending_until(deadline, Err(late.into())).noting(format!("waiting for {awaited}")))
    })
    .await
}

/// Restores Headscale's own settings and removes the link, if `owner` has installed it. Returns whether a link was removed.
pub(crate) async fn remove(owner: &Owner, fleet_id: &str, machine: &Machine, nodes: &[Machine]) -> Result<bool, Failure> {
    let Some(installed) = find(owner, fleet_id, machine).await? else { return Ok(false) };
    let token = installed.token.as_ref().map(Ticket::expose_text).unwrap_or_default();
    Ssh::to(machine).await?.script_reading(REMOVE, &[LINK_SETTINGS, CONFIG], &token).await?;
    if let Some(id) = installed.token_id()
        && let Err(failure) = Fleet::with_reachable(nodes, async |nodes| revoke(&id, nodes).await).await
    {
        note(&format!(
            "warning: the link's token was not revoked ({failure}): if the fleet stays, run `causeway token revoke {id}`"
        ));
    }
    Ok(true)
}

async fn revoke(id: &str, nodes: &[Asked]) -> Result<(), Failure> {
    let mut operator = members::voter(nodes).await?.open(DEFAULT_TIMEOUT).await?;
    Ok(operator.change_tokens(Action::Revoke(id.to_owned())).await.map(drop)?)
}
