//! Installs and removes the managed link on Headscale's server, by running `causeway link` there.

use std::time::Duration;

use anyhow::anyhow;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::tunnel::ticket::{Kind, Ticket, secret_hash, token_id};
use causeway_rpc::wire::monitor::MapLink;
use causeway_rpc::wire::networks::GetNamesDigestRequest;
use causeway_rpc::wire::tokens::token_change::Action;
use semver::Version;
use tokio::time::{Instant, sleep};

use super::desired::{Desired, Headscale};
use crate::base::failure::Failure;
use crate::base::output::{News, note, one_line};
use crate::client::api::Operator;
use crate::client::connection::{Asked, DEFAULT_TIMEOUT};
use crate::client::token::LINK_TOKEN_VARIABLE;
use crate::install::machine::fleet::Fleet;
use crate::install::machine::remote::ensure_release;
use crate::install::machine::removal;
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::Ssh;
use crate::install::paths::{CONFIG, LINK_SETTINGS};
use crate::operate::{members, rollout, tokens};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a link whose map is served may take to report failover, before that counts as lasting.
const FAILOVER_WAIT: Duration = Duration::from_secs(10);
/// Enough for a restart of Headscale, and for a second one that corrects the order of its entries.
const RESTART_WAIT: Duration = Duration::from_secs(10);
/// The first release whose link keeps the server's programs when its node is removed, and has every choice of `public_relays`.
const RELEASE_MIN: (u64, u64) = (0, 5);

/// Prints the fields of [`Installed`], one per line.
const SURVEY: &str = r#"
flag() { if "$@" >/dev/null 2>&1; then echo yes; else echo; fi; }
echo "$(/usr/bin/causewayd --version 2>/dev/null)"
echo "$(cat "$1/terraform" 2>/dev/null)"
echo "$(sed -n "s/^$3=\"\(.*\)\"\$/\1/p" "$1/default.env" 2>/dev/null)"
flag test -e "$1/default.manager.json"
flag test -d /run/systemd/system
flag test -e "$2"
flag sh -c 'systemctl is-active causeway-link@default && systemctl is-active causeway-manager@default'
"#;

/// Reads the token from standard input. Without its unit, `link` would stay in the foreground.
const INSTALL: &str = r#"
dir=$1 fleet=$2
shift 2
[ -e /usr/lib/systemd/system/causeway-link@.service ] || { echo "the link needs the Debian package as \`release\`" >&2; exit 1; }
install -d -m 700 "$dir"
echo "$fleet" >"$dir/terraform"
said=$(/usr/bin/causeway link - --manage "$@" 2>&1) || { echo "$said" >&2; exit 1; }
echo "$said" | sed 's/^causeway: //'
"#;

/// The published map stays, because Headscale does not start without a file that it lists.
const REMOVE: &str = r#"
[ ! -e "$1/default.manager.json" ] || /usr/bin/causeway link - --unmanage >&2
[ ! -e "$1/default.env" ] || systemctl disable --quiet --now causeway-link@default
rm -f "$1/default.env" "$1/terraform"
[ -e "$2" ] || /usr/bin/causeway machine here remove
"#;

/// What is on Headscale's server.
pub(super) struct Installed {
    release: String,
    /// The name of the fleet whose Terraform has installed the link.
    owner: String,
    token: Option<Ticket>,
    is_managed: bool,
    has_systemd: bool,
    /// The server is a relay too, whose upgrade is the rollout's.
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
            owner: next().to_owned(),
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

    fn needs_release(&self, desired: &Desired) -> bool {
        !self.has_node && desired.release.as_ref().is_some_and(|release| !rollout::runs(&self.release, &release.version))
    }

