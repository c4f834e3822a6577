//! A node that runs as a process on this machine, in a directory of its own.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use causeway_proto::key::MeshKey;
use causeway_secret_file::input;
use tokio::time::Instant;

use super::programs::Comparison;
use super::{Connection, Differences, Host, Node, changed_settings};
use crate::base::failure::Failure;
use crate::base::files::{make_private_dir, remove_dir, remove_file, write_atomically};
use crate::base::layout::{FleetDir, NodeDir};
use crate::client::connection::Settings;
use crate::install::apply::found::Found;
use crate::install::apply::inventory::Inventory;
use crate::install::config::Config;
use crate::install::host::prepare_restart;
use crate::install::local::spec::NodeSpec;
use crate::install::local::{background, node, prepare};
use crate::install::machine::remote::birth;
use crate::install::machine::spec::{Machine, Settled, Wanted};
use crate::install::paths::{BIRTH, INVENTORY, KEY_HISTORY, PENDING, RELEASE_RECORD, ROSTER};
use crate::operate::leave::GoArgs;
use crate::operate::release::Release;
use crate::operate::roster::Store;
use crate::operate::{mesh_key, rollout};

/// A running node needs no restart for this: it keeps its clients until the policy reaches it, and then stores the policy.
const REQUIRE_POLICY: &str = "admission.require_policy=true";
/// How long a node may take to serve.
const START_WAIT: Duration = Duration::from_secs(60);

pub(crate) struct Local {
    fleet: FleetDir,
    dir: NodeDir,
    leash: Option<PathBuf>,
    /// The generation of a node that has no record of it, as before release 0.7.0.
    generation: u64,
}

impl Local {
    pub(crate) fn host(fleet: &FleetDir, name: &str, leash: Option<&Path>, generation: u64) -> anyhow::Result<Rc<dyn Host>> {
        Ok(Rc::new(Self { fleet: fleet.clone(), dir: fleet.node(name)?, leash: leash.map(Path::to_owned), generation }))
    }

    /// The nodes that are in `fleet` now, by name.
    pub(crate) fn all(fleet: &FleetDir) -> anyhow::Result<Vec<(String, Rc<dyn Host>)>> {
        fleet.nodes()?.iter().map(|node| Ok((node.name().to_owned(), Self::host(fleet, node.name(), None, 0)?))).collect()
    }

    /// Where a record is that a machine keeps at `path`.
    fn file(&self, path: &str) -> PathBuf {
        if path == ROSTER { self.fleet.roster() } else { self.dir.path().join(Path::new(path).file_name().unwrap_or_default()) }
    }

    fn text(&self, path: &str) -> String {
        input::read_string(self.file(path)).unwrap_or_default()
    }

    /// The settings in which `spec` differs from the stored one, and whether they need a restart.
    fn changes(&self, spec: &NodeSpec) -> anyhow::Result<(Vec<String>, bool)> {
        let settings = |spec: &NodeSpec| {
            let mut settings = spec.to_config(&self.fleet, &self.dir)?.parse::<Config>()?.settings();
            let overrides = spec.set.iter().filter(|set| *set != REQUIRE_POLICY).filter_map(|set| set.split_once('='));
            settings.extend(overrides.map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned())));
            anyhow::Ok(settings)
        };
        let (old, mut new) = (prepare::read_spec(&self.dir)?, spec.clone());
        background::keep_ports(&mut new, &old);
        let changed = changed_settings(&settings(&old)?, &settings(&new)?);
        new.region.describe_as(&old.region);
        Ok((changed, settings(&old)? != settings(&new)?))
    }

    fn write_mesh_keys(&self, Wanted { mesh_key, next_mesh_key, .. }: &Wanted) -> anyhow::Result<()> {
        let write = |file: PathBuf, key: &str| write_atomically(&file, &format!("{key}\n"), 0o600);
        if let Some(key) = mesh_key {
            prepare::fleet_with_key(&self.fleet, &MeshKey::from_typed(key)?)?;
        }
        let current = mesh_key::read(&self.fleet.mesh_key())?.expose_hex();
        if let Some(key) = mesh_key.as_ref().filter(|_| self.dir.spec().exists()) {
            write(self.fleet.mesh_key(), key)?;
            remove_file(&self.fleet.next_mesh_key())?;
        }
        next_mesh_key.iter().filter(|key| **key != current).try_for_each(|key| write(self.fleet.next_mesh_key(), key))
    }
}

#[async_trait(?Send)]
impl Host for Local {
    fn address(&self) -> String {
        "this machine".to_owned()
    }

    fn machine(&self) -> Option<&Machine> {
        None
    }

