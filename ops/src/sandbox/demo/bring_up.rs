//! Starts the demo's fleet: with Terraform if it is installed, otherwise as `causeway dev` does.

use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;

use super::mesh_proxy::NodeOverrides;
use super::terraform::{self, Terraform};
use crate::base::failure::Failure;
use crate::base::files::{FileLock, remove_dir};
use crate::base::layout::{FleetDir, NodeDir};
use crate::base::progress::Progress;
use crate::install::host::leash;
use crate::install::host::process::Identity;
use crate::install::local::spec::RegionSpec;
use crate::install::local::{background, node, prepare};
use crate::install::ready::{FleetReady, VERSION};
use crate::sandbox::dev::{self, DevFleet};
use crate::sandbox::options::{DemoArgs, DemoBy, DevRunArgs};
use crate::sandbox::sweeper;

/// Code, name, latitude and longitude, as in `terraform/fleets/local`.
const REGIONS: [(&str, &str, f64, f64); 3] =
    [("fra", "Frankfurt", 50.1, 8.7), ("nyc", "New York", 40.7, -74.0), ("sin", "Singapore", 1.4, 103.8)];
const NODES_PER_REGION: u32 = 2;
/// How long a restarted node may take until it serves.
const RESTART_WAIT: Duration = Duration::from_secs(60);
/// The name of the lock file in the base directory of a [`TerraformFleet`]. The nodes exit when this process releases the lock.
const LEASH: &str = "leash";

/// The names of the demo's nodes, ordered by region and then by ordinal.
pub(crate) fn node_names() -> impl Iterator<Item = String> {
    REGIONS.into_iter().flat_map(|(code, ..)| (1..=NODES_PER_REGION).map(move |ordinal| format!("{code}-{ordinal}")))
}

/// The demo's fleet. Stop it with [`DemoFleet::down`].
#[derive(Debug)]
pub(crate) enum DemoFleet {
    /// A fleet started as by `causeway dev`.
    Dev(DevFleet),
    /// A fleet created by Terraform.
    Terraform(TerraformFleet),
}

impl DemoFleet {
    /// Chooses how to start the fleet, and creates its files. Starts no node.
    ///
    /// # Errors
    /// If Terraform was requested and is not installed, or a file cannot be created.
    pub(crate) fn new(args: &DemoArgs, overrides: &NodeOverrides, progress: Progress) -> anyhow::Result<Self> {
        let source = args.terraform_dir.clone().or_else(terraform::source);
        match (args.by, terraform::program(), source) {
            (DemoBy::Terraform, None, _) => {
                Err(Failure::NotFound("--by terraform: neither terraform nor tofu is on the PATH".to_owned()).into())
            }
            (DemoBy::Terraform, _, None) => Err(Failure::NotFound(
                "--by terraform: terraform/fleets/local not found in this directory or its parents; specify it with \
                 --terraform-dir"
                    .to_owned(),
            )
            .into()),
            (DemoBy::Auto | DemoBy::Terraform, Some(program), Some(source)) => {
                Ok(Self::Terraform(TerraformFleet::prepare(program, &source, overrides, progress)?))
            }
            (DemoBy::Auto, None, _) => {
                progress.say("neither terraform nor tofu is on the PATH: starting the fleet without Terraform");
                Self::dev(overrides, progress)
            }
            (DemoBy::Auto | DemoBy::Dev, ..) => Self::dev(overrides, progress),
        }
    }

    fn dev(overrides: &NodeOverrides, progress: Progress) -> anyhow::Result<Self> {
        let args = DevRunArgs {
            regions: REGIONS.len() as u32,
            nodes_per_region: NODES_PER_REGION,
            dir: None,
            ready_file: None,
            set: Vec::new(),
            derp_mesh_key_file: None,
            bind: vec![[127, 0, 0, 1].into()],
        };
        let mut specs = dev::node_specs(&args)?;
        for (index, (spec, node_name)) in specs.iter_mut().zip(node_names()).enumerate() {
            let (code, name, latitude, longitude) = REGIONS[index / NODES_PER_REGION as usize];
            let (latitude, longitude) = (Some(latitude), Some(longitude));
            spec.region = RegionSpec { id: spec.region.id, code: code.to_owned(), name: name.to_owned(), latitude, longitude };
            spec.set.extend(overrides.get(&node_name).cloned().unwrap_or_default());
            spec.name = node_name;
            spec.host_name.clear();
            spec.complete()?;
        }
        Ok(Self::Dev(DevFleet::lay_out_nodes(&args, specs, progress)?))
    }

    pub(crate) const fn dir(&self) -> &FleetDir {
        match self {
            Self::Dev(fleet) => fleet.dir(),
            Self::Terraform(fleet) => &fleet.dir,
        }
    }