    /// Why the link cannot be installed for the fleet `fleet_id`, which is empty for a new one.
    pub(super) fn obstacle(&self, desired: &Desired, headscale: &Headscale, fleet_id: &str) -> Option<&'static str> {
        let version = desired.release.as_ref().map_or(&self.release, |release| &release.version);
        let is_archive = |source: &str| [".tar", ".tar.gz", ".tgz"].iter().any(|ending| source.ends_with(ending));
        let is_foreign = self.owner != desired.name && self.token.as_ref().is_some_and(|token| !token.is_of_fleet(fleet_id));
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
    pub(super) async fn drift(&self, desired: &Desired, operator: &mut Operator) -> Result<Option<String>, Failure> {
        Ok(if self.token.is_none() || !self.is_managed {
            Some("it has no managed link".to_owned())
        } else if !self.is_running {
            Some("its link does not run".to_owned())
        } else if self.valid_token(operator).await?.is_none() {
            Some("the fleet does not accept its link's token".to_owned())
        } else if self.needs_release(desired) {
            Some(format!("it has release {}", self.release))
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

/// Installs or repairs the link, and waits until Headscale serves the fleet's map.
pub(super) async fn install(
    desired: &Desired,
    headscale: &Headscale,
    machine: &Machine,
    operator: &mut Operator,
) -> Result<(), Failure> {
    let installed = Installed::on(machine).await?;
    let ssh = Ssh::to(machine).await?;
    if !installed.has_node {
        ensure_release(&ssh, &machine.name, desired.release.as_ref()).await?;
    }
    let token = match installed.valid_token(operator).await? {
        Some(token) => token,
        None => {
            for earlier in operator.tokens().await?.tokens.iter().filter(|token| token.network == DEFAULT_NETWORK) {
                note(&format!("warning: if the link with the token {0} is gone, run `causeway token revoke {0}`", earlier.id));
            }
            tokens::create_link(operator, DEFAULT_NETWORK).await?
        }
    };
    let mut arguments = vec![LINK_SETTINGS, &desired.name];
    if let Some(choice) = headscale.public_relays.as_deref().or((!installed.is_managed).then_some("drop")) {
        arguments.extend(["--public-relays", choice]);
    }
    arguments.extend(headscale.link_arguments.iter().map(String::as_str).filter(|argument| *argument != "--replace"));
    // `obstacle` has checked that an earlier link may be replaced.
    arguments.push("--replace");
    let mut outcome = ssh.script_reading(INSTALL, &arguments, &token.token).await;
    if outcome.is_err() && installed.is_managed {
        // `link` gives up if the running manager restarts Headscale meanwhile, as for the map that this apply has changed.
        sleep(RESTART_WAIT).await;
        outcome = ssh.script_reading(INSTALL, &arguments, &token.token).await;
    }
    match outcome {
        // A rerun would repeat its whole summary.
        Ok(said) if installed.is_managed => said.lines().filter(|line| line.to_lowercase().contains("warning")).for_each(note),
        Ok(said) => note(said.trim_end()),
        Err(failure) => {
            // Otherwise every failed attempt would leave a token.
            if Installed::on(machine).await.is_ok_and(|now| now.token_id().as_ref() != Some(&token.id)) {
                drop(operator.change_tokens(Action::Revoke(token.id)).await);
            }
            return Err(failure);
        }
    }
    let needs_names = !headscale.link_arguments.iter().any(|argument| argument == "--no-names");
    wait_served(operator, &token.id, needs_names, desired.wait).await
}

async fn wait_served(operator: &mut Operator, token_id: &str, needs_names: bool, wait: Duration) -> Result<(), Failure> {
    let (deadline, mut news, mut served_since) = (Instant::now() + wait, News::default(), None);
    loop {
        let (_, health) = operator.cluster_health().await?;
        let link: MapLink = health.map_links.into_iter().find(|link| link.token == token_id).unwrap_or_default();
        let names = GetNamesDigestRequest { network: DEFAULT_NETWORK.to_owned() };
        let awaited = if link.state != "alive" || link.served != "current" {
            "Headscale to serve the fleet's map"
        } else if needs_names && operator.networks()?.get_names_digest(names).await?.into_inner().digest.is_empty() {
            "the names of Headscale's machines; to do without, add \"--no-names\" to `headscale.link_arguments`"
        } else if link.failover {
            note("Headscale serves the fleet's map, with failover");
            return Ok(());
        } else if served_since.get_or_insert_with(Instant::now).elapsed() >= FAILOVER_WAIT {
            note(&format!("Headscale serves the fleet's map, without failover: {}", one_line(&link.no_failover_because)));
            return Ok(());
        } else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        if Instant::now() >= deadline {
            return Err(anyhow!("waited {} s for {awaited}. `causeway status` on a node shows why", wait.as_secs()).into());
        }
        news.tell(format!("waiting for {awaited}"));
        sleep(POLL_INTERVAL).await;
    }
}

/// Gives Headscale its own settings back, and removes the link, if the Terraform of `fleet` has installed it. Returns whether it had.
pub(crate) async fn remove(fleet: &str, machine: &Machine, nodes: &[Machine]) -> Result<bool, Failure> {
    let installed = match Installed::on(machine).await {
        Err(Failure::Unreachable(why)) => return removal::skip_if_silent(machine, &why).await.map(|()| false),
        installed => installed?,
    };
    if installed.owner != fleet {
        return Ok(false);
    }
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
