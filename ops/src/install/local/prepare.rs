//! Creates a local fleet's files: mesh key, CA, certificates, configurations and seeds. Safe to interrupt and rerun.

use std::net::Ipv4Addr;

use anyhow::Context;
use causeway_proto::key::MeshKey;
use causeway_secret_file::input;

use super::spec::{NodeSpec, RegionSpec};
use crate::base::ca::Authority;
use crate::base::files::{FileLock, make_private_dir, remove_dir, remove_file, write_atomically};
use crate::base::layout::{FleetDir, NodeDir};
use crate::install::config::Config;
use crate::install::plan::{Plan, Writing};
use crate::install::ready::NodeReady;
use crate::operate::roster::Store;

/// How long the CA of a fleet on one machine is valid.
const CA_DAYS: u32 = 3650;
/// How long the certificates of its nodes are valid.
const CERTIFICATE_DAYS: u32 = 825;

/// Creates the fleet's own files if they are missing: its directory, mesh key, CA and an empty seed list.
///
/// # Errors
/// If a file cannot be written. The error names it.
pub(crate) fn fleet(dir: &FleetDir) -> anyhow::Result<()> {
    fleet_with_key(dir, &MeshKey::generate())
}

/// As [`fleet`], but uses `key` if the fleet has no mesh key yet.
///
/// # Errors
/// If a file cannot be written. The error names it.
pub(crate) fn fleet_with_key(dir: &FleetDir, key: &MeshKey) -> anyhow::Result<()> {
    make_private_dir(dir.path())?;
    let _lock = FileLock::wait(&dir.lock())?;
    if !dir.mesh_key().exists() {
        write_atomically(&dir.mesh_key(), &format!("{}\n", key.expose_hex()), 0o600)?;
    }
    // The key is written first: a CA certificate without its key would be of no use to a second attempt.
    if !dir.ca().exists() {
        let (_, ca) = Authority::new("causeway local fleet", CA_DAYS)?;
        write_atomically(&dir.ca_key(), &ca.key_pem, 0o600)?;
        write_atomically(&dir.ca(), &ca.certificate_pem, 0o644)?;
    }
    if !dir.seeds().exists() {
        write_atomically(&dir.seeds(), "[]\n", 0o644)?;
    }
    Ok(())
}

/// Creates a node's directory, certificate and configuration. An existing certificate is kept.
///
/// # Errors
/// If a file cannot be read or written. The error names it.
pub(crate) fn node(fleet: &FleetDir, spec: &NodeSpec) -> anyhow::Result<NodeDir> {
    let node = fleet.node(&spec.name)?;
    plan_node(fleet, &node, spec)?.apply()?;
    Ok(node)
}

/// Creates a node's directory, and returns the files that belong in it.
pub(super) fn plan_node(fleet: &FleetDir, node: &NodeDir, spec: &NodeSpec) -> anyhow::Result<Plan> {
    node.check_socket_len()?;
    make_private_dir(node.path())?;
    let mut plan = Plan::default();
    if !node.cert().exists() {
        let authority = Authority::load(&fleet.ca(), &fleet.ca_key())?;
        let names = [spec.host_name.as_str(), "localhost"];
        // Include localhost, for users who forward a local port to the node.
        let addresses = [spec.bind, Ipv4Addr::LOCALHOST.into()];
        let certificate = authority
            .issue_server(&names, &addresses, CERTIFICATE_DAYS)
            .with_context(|| format!("host_name {:?}: failed to issue a certificate for this name", spec.host_name))?;
        plan.write(node.key(), certificate.key_pem, 0o600);
        plan.write(node.cert(), certificate.certificate_pem, 0o644);
    }
    plan.write(node.config(), spec.to_config(fleet, node)?, 0o600);
    plan.write(node.spec(), spec_json(spec)?, 0o600);
    Ok(plan)
}

fn spec_json(spec: &NodeSpec) -> anyhow::Result<String> {
    Ok(format!("{}\n", serde_json::to_string_pretty(spec)?))
}

/// Changes the name and coordinates of a node's region in its files. Everything else stays as the running process has
/// read it.
///
/// # Errors
/// If a file cannot be read or written. The error names it.
pub(crate) fn describe_region(node: &NodeDir, region: &RegionSpec) -> anyhow::Result<()> {
    let mut spec = read_spec(node)?;
    spec.region.describe_as(region);
    let path = node.config();
    let text = input::read_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let mut config: Config = text.parse().with_context(|| path.display().to_string())?;
    config.set_region(&spec.region.to_region());
    write_atomically(&path, &config.to_string(), 0o600)?;
    write_atomically(&node.spec(), &spec_json(&spec)?, 0o600)
}

/// Reads a node's specification back.
///
/// # Errors
/// If the file is unreadable or invalid. The error names it.
pub(crate) fn read_spec(node: &NodeDir) -> anyhow::Result<NodeSpec> {
    let path = node.spec();
    let text = input::read_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    NodeSpec::parse_kept(&text).with_context(|| path.display().to_string())
}