    /// Starts everything and waits until the fleet is healthy.
    ///
    /// # Errors
    /// If a node or the fleet does not start. The error names it.
    pub(crate) async fn bring_up(&mut self) -> anyhow::Result<FleetReady> {
        match self {
            Self::Dev(fleet) => fleet.bring_up().await,
            Self::Terraform(fleet) => fleet.bring_up().await,
        }
    }

    /// Kills a node as a crash of its machine would, so that no supervisor restarts it.
    ///
    /// # Errors
    /// If the node cannot be killed.
    pub(crate) async fn crash(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Dev(fleet) => node::kill(&fleet.dir().node(name)?).await.map(drop),
            Self::Terraform(fleet) => fleet.crash(&fleet.dir.node(name)?).await,
        }
    }

    /// Starts a crashed node again, and waits until it serves.
    pub(crate) async fn restart(&self, name: &str) -> anyhow::Result<()> {
        match self {
            Self::Dev(fleet) => dev::start_again(fleet.dir(), &fleet.dir().node(name)?).await.map(drop),
            Self::Terraform(fleet) => {
                let spec = prepare::read_spec(&fleet.dir.node(name)?)?;
                background::start(&fleet.dir, spec, Some(&fleet.base.join(LEASH)), RESTART_WAIT).await.map(drop)
            }
        }
    }

    /// Stops all processes and removes all files.
    ///
    /// # Errors
    /// If a process cannot be stopped or a file cannot be removed.
    pub(crate) async fn down(self) -> anyhow::Result<()> {
        match self {
            Self::Dev(fleet) => fleet.down().await,
            Self::Terraform(fleet) => fleet.down().await,
        }
    }
}

/// A fleet made by `terraform apply` in a temporary directory.
#[derive(Debug)]
pub(crate) struct TerraformFleet {
    /// The directory that holds the Terraform working copy, the lock file and the fleet.
    base: PathBuf,
    dir: FleetDir,
    terraform: Terraform,
    sweeper: Identity,
    progress: Progress,
    /// The lock that keeps the nodes running. It is the last field, so that it is released last.
    _leash: FileLock,
}

impl TerraformFleet {
    fn prepare(
        program: PathBuf,
        source: &std::path::Path,
        overrides: &NodeOverrides,
        progress: Progress,
    ) -> anyhow::Result<Self> {
        node::causewayd()?;
        // Not deleted on drop, because either this process or the sweeper removes it, whichever lives longer.
        let base =
            tempfile::Builder::new().prefix("causeway-demo-").tempdir().context("failed to create a temporary directory")?.keep();
        let dir = FleetDir::new(&base.join("fleet"))?;
        let leash_file = base.join(LEASH);
        let leash = leash::hold(&leash_file)?;
        let sweeper = sweeper::start(&leash_file, &dir, Some(&base))?;
        let mut terraform = Terraform::prepare(program, source, &base, dir.path(), &leash_file, &free_network()?)?;
        terraform.override_nodes(overrides)?;
        Ok(Self { base, dir, terraform, sweeper, progress, _leash: leash })
    }

    async fn bring_up(&mut self) -> anyhow::Result<FleetReady> {
        self.terraform.apply(self.progress).await?;
        let status = background::status(&self.dir).await?;
        dev::enable_tunnels(status.operator_socket.clone()).await?;
        self.progress.say(&format!("healthy: {} nodes, leader {}", status.nodes.len(), status.leader));
        Ok(FleetReady {
            version: VERSION,
            derpmap_url: status.derpmap_url,
            ca_file: status.ca_file,
            insecure: false,
            mesh_key_file: status.mesh_key_file,
            derp_mesh_key_file: PathBuf::new(),
            operator_socket: status.operator_socket,
            nodes: status.nodes.into_iter().map(|node| node.node).collect(),
        })
    }

    async fn crash(&self, node: &NodeDir) -> anyhow::Result<()> {
        // Kill the supervisor first, or it would restart the node.
        for process in [node.supervisor(), node.process()] {
            if let Some(process) = Identity::read(&process) {
                process.kill().await?;
            }
        }
        Ok(())
    }

    async fn down(mut self) -> anyhow::Result<()> {
        self.terraform.interrupt().await?;
        let destroyed = self.terraform.destroy(self.progress).await;
        // Clean up whatever Terraform has left behind.
        background::clean(&self.dir).await?;
        self.sweeper.kill().await?;
        remove_dir(&self.base)?;
        destroyed
    }
}

/// Finds an unused loopback network, so that two demos do not collide.
fn free_network() -> anyhow::Result<String> {
    /// The port that is bound to test a network: a mesh port of the fleet, on the first address of its first region.
    const PROBED_PORT: u16 = 17443;
    let start = std::process::id() % 128;
    (0..128)
        .map(|step| 64 + (start + step) % 128)
        .find(|octet| TcpListener::bind(format!("127.{octet}.1.11:{PROBED_PORT}")).is_ok())
        .map(|octet| format!("127.{octet}.0.0/16"))
        .context("every loopback network from 127.64 to 127.191 is in use; stop other demos, or use --by dev")
}
