//! `docs/operations/terraform-module.md`: a root of the user's own calls `fleets/ssh` from Git, and applies it to SSH machines.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use causeway_client::Trust;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_test_support::document;
use causeway_tests_integration::programs::{is_installed, output_of};
use causeway_tests_integration::ssh::Site;
use serde_json::{Value, json};

use super::LIMIT;
use super::day_two::Target as _;
use super::packet_across;
use super::ssh::{Fleet, region};
use crate::three_servers::{Block, blocks};

const PAGE: &str = "docs/operations/terraform-module.md";

/// The user's own root, beside the fleet's working copy.
struct Caller<'a> {
    fleet: &'a Fleet,
    dir: PathBuf,
}

impl<'a> Caller<'a> {
    /// Commits the working copy's modules to a repository, and writes these files of the page with its URL.
    fn new(fleet: &'a Fleet, files: &[&str]) -> anyhow::Result<Self> {
        // A Git hook that runs the tests sets these variables for the project's repository.
        let commit = "unset GIT_DIR GIT_WORK_TREE GIT_INDEX_FILE; git init -q && git add '*.tf' '*.tftpl' && \
            git -c user.name=test -c user.email=test@example.com commit -qm modules && git tag REF";
        let mut git = Command::new("sh");
        output_of(git.args(["-c", commit]).env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(fleet.root.dir()))?;

        let (dir, url) = (fleet.root.dir().join("own"), format!("file://{}", fleet.root.dir().display()));
        std::fs::create_dir(&dir)?;
        for block in blocks(&document(PAGE), &["laptop"])? {
            let Block::File(path, text) = block else { continue };
            if files.iter().any(|file| path.as_os_str() == *file) {
                std::fs::write(dir.join(path), text.replace("https://git.example.com/causeway.git", &url))?;
            }
        }

        // The test's variables replace the examples. Headscale needs machines that boot, so `journey-terraform` covers it.
        let mut arguments = json!({ "headscale": null });
        for (name, text) in &fleet.root.variables {
            let Some(name) = name.strip_prefix("TF_VAR_") else { continue };
            arguments[name] = serde_json::from_str::<Value>(text).unwrap_or_else(|_| json!(text));
        }
        std::fs::write(dir.join("test_override.tf.json"), json!({ "module": { "relays": arguments } }).to_string())?;
        fleet.root.shell(&format!("causeway terraform install-provider --dir '{}/terraform.d/plugins'", dir.display()))?;
        Ok(Self { fleet, dir })
    }

    fn shell(&self, typed: &str) -> anyhow::Result<String> {
        self.fleet.root.shell(&format!("cd '{}' && {typed}", self.dir.display()))
    }

    /// Runs the page's only command with a prompt, which must leave the machines clean.
    fn remove_the_fleet(&self) -> anyhow::Result<()> {
        let command = blocks(&document(PAGE), &["laptop"])?.into_iter().find_map(|block| match block {
            Block::Command { command, .. } => Some(command),
            Block::File(..) => None,
        });
        self.shell(&command.context("the page does not remove the fleet")?)?;
        let left = self.shell("terraform state list")?;
        ensure!(!left.contains("module.relays"), "the state still has:\n{left}");
        self.fleet.is_clean()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_deploys_a_fleet_from_git_and_removes_it() -> anyhow::Result<()> {
    if !is_installed("git") {
        return Ok(());
    }
    Site::run(LIMIT, async |site| {
        let Some(fleet) = Fleet::new(site, &["fra-1", "nyc-1", "sin-1"])? else { return Ok(()) };
        let caller = Caller::new(&fleet, &["main.tf"])?;
        caller.shell("terraform init && terraform apply")?;
        caller.shell("terraform plan -detailed-exitcode")?;

        caller.shell("terraform output -raw derp_map_json >map.json")?;
        let map = DerpMap::from_json(&std::fs::read(caller.dir.join("map.json"))?)?;
        packet_across(&map, &Trust::system()?, RegionId(901), RegionId(903)).await?;
        caller.remove_the_fleet()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fleet_moves_out_of_the_checkout_unchanged() -> anyhow::Result<()> {
    if !is_installed("git") {
        return Ok(());
    }
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = Fleet::new(site, &["fra-1"])? else { return Ok(()) };
        fleet.root.set("regions", &json!({ "fra": region(901, 1, 1) }));
        fleet.root.apply(&[])?;

        let caller = Caller::new(&fleet, &["main.tf", "moved.tf"])?;
        std::fs::rename(fleet.root.path().join("terraform.tfstate"), caller.dir.join("terraform.tfstate"))?;
        std::fs::write(caller.dir.join("other.tf"), "terraform {}")?;
        for files in ["moved.tf", "moved.tf main.tf test_override.tf.json"] {
            let typed =
                format!("mkdir aside && mv {files} aside && terraform init && ! terraform apply && mv aside/* . && rmdir aside");
            let said = caller.shell(&typed)?;
            ensure!(said.contains("moved {"), "without {files}: {said}");
        }
        let said = caller.shell("terraform init && terraform apply")?;
        ensure!(said.contains("0 added, 0 changed, 0 destroyed"), "the move changed the fleet:\n{said}");
        caller.shell("terraform plan -detailed-exitcode")?;
        caller.remove_the_fleet()
    })
}