/// After a node's first start, records the ports that it was given, and adds it to the seed list.
///
/// # Errors
/// If a file cannot be read or written. The error names it.
pub(crate) fn pin(fleet: &FleetDir, node: &NodeDir, ready: &NodeReady) -> anyhow::Result<()> {
    let mut spec = read_spec(node)?;
    let before = spec.clone();
    spec.pin_ports(ready)?;
    if spec != before {
        // Update only the specification. If the configuration file had other ports than the running node has read, the node would
        // refuse every later reload.
        write_atomically(&node.spec(), &spec_json(&spec)?, 0o600)?;
    }
    publish_seeds(fleet, &FileLock::wait(&fleet.lock())?)
}

/// Whether [`pin`] has followed the node's first start. Until then, its peers cannot find it.
pub(crate) fn is_pinned(fleet: &FleetDir, node: &NodeDir) -> anyhow::Result<bool> {
    let spec = read_spec(node)?;
    let seeds: Vec<std::net::SocketAddr> = serde_json::from_str(&input::read_string(fleet.seeds())?)?;
    Ok(seeds.contains(&(spec.bind, spec.ports.mesh).into()))
}

/// Removes a stopped node's directory, and the fleet's own files with the last node.
///
/// # Errors
/// If a file cannot be removed. The error names it.
pub(crate) fn remove_node(fleet: &FleetDir, node: &NodeDir) -> anyhow::Result<()> {
    // Hold the lock, so that no other command sees a half-deleted node directory.
    let lock = match FileLock::wait(&fleet.lock()) {
        Err(_) if !fleet.path().exists() => return Ok(()),
        other => other?,
    };
    fleet.removals().add(node.name());
    remove_dir(node.path())?;
    if fleet.nodes()?.is_empty() { remove_fleet(fleet) } else { publish_seeds(fleet, &lock) }
}

/// Rewrites the seed list with the known mesh address of every node.
fn publish_seeds(fleet: &FleetDir, _lock: &FileLock) -> anyhow::Result<()> {
    let mut seeds = Vec::new();
    for node in fleet.nodes()? {
        let spec = read_spec(&node)?;
        if spec.ports.mesh != 0 {
            seeds.push(std::net::SocketAddr::new(spec.bind, spec.ports.mesh).to_string());
        }
    }
    let mut plan = Plan::new(Writing::Update);
    plan.write(fleet.seeds(), format!("{}\n", serde_json::to_string(&seeds)?), 0o644);
    plan.apply()
}

/// Removes the files that [`fleet`] created. The directory stays if it contains any other files.
///
/// # Errors
/// If a file cannot be removed. The error names it.
pub(crate) fn remove_fleet(dir: &FleetDir) -> anyhow::Result<()> {
    for file in dir.own_files() {
        remove_file(&file)?;
    }
    // This fails, as intended, if the directory is not empty.
    drop(std::fs::remove_dir(dir.path()));
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn spec(name: &str, mesh: u16) -> NodeSpec {
        let text =
            format!(r#"{{"name":"{name}","region":{{"id":901,"code":"a"}},"bind":"127.0.0.1","ports":{{"mesh":{mesh}}}}}"#);
        NodeSpec::parse(&text).expect("valid")
    }

    #[test]
    fn preparing_twice_keeps_keys_and_secrets_are_private() {
        let base = tempfile::tempdir().expect("dir");
        let dir = FleetDir::new(&base.path().join("fleet")).expect("fleet");
        fleet(&dir).expect("made");
        let made = node(&dir, &spec("a-1", 0)).expect("made");
        let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("there");
        let before = (read(&dir.mesh_key()), read(&dir.ca()), read(&made.cert()));
        fleet(&dir).expect("again");
        node(&dir, &spec("a-1", 0)).expect("again");
        assert_eq!((read(&dir.mesh_key()), read(&dir.ca()), read(&made.cert())), before);
        read(&dir.mesh_key()).parse::<MeshKey>().expect("a mesh key");
        for secret in [dir.mesh_key(), dir.ca_key(), made.key(), made.config()] {
            assert_eq!(std::fs::metadata(&secret).expect("there").permissions().mode() & 0o077, 0, "{}", secret.display());
        }
        assert_eq!(std::fs::metadata(made.path()).expect("there").permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn seeds_name_every_known_mesh_port_and_removal_leaves_nothing() {
        let base = tempfile::tempdir().expect("dir");
        let dir = FleetDir::new(&base.path().join("fleet")).expect("fleet");
        fleet(&dir).expect("made");
        for (name, port) in [("a-1", 7001), ("a-2", 0), ("b-1", 7003)] {
            node(&dir, &spec(name, port)).expect("made");
        }
        publish_seeds(&dir, &FileLock::wait(&dir.lock()).expect("lock")).expect("published");
        assert_eq!(std::fs::read_to_string(dir.seeds()).expect("seeds"), "[\"127.0.0.1:7001\",\"127.0.0.1:7003\"]\n");
        for name in ["a-1", "a-2"] {
            remove_node(&dir, &dir.node(name).expect("name")).expect("removed");
        }
        assert_eq!(std::fs::read_to_string(dir.seeds()).expect("seeds"), "[\"127.0.0.1:7003\"]\n");
        for _ in 0..2 {
            remove_node(&dir, &dir.node("b-1").expect("name")).expect("removed, also when it is gone");
        }
        assert!(!dir.path().exists());
    }
}
