//! Installs and removes `causeway link`, which delivers the DERP map to Headscale, on Headscale's server.

use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::checks::Code;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::{Kind, Ticket, secret_hash, token_id};
use causeway_rpc::health::{LinkState, Served};
use causeway_rpc::wire::monitor::{Finding, Health, MapLink};
use causeway_rpc::wire::networks::GetNamesDigestRequest;
use causeway_rpc::wire::tokens::token_change::Action;
use semver::Version;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::desired::{Desired, Headscale};
use super::fleet::Fleet;
use super::host::Host;
use super::host::programs::{self, Comparison, Programs};
use super::inventory::Owner;
use super::scope::{Place, Scope};
use super::survey::Survey;
use crate::base::failure::Failure;
use crate::base::output::{note, one_line};
use crate::base::poll::{Polled, poll};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::client::token::LINK_TOKEN_VARIABLE;
use crate::install::machine::removal;
use crate::install::machine::spec::{Machine, parse};
use crate::install::machine::ssh::Ssh;
use crate::install::paths::{CONFIG, LINK_SETTINGS};
use crate::operate::{members, tokens};
use crate::publish::headscale::local::{COPY_NAME, Config, is_public_map};
use crate::publish::names::NOT_UPDATED;
use crate::publish::sync::CONFIG_VARIABLE;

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
flag sh -c 'for is in is-active is-enabled; do
    systemctl $is causeway-link@default && { [ ! -e "$0/default.manager.json" ] || systemctl $is causeway-manager@default; } || exit
done' "$1"
echo "$(cat "$1/terraform-arguments" 2>/dev/null)"
flag grep -q '^OPTIONS="--policy=' "$1/default.env"
"#;

/// Installs the link, with the token on standard input. Fails without the systemd unit, because `causeway link` would then stay
/// in the foreground.
const INSTALL: &str = r#"
dir=$1 fleet=$2 state=$3 arguments=$4
shift 4
[ -e /usr/lib/systemd/system/causeway-link@.service ] || { echo "the link needs the Debian package as \`release\`" >&2; exit 1; }
install -d -m 700 "$dir"
echo "$fleet" >"$dir/terraform"
echo "$state" >"$dir/terraform-state"
token=$(cat)
link() { echo "$token" | /usr/bin/causeway link - "$@" 2>&1; }
[ "$1" != --manage ] || ! grep -qs '^OPTIONS="--policy=' "$dir/default.env" || link --unmanage >&2
said=$(link "$@") || { echo "$said" >&2; exit 1; }
case $said in *"created a Headscale "*) touch "$dir/terraform-key" ;; esac
echo "$arguments" >"$dir/terraform-arguments"
echo "$said" | sed 's/^causeway: //'
"#;

