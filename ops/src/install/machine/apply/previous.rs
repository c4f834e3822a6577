//! The routes of the last apply, with which a node is found on its old server after its `host` has changed.
//!
//! Terraform shows a resource's earlier values only to its destroy provisioner, which hands them on in these files.

use std::path::PathBuf;

use crate::base::files::{make_private_dir, remove_dir, remove_file, write_atomically};
use crate::base::text;
use crate::install::machine::spec::Machine;
use crate::operate::roster::terraform_data_dir;

fn dir() -> PathBuf {
    terraform_data_dir().join("causeway-previous")
}

fn file(name: &str) -> PathBuf {
    dir().join(format!("{name}.json"))
}

pub(crate) fn save(machines: &[Machine]) -> anyhow::Result<()> {
    make_private_dir(&dir())?;
    for machine in machines {
        machine.check()?;
        write_atomically(&file(&machine.name), &serde_json::to_string(machine)?, 0o600)?;
    }
    Ok(())
}

pub(super) fn load(name: &str) -> Option<Machine> {
    serde_json::from_str(&text::read(&file(name)).ok()?).ok()
}

/// For a node that was removed: its server may later run another fleet's node of that name.
pub(crate) fn forget(name: &str) -> anyhow::Result<()> {
    remove_file(&file(name))
}

pub(super) fn clear() -> anyhow::Result<()> {
    remove_dir(&dir())
}
