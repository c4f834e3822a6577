//! A working copy of one of the roots in `terraform/fleets`, with everything Terraform writes inside a directory of its own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use causeway_proto::derpmap::DerpMap;
use causeway_test_support::skip;
use causeway_tests_integration::cluster::PROBES;
use causeway_tests_integration::files::files_below;
use causeway_tests_integration::programs::{Programs, output_of, repository};
use serde_json::Value;
use tempfile::TempDir;

/// Each command asks nothing and prints no colours.
const PLAIN: [&str; 2] = ["-input=false", "-no-color"];

pub(crate) struct Root {
    terraform: &'static str,
    fleet: &'static str,
    dir: TempDir,
    /// What `terraform` finds in its environment.
    pub(crate) variables: BTreeMap<String, String>,
}

/// Copies `terraform/` with its links, but without what a developer's own runs have left there.
fn copy_modules(dir: &Path) -> anyhow::Result<()> {
    let excluded = [".terraform*", ".fleet", "*.tfstate*", "*.tfvars*", "mesh.key*", "*.md", "tests"];
    let mut copy = Command::new("sh");
    copy.args(["-c", r#"to=$1; shift; tar -c "$@" terraform | tar -x -C "$to""#, "sh"]).arg(dir);
    output_of(copy.args(excluded.map(|pattern| format!("--exclude={pattern}"))).current_dir(repository())).map(drop)
}

impl Root {
    /// `None` where neither Terraform nor OpenTofu is installed.
    pub(crate) fn new(fleet: &'static str) -> anyhow::Result<Option<Self>> {
        let preferred = if std::env::var("TERRAFORM").is_ok_and(|name| name == "tofu") { "tofu" } else { "terraform" };
        let installed = [preferred, "tofu"].into_iter().find(|program| Command::new(program).arg("version").output().is_ok());
        let Some(terraform) = installed else {
            skip("neither terraform nor tofu is installed");
            return Ok(None);
        };
        let dir = tempfile::Builder::new().prefix("cwtf").tempdir()?;
        copy_modules(dir.path())?;
        let variables = BTreeMap::from([("CAUSEWAY_CLI".to_owned(), Programs::get()?.causeway().display().to_string())]);
        let root = Self { terraform, fleet, dir, variables };
        ensure!(!root.succeed(&["init"])?.contains("registry."), "nothing was to be downloaded");
        Ok(Some(root))
    }

    /// Moves to another directory, with only the state and these files of the root.
    pub(crate) fn check_out_again(&mut self, files: &[&str]) -> anyhow::Result<()> {
        let (old, dir) = (self.path(), tempfile::Builder::new().prefix("cwtf").tempdir()?);
        copy_modules(dir.path())?;
        let _old_dir = std::mem::replace(&mut self.dir, dir);
        for file in files.iter().chain(&["terraform.tfstate"]) {
            std::fs::copy(old.join(file), self.path().join(file))?;
        }
        self.succeed(&["init"]).map(drop)
    }

    /// Replaces the modules with those of a commit, or else with today's. The state stays.
    pub(crate) fn use_modules_of(&self, commit: Option<&str>) -> anyhow::Result<()> {
        self.shell("find ../.. -name '*.tf' -delete")?;
        match commit {
            Some(commit) => {
                let mut unpack = Command::new("sh");
                unpack.args(["-c", r#"git archive "$1" terraform | tar -x -C "$2""#, "sh", commit]).arg(self.dir());
                output_of(unpack.current_dir(repository()))?;
            }
            None => copy_modules(self.dir())?,
        }
        self.succeed(&["init"]).map(drop)
    }

    /// The directory that holds the working copy, and all that tests put beside it.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.dir.path().join("terraform/fleets").join(self.fleet)
    }

    /// Gives a variable another value.
    pub(crate) fn set(&mut self, variable: &str, value: &Value) {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        self.variables.insert(format!("TF_VAR_{variable}"), text);
    }

    /// The map that is given to clients.
    pub(crate) fn derp_map(&self) -> anyhow::Result<DerpMap> {
        let outputs = self.outputs()?;
        Ok(DerpMap::from_json(outputs["derp_map_json"].as_str().context("a map")?.as_bytes())?)
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.terraform);
        command
            .current_dir(self.path())
            .args(arguments)
            .env("CHECKPOINT_DISABLE", "1")
            .env("TF_IN_AUTOMATION", "1")
            .env("TF_CLI_CONFIG_FILE", "/dev/null")
            .envs(PROBES)
            .envs(&self.variables)
            .stdin(Stdio::null());
        command
    }

    /// A shell command in the root's directory, in which Terraform asks for no approval.
    pub(crate) fn shell_command(&self, typed: &str) -> anyhow::Result<Command> {
        let programs = Programs::get()?.causeway();
        let mut path = programs.parent().map(|dir| dir.display().to_string()).unwrap_or_default();
        path += &format!(":{}", std::env::var("PATH")?);
        let typed = typed.replace("terraform", self.terraform);
        let mut command = Command::new("sh");
        for action in ["apply", "destroy"] {
            command.env(format!("TF_CLI_ARGS_{action}"), "-auto-approve");
        }
        command
            .args(["-c", &typed])
            .current_dir(self.path())
            .envs(PROBES)
            .envs(&self.variables)
            .env("PATH", path)
            .env("TF_CLI_ARGS", "-no-color")
            .env("CHECKPOINT_DISABLE", "1")
            .env("TF_CLI_CONFIG_FILE", "/dev/null")
            .stdin(Stdio::null());
        Ok(command)
    }

    /// Runs [`Self::shell_command`], which must succeed, and returns its output.
    pub(crate) fn shell(&self, typed: &str) -> anyhow::Result<String> {
        let output = self.shell_command(typed)?.output()?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace("OpenTofu", "Terraform");
        ensure!(output.status.success(), "{typed}: {said}");
        Ok(said)
    }

    /// Runs it, and returns all that it says.
    pub(crate) fn succeed(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.command(&[&arguments[..1], &PLAIN, &arguments[1..]].concat()).output()?;
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said).into_owned();
        ensure!(output.status.success(), "terraform {arguments:?}: {said}");
        Ok(said)
    }

    pub(crate) fn apply(&self, variables: &[&str]) -> anyhow::Result<String> {
        self.succeed(&[&["apply", "-auto-approve", "-parallelism=20"], variables].concat())
    }

    pub(crate) fn plan_is_empty(&self, variables: &[&str]) -> anyhow::Result<()> {
        let output = self.command(&[&["plan", "-detailed-exitcode"], &PLAIN[..], variables].concat()).output()?;
        ensure!(output.status.code() == Some(0), "the plan is not empty: {}", String::from_utf8_lossy(&output.stdout));
        Ok(())
    }

    /// Takes all down at once: nobody leaves in good order.
    pub(crate) fn destroy(&self, variables: &[&str]) -> anyhow::Result<String> {
        let arguments = [&["destroy"], &PLAIN[..], &["-auto-approve", "-parallelism=20"], variables].concat();
        let output = self.command(&arguments).env("CAUSEWAY_TEARDOWN", "1").output()?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ensure!(output.status.success(), "terraform destroy: {said}");
        Ok(said)
    }

    pub(crate) fn outputs(&self) -> anyhow::Result<BTreeMap<String, Value>> {
        let output = self.command(&["output", "-json"]).output()?;
        let all: BTreeMap<String, Value> = serde_json::from_slice(&output.stdout)?;
        Ok(all.into_iter().map(|(name, output)| (name, output["value"].clone())).collect())
    }

    /// Every file here that holds `needle`.
    pub(crate) fn files_holding(&self, needle: &str) -> anyhow::Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for file in files_below(self.dir())? {
            if String::from_utf8_lossy(&std::fs::read(&file)?).contains(needle) {
                found.push(file);
            }
        }
        Ok(found)
    }
}