/// Uninstalls the link, and expires the API key that an apply has created for it. If the key stays, prints the arguments that revoke it.
/// The published map file stays, because Headscale does not start if a file in its configuration is missing.
const REMOVE: &str = r#"
if [ -e "$1/default.manager.json" ] || grep -qs '^OPTIONS="--policy=' "$1/default.env"; then /usr/bin/causeway link - --unmanage >&2; fi
[ ! -e "$1/default.env" ] || systemctl disable --quiet --now causeway-link@default
setting() { sed -n "s/^$2=\"\(.*\)\"\$/\1/p" "$1/default.env" 2>/dev/null || true; }
prefix=$(setting "$1" HEADSCALE_API_KEY | sed -E 's/^(hskey-api-.{12}|hskey-client-.{12}|[^.]{1,12}).*/\1/')
config=$(setting "$1" "$3")
[ -z "$config" ] || export HEADSCALE_CONFIG="$config"
case $prefix in
hskey-client-*) revoke="api oauth-clients delete ${prefix#hskey-client-} --force" ;;
*) if headscale apikeys --help >/dev/null 2>&1; then revoke="apikeys expire --prefix $prefix"; else revoke="api keys delete ${prefix#hskey-api-} --force"; fi ;;
esac
[ -z "$prefix" ] || { [ -e "$1/terraform-key" ] && headscale $revoke >&2; } || echo "$revoke"
rm -f "$1/default.env" "$1"/terraform "$1"/terraform-*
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
    /// Its units are active and enabled.
    is_running: bool,
    /// See [`arguments_record`].
    arguments: String,
    uses_policy: bool,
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
            arguments: next().to_owned(),
            uses_policy: !next().is_empty(),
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
        } else if headscale.uses_policy() && headscale.public_relays.is_some() {
            Some("with \"--policy\", omit `headscale.public_relays`: the link changes only the fleet's regions")
        } else if is_foreign && !headscale.link_arguments.iter().any(|argument| argument == "--replace") {
            Some("it is linked to another fleet. To end that link, add \"--replace\" to `headscale.link_arguments`")
        } else {
            None
        }
    }

    /// What an apply must do to the link, as the end of its step's line. `None` if it is as declared.
    async fn change(
        &self,
        desired: &Desired,
        (headscale, machine): (&Headscale, &Machine),
        voter: Option<&mut Operator>,
    ) -> Result<Option<String>, Failure> {
        if self.token.is_none() || !self.is_as_declared(headscale) {
            let restarts = self.is_managed || !headscale.uses_policy();
            return Ok(Some(if restarts { ", which restarts it" } else { ", which adds the regions to its policy" }.to_owned()));
        }
        if let Some(release) = desired.release.as_ref().filter(|_| !self.has_node)
            && Programs::on(&Ssh::to(machine).await?).await?.compare(release) != Comparison::Same
        {
            return Ok(Some(format!(" again, with release {}", release.version)));
        }
        if self.is_managed && !has_managed_settings(&Ssh::to(machine).await?).await? {
            return Ok(Some(" again, which restarts it, because its `derp` settings were edited".to_owned()));
        }
        let Some(voter) = voter else { return Ok(None) };
        let (_, health) = voter.cluster_health().await?;
        let is_behind = |link: &MapLink| Some(&link.token) == self.token_id().as_ref() && link.served() == Served::Behind;
        let why = if !self.is_running {
            "its services are stopped or disabled".to_owned()
        } else if self.valid_token(voter).await?.is_none() {
            "the fleet does not accept its token".to_owned()
        } else if health.map_links.iter().any(is_behind) {
            "it does not serve the fleet's map".to_owned()
        } else if self.arguments != arguments_record(headscale) || self.owner != desired.owner() {
            "other settings are recorded there".to_owned()
        } else {
            let Some(problem) = names_problem(&health) else { return Ok(None) };
            problem
        };
        Ok(Some(format!(" again, {}because {why}", if self.is_managed { "which may restart it, " } else { "" })))
    }

    /// Whether the map reaches Headscale in the declared way.
    fn is_as_declared(&self, headscale: &Headscale) -> bool {
        if headscale.uses_policy() { self.uses_policy } else { self.is_managed }
    }

    async fn valid_token(&self, operator: &Operator) -> Result<Option<tokens::Created>, Failure> {
        let (Some(token), Some(id)) = (&self.token, self.token_id()) else { return Ok(None) };
        let is_listed = operator.tokens().await?.tokens.iter().any(|listed| listed.id == id);
        Ok(is_listed.then(|| tokens::Created { id, token: token.expose_text() }))
    }
}

/// Whether Headscale's configuration still has the link's edit. The link itself notices that only when the map changes.
async fn has_managed_settings(ssh: &Ssh<'_>) -> Result<bool, Failure> {
    let settings: Value = parse("the link's settings", &ssh.read(&format!("{LINK_SETTINGS}/default.manager.json")).await?)?;
    let file = settings["config"].as_str().unwrap_or_default();
    let config = Config::parse(Path::new(file), &ssh.read(file).await?)?;
    let has_public_relays = config.list("derp.urls").iter().any(|url| is_public_map(url));
    Ok(config.list("derp.paths").iter().any(|path| path.ends_with(COPY_NAME))
        && !(has_public_relays && settings["drops_public_relays"] == true))
}

