//! The relays under measurement, each started on the first core.

use std::any::Any;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use causeway_proto::key::MeshKey;
use causeway_tests_integration::derper::{DERPER_NAME, Derper, MeshWith};
use causeway_tests_integration::files::write_private;
use causeway_tests_integration::programs::Programs;
use causeway_tests_integration::talking::Talking;

use super::client::Server;
use super::pump;
use crate::process::{cpu_seconds, pin};
use crate::relay::fleet_of;

pub(super) enum Program<'a> {
    Node(Programs),
    /// An earlier release.
    Released(Programs),
    Derper(&'a Path),
    Pump,
}

/// One process, or two that forward to each other.
pub(super) struct Relay {
    /// Where senders connect, and where receivers do.
    pub(super) servers: [Server; 2],
    pub(super) pids: Vec<u32>,
    _processes: Box<dyn Any>,
}

impl Relay {
    pub(super) fn cpu_seconds(&self) -> anyhow::Result<f64> {
        self.pids.iter().map(|pid| cpu_seconds(*pid)).sum()
    }
}

impl Program<'_> {
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Node(_) => "node",
            Self::Released(_) => "released",
            Self::Derper(_) => "derper",
            Self::Pump => "pump",
        }
    }

    /// Leaves this process on the second core. The pump is always one process.
    pub(super) async fn start(&self, nodes: u32) -> anyhow::Result<Relay> {
        // Children inherit the core, and size their thread pools by it.
        pin(std::process::id(), Some(0))?;
        let (mut servers, mut pids) = (Vec::new(), Vec::new());
        let dir = tempfile::tempdir()?;
        let processes: Box<dyn Any> = match self {
            Self::Node(programs) | Self::Released(programs) => {
                let cluster = fleet_of(programs.clone(), nodes, 1, &["raft.profile=wan"]).await?;
                for node in cluster.nodes() {
                    let name = format!("{}.causeway.test", node.name);
                    servers.push(Server::new(node.listeners.derp.parse()?, &name, &cluster.ready().ca_file)?);
                    pids.push(node.pid);
                }
                Box::new(cluster)
            }
            Self::Derper(program) => {
                let key_file = dir.path().join("mesh.key");
                write_private(&key_file, &MeshKey::generate().expose_hex())?;
                let mut derpers: Vec<Derper> = Vec::new();
                for _ in 0..nodes {
                    // Each forwards to the one before it.
                    let mut derper = Derper::new(program.to_path_buf())?;
                    let ca_file = derpers.last().unwrap_or(&derper).ca_file();
                    let with = derpers.last().map(Derper::mesh_name).into_iter().collect();
                    derper.start(Some(&MeshWith { key_file: key_file.clone(), with, ca_file })).await?;
                    servers.insert(0, Server::new(derper.addr(), DERPER_NAME, &derper.ca_file())?);
                    pids.extend(derper.pid());
                    derpers.push(derper);
                }
                Box::new(derpers)
            }
            Self::Pump => {
                let (mut command, ca_file) = (Command::new(std::env::current_exe()?), dir.path().join("ca.pem"));
                command.arg("pump").arg(&ca_file);
                let process = Talking::start(command, "127.")?;
                servers.push(Server::new(process.said().parse()?, pump::NAME, &ca_file)?);
                servers[0].speaks_derp = false;
                pids.push(process.pid());
                Box::new(process)
            }
        };
        pin(std::process::id(), Some(1)).context("this benchmark needs two cores")?;
        Ok(Relay {
            servers: [servers[0].clone(), servers[servers.len() - 1].clone()],
            pids,
            _processes: Box::new((processes, dir)),
        })
    }
}
