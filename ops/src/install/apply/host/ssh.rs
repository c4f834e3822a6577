//! A machine that is reached by SSH.

use anyhow::{Context, anyhow, ensure};
use async_trait::async_trait;

use super::programs::{self, Comparison, Programs};
use super::{Connection, Differences, Host, Node, adoption, changed_settings, checks};
use crate::base::failure::Failure;
use crate::client::connection::Settings;
use crate::install::apply::found::Found;
use crate::install::config::Config;
use crate::install::machine::removal::{self, Removal};
use crate::install::machine::spec::{Machine, Settled, Wanted};
use crate::install::machine::ssh::Ssh;
use crate::install::machine::staging;
use crate::install::paths::SSH_KEYS;
use crate::operate::leave::GoArgs;
use crate::operate::release::Release;

const AUTHORIZE: &str = include_str!("authorize.sh");
const IS_DISABLED: &str = r#"[ ! -d /run/systemd/system ] || systemctl --quiet is-enabled causeway 2>/dev/null || echo yes"#;
const ENABLE: &str = r#"[ ! -d /run/systemd/system ] || systemctl --quiet enable causeway"#;

#[async_trait(?Send)]
impl Host for Machine {
    fn address(&self) -> String {
        self.ssh.host.clone()
    }

    fn machine(&self) -> Option<&Machine> {
        Some(self)
    }

    async fn read(&self) -> Result<Found, Failure> {
        Found::on(self).await
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        let tunnel = Ssh::to(self).await?.operator().await?;
        Ok(Connection { socket: tunnel.socket.clone(), _tunnel: Some(tunnel) })
    }

    async fn load(&self, path: &str) -> Result<String, Failure> {
        Ssh::to(self).await?.read(path).await
    }

    async fn store(&self, path: &str, text: &str) -> Result<(), Failure> {
        let ssh = Ssh::to(self).await?;
        if text.is_empty() { ssh.script(r#"rm -f "$1""#, &[path]).await.map(drop) } else { ssh.write(path, text).await }
    }

    fn render(&self, node: &Node, found: Option<&Found>, has_policy: bool) -> anyhow::Result<String> {
        let mut wanted = node.wanted.clone();
        let Some(found) = found else { return wanted.config_toml() };
        // A file that is missing or broken has no rules to keep.
        if !has_policy && found.config.parse::<toml::Table>().is_ok_and(|config| !config.is_empty()) {
            wanted.keep_own_rules(&found.config)?;
        }
        let base = if found.owner().is_none() { &found.config } else { &found.adopted };
        if base.is_empty() { wanted.config_toml() } else { adoption::config(base, &wanted) }
    }

    fn check_adoption(&self, node: &Node, found: &Found, release: &str) -> anyhow::Result<()> {
        adoption::check(&found.config, &node.wanted)?;
        ensure!(found.is_running, "it does not run");
        node.release.iter().try_for_each(|wanted| adoption::check_release(release, &wanted.version))
    }

    async fn compare(&self, node: &Node, found: &Found) -> Result<Differences, Failure> {
        let ssh = Ssh::to(self).await?;
        let text = self.render(node, Some(found), true).with_context(|| node.name.clone())?;
        let wanted: Config = text.parse().context("the declared configuration")?;
        let settings = changed_settings(&found.config.parse::<Config>().unwrap_or_default().settings(), &wanted.settings());
        let mut differences = Differences { settings, ..Differences::default() };
        if let Some(release) = &node.release {
            differences.programs = Programs::on(&ssh).await?.compare(release);
        }
        if !differences.settings.is_empty() {
            match staging::check_config(&ssh, false, found.key.is_some(), &text).await {
                Ok(keys) => differences.needs_restart = keys.is_none_or(|keys| !keys.is_empty()),
                Err(Failure::Failed(why)) => (differences.needs_restart, differences.refusal) = (true, Some(why.to_string())),
                Err(failure) => return Err(failure),
            }
        }
        if found.is_running && !ssh.script(IS_DISABLED, &[]).await?.is_empty() {
            differences.unregistered = Some("enable the service of");
        } else if let Some(keys) = &node.ssh_keys
            && !ssh.read(SSH_KEYS).await?.split_whitespace().eq(keys.iter().filter_map(|key| key.split_whitespace().nth(1)))
        {
            differences.unregistered = Some("authorise the SSH keys on");
        }
        Ok(differences)
    }

    async fn prepare(&self, node: &Node, found: &Found, is_new: bool, peer: Option<(&dyn Host, &Found)>) -> Result<(), Failure> {
        let ssh = Ssh::to(self).await?;
        let text = self.render(node, (!is_new).then_some(found), true).with_context(|| node.name.clone())?;
        let peer = peer.and_then(|(host, found)| Some((host.machine()?, found)));
        checks::check_network(&ssh, found, &text, peer).await.with_context(|| node.name.clone())?;
        let is_staged = match &node.release {
            Some(release) => programs::stage(&ssh, &node.name, release).await?,
            None => false,
        };
        staging::check_config(&ssh, is_staged, !is_new && found.key.is_some(), &text).await.map(drop)
    }

    async fn register(&self, node: &Node) -> Result<(), Failure> {
        let ssh = Ssh::to(self).await?;
        ssh.script(ENABLE, &[]).await?;
        if let Some(keys) = &node.ssh_keys {
            let arguments: Vec<&str> = [SSH_KEYS].into_iter().chain(keys.iter().map(|key| key.trim())).collect();
            ssh.script(AUTHORIZE, &arguments).await?;
        }
        match &node.release {
            Some(release) => programs::identify(&ssh, &node.name, release).await,
            None => Ok(()),
        }
    }

    async fn install(&self, release: &Release, restarts: bool) -> Result<(), Failure> {
        let ssh = Ssh::to(self).await?;
        if restarts {
            staging::activate(&ssh, release).await?;
        } else if Programs::on(&ssh).await?.compare(release) != Comparison::Same {
            staging::install(&ssh, release).await?;
        }
        programs::record(&ssh, &release.sha256).await
    }

    async fn await_installer(&self, release: &Release) -> Result<(), Failure> {
        staging::await_apt(&Ssh::to(self).await?, &self.name, release).await
    }

    async fn settle(&self, wanted: &Wanted) -> Result<Settled, Failure> {
        Ssh::to(self).await?.settle(wanted).await
    }

    async fn remove(&self, name: &str, how: Option<GoArgs>, _: &Settings) -> Result<(), Failure> {
        let route = Self { name: name.to_owned(), ssh: self.ssh.clone() };
        let Some(how) = how else { return removal::uninstall(&Ssh::to(&route).await?).await };
        match removal::remove_from(&Ssh::to(&route).await?, name, &how).await? {
            Removal::Uninstalled => Ok(()),
            Removal::Skipped | Removal::Foreign => Err(anyhow!("{name}: {} has another node by now", self.ssh.host).into()),
        }
    }

    async fn tidy(&self) {
        if let Ok(ssh) = Ssh::to(self).await {
            staging::discard(&ssh).await;
        }
    }
}