/// What the link reports if it cannot update the machines' names, as with an expired API key.
fn names_problem(health: &Health) -> Option<String> {
    let is_of_link = |finding: &&Finding| finding.code == Code::MapLinkProblem.entry().name;
    let network = format!("`{DEFAULT_NETWORK}`");
    let mut messages = health.findings.iter().filter(is_of_link).map(|finding| &finding.message);
    messages.find(|message| message.contains(NOT_UPDATED) && message.contains(&network)).map(|message| one_line(message))
}

/// The declared settings of the link, on one line.
fn arguments_record(headscale: &Headscale) -> String {
    serde_json::json!([headscale.public_relays, headscale.link_arguments]).to_string()
}

/// The declared link, and the former ones.
#[derive(Default)]
pub(super) struct Observed {
    /// See [`Installed::change`].
    pub(super) change: Option<String>,
    /// The servers with a link that is no longer declared.
    pub(super) former: Vec<Machine>,
    /// Why the declared link cannot be installed.
    pub(super) refusal: Option<String>,
    /// The servers that do not answer.
    pub(super) problems: Vec<String>,
}

impl Observed {
    pub(super) async fn take(desired: &Desired, survey: &Survey, voter: Option<&mut Operator>) -> Self {
        let (mut observed, fleet_id, mut token_id) = (Self::default(), survey.fleet_id(), None);
        if let Some(declared @ (headscale, machine)) = desired.headscale.as_ref().zip(desired.link_machine()) {
            let compared = async {
                let installed = Installed::on(machine).await?;
                observed.refusal = installed.obstacle(desired, headscale, fleet_id).map(|why| format!("{}: {why}", machine.name));
                token_id = installed.token_id();
                installed.change(desired, declared, voter).await
            };
            match compared.await {
                Ok(change) => observed.change = change,
                Err(failure) => observed.problems.push(removal::with_remedy(machine, &failure)),
            }
        }
        let Ok(scope) = desired.scope() else { return observed };
        for machine in former_routes(&scope, survey, desired.link_machine()) {
            match find(&scope.owner, fleet_id, &machine).await {
                // Skip a server that has the declared link's token: it is the same server, under another address and host key.
                Ok(Some(installed)) if token_id.is_none() || installed.token_id() != token_id => observed.former.push(machine),
                Ok(_) => {}
                Err(_) if desired.give_up.contains(&machine.name) => {}
                Err(failure) => {
                    observed.refusal =
                        Some(format!("{failure}\nIf that server is gone, add {:?} to the variable `give_up`.", machine.name))
                }
            }
        }
        observed
    }
}

/// Copies the release to Headscale's server and checks it, unless a node there gets it anyway.
pub(super) async fn prepare(desired: &Desired) -> Result<(), Failure> {
    match desired.link_machine().zip(desired.release.as_ref()) {
        Some((machine, release)) if !Installed::on(machine).await?.has_node => {
            programs::stage(&Ssh::to(machine).await?, &machine.name, release).await.map(drop)
        }
        _ => Ok(()),
    }
}

/// The recorded routes to a link that do not evidently lead to the `declared` server.
pub(super) fn former_routes(scope: &Scope, survey: &Survey, declared: Option<&Machine>) -> Vec<Machine> {
    let is_declared = |route: &&Machine| {
        declared.is_some_and(|machine| machine.has_address_of(route) || machine.ssh.host_key == route.ssh.host_key)
    };
    let routes = survey.inventory.iter().flat_map(|inventory| &inventory.links);
    routes.filter(|route| !is_declared(route)).map(|route| scope.with_key(route)).collect()
}

/// The link that `owner` has installed on `machine`, if there is one.
pub(super) async fn find(owner: &Owner, fleet_id: &str, machine: &Machine) -> Result<Option<Installed>, Failure> {
    Ok(Some(Installed::on(machine).await?).filter(|installed| installed.belongs_to(owner, fleet_id)))
}