    async fn read(&self) -> Result<Found, Failure> {
        if !self.dir.spec().exists() {
            return Ok(Found::default());
        }
        let described = background::describe(&self.dir)?;
        let recorded = Some(self.text(BIRTH)).filter(|text| !text.is_empty());
        Ok(Found {
            birth: recorded.unwrap_or_else(|| birth(self.dir.name(), self.generation)).trim().to_owned(),
            key_history: self.text(KEY_HISTORY).split_whitespace().map(str::to_owned).collect(),
            key: mesh_key::read(&self.fleet.mesh_key()).ok(),
            has_next_key: self.fleet.next_mesh_key().exists(),
            is_evicted: self.dir.data().join("identity/evicted").exists(),
            is_running: described.running && described.supervised && prepare::is_pinned(&self.fleet, &self.dir)?,
            roster: self.fleet.load().await?.unwrap_or_default(),
            inventory: Inventory::parse(&self.text(INVENTORY)).ok(),
            pending: self.text(PENDING),
            has_data: self.dir.data().join("identity/node.key").exists(),
            ..Found::default()
        })
    }

    async fn connect(&self) -> Result<Connection, Failure> {
        Ok(Connection { socket: self.dir.socket(), _tunnel: None })
    }

    async fn load(&self, path: &str) -> Result<String, Failure> {
        Ok(self.text(path))
    }

    async fn store(&self, path: &str, text: &str) -> Result<(), Failure> {
        make_private_dir(self.dir.path())?;
        Ok(if text.is_empty() { remove_file(&self.file(path)) } else { write_atomically(&self.file(path), text, 0o600) }?)
    }

    fn render(&self, node: &Node, found: Option<&Found>, has_policy: bool) -> anyhow::Result<String> {
        let mut spec = NodeSpec::parse(&node.wanted.config.to_string())?;
        if found.is_some() && !has_policy && !prepare::read_spec(&self.dir)?.set.iter().any(|set| set == REQUIRE_POLICY) {
            spec.set.retain(|set| set != REQUIRE_POLICY);
        }
        Ok(serde_json::to_string(&spec)?)
    }

    fn check_adoption(&self, _: &Node, _: &Found, _: &str) -> anyhow::Result<()> {
        Ok(())
    }

    async fn compare(&self, node: &Node, found: &Found) -> Result<Differences, Failure> {
        let (settings, needs_restart) = self.changes(&NodeSpec::parse(&self.render(node, None, true)?)?)?;
        let programs = match (&node.release, self.text(RELEASE_RECORD)) {
            (None, _) => Comparison::Same,
            (Some(release), _) if !rollout::runs(&found.release, &release.version) => Comparison::Other,
            (Some(_), recorded) if recorded.is_empty() => Comparison::Unrecorded,
            (Some(release), recorded) if recorded.eq_ignore_ascii_case(&release.sha256) => Comparison::Same,
            (Some(_), _) => Comparison::Other,
        };
        Ok(Differences { settings, needs_restart, programs, ..Differences::default() })
    }

    async fn prepare(&self, node: &Node, _: &Found, _: bool, _: Option<(&dyn Host, &Found)>) -> Result<(), Failure> {
        node::causewayd()?;
        self.dir.check_socket_len()?;
        Ok(self.render(node, None, true).map(drop).with_context(|| node.name.clone())?)
    }

    async fn register(&self, node: &Node) -> Result<(), Failure> {
        match node.release.as_ref().filter(|_| self.text(RELEASE_RECORD).is_empty()) {
            Some(release) => self.store(RELEASE_RECORD, &release.sha256).await,
            None => Ok(()),
        }
    }

    async fn install(&self, release: &Release, restarts: bool) -> Result<(), Failure> {
        make_private_dir(self.dir.path())?;
        if restarts { background::upgrade(&self.dir, release).await } else { release.unpack(&self.dir.programs()).await }?;
        self.store(RELEASE_RECORD, &release.sha256).await
    }

    async fn settle(&self, wanted: &Wanted) -> Result<Settled, Failure> {
        self.write_mesh_keys(wanted)?;
        if let Some(birth) = &wanted.birth {
            self.store(BIRTH, birth).await?;
        }
        let is_running = self.read().await?.is_running;
        match wanted.config.as_deref().map(NodeSpec::parse).transpose()? {
            None => background::reload(&self.dir).await?,
            Some(spec) if is_running && !self.changes(&spec)?.1 => background::describe_region(&self.fleet, &spec).await?,
            Some(spec) => {
                if is_running {
                    prepare_restart(&self.dir.socket(), Instant::now() + Duration::from_millis(wanted.wait_ms)).await?;
                }
                background::start(&self.fleet, spec, self.leash.as_deref(), START_WAIT).await?;
            }
        }
        Ok(Settled { has_next_mesh_key: self.fleet.next_mesh_key().exists() })
    }

    async fn remove(&self, name: &str, how: Option<GoArgs>, settings: &Settings) -> Result<(), Failure> {
        if let Some(how) = &how {
            background::leave_fleet(&self.fleet, name, how, settings).await?;
        }
        background::stop(&self.dir).await?;
        // Keep the fleet's own files even without a node, because clients trust its CA.
        Ok(remove_dir(self.dir.path())?)
    }

    async fn tidy(&self) {}
}