/// Installs or repairs the declared link.
pub(super) async fn install(desired: &Desired, checked: &Observed, operator: &mut Operator) -> Result<(), Failure> {
    let Some((headscale, machine)) = desired.headscale.as_ref().zip(desired.link_machine()) else { return Ok(()) };
    let installed = Installed::on(machine).await?;
    let ssh = Ssh::to(machine).await?;
    if let Some(release) = desired.release.as_ref().filter(|_| !installed.has_node) {
        programs::identify(&ssh, &machine.name, release).await?;
        machine.install(release, false).await?;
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
    let record = arguments_record(headscale);
    let mut arguments = vec![LINK_SETTINGS, &desired.name, desired.state.as_deref().unwrap_or_default(), &record];
    if !headscale.uses_policy() {
        arguments.push("--manage");
        if let Some(choice) = headscale.public_relays.as_deref().or((!installed.is_managed).then_some("drop")) {
            arguments.extend(["--public-relays", choice]);
        }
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
        Ok(said) if installed.is_as_declared(headscale) => {
            said.lines().filter(|line| line.to_lowercase().contains("warning") || line.starts_with("created")).for_each(note);
        }
        Ok(said) => note(said.trim_end()),
        Err(failure) => {
            // Revoke the token unless the server has stored it. Otherwise every failed attempt would leave a valid token behind.
            if Installed::on(machine).await.is_ok_and(|now| now.token_id().as_ref() != Some(&token.id)) {
                drop(operator.change_tokens(Action::Revoke(token.id)).await);
            }
            let host = &machine.ssh.host;
            let text = format!("{failure}\nThat is from `causeway link` on {host}, which `headscale.ssh` asks for");
            return Err(Failure::Other { code: failure.code(), text });
        }
    }
    Ok(())
}

/// Waits until Headscale serves the fleet's map.
pub(super) async fn wait_served(desired: &Desired, operator: &mut Operator) -> Result<(), Failure> {
    let Some((headscale, machine)) = desired.headscale.as_ref().zip(desired.link_machine()) else { return Ok(()) };
    let (token_id, wait) = (Installed::on(machine).await?.token_id().unwrap_or_default(), desired.wait);
    let needs_names = !headscale.link_arguments.iter().any(|argument| argument == "--no-names");
    let (deadline, mut served_since) = (Instant::now() + wait, None);
    poll(POLL_INTERVAL, async || {
        let (_, health) = operator.cluster_health().await?;
        let stale_names = names_problem(&health).map(|problem| format!("the link to update the names: {problem}"));
        let link: MapLink = health.map_links.into_iter().find(|link| link.token == token_id).unwrap_or_default();
        let names = GetNamesDigestRequest { network: DEFAULT_NETWORK.to_owned() };
        let awaited = if link.state() != LinkState::Alive || link.served() != Served::Current {
            "Headscale to serve the fleet's map"
        } else if needs_names && operator.networks()?.get_names_digest(names).await?.into_inner().digest.is_empty() {
            "the names of Headscale's machines; to do without, add \"--no-names\" to `headscale.link_arguments`"
        } else if let Some(stale_names) = stale_names.as_deref().filter(|_| needs_names) {
            stale_names
        } else if link.failover {
            note("Headscale serves the fleet's map, with failover");
            return Ok(Polled::Done(()));
        } else if served_since.get_or_insert_with(Instant::now).elapsed() >= FAILOVER_WAIT {
            note(&format!(
                "warning: Headscale serves the fleet's map, without failover: {}",
                one_line(&link.no_failover_because)
            ));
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
pub(crate) async fn remove(owner: &Owner, fleet_id: &str, machine: &Machine, nodes: &[Place]) -> Result<bool, Failure> {
    let Some(installed) = find(owner, fleet_id, machine).await? else { return Ok(false) };
    let token = installed.token.as_ref().map(Ticket::expose_text).unwrap_or_default();
    let kept = Ssh::to(machine).await?.script_reading(REMOVE, &[LINK_SETTINGS, CONFIG, CONFIG_VARIABLE], &token).await?;
    if let Some(revoke) = kept.lines().next().filter(|line| !line.is_empty()) {
        note(&format!("warning: the link's API key stays valid: if nothing else uses it, run `headscale {revoke}`"));
    }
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
