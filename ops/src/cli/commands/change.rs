//! `causeway init` and `causeway join` on a server that has a node already.

use anyhow::{Context, anyhow};
use tokio_util::sync::CancellationToken;

use super::setup::print_proxy_block;
use crate::base::failure::Failure;
use crate::base::output::{Output, note};
use crate::base::prompt;
use crate::cli::args::NodeArgs;
use crate::install::config::key;
use crate::install::link::repair::LocalLinks;
use crate::install::setup::change::{Change, Changed, Request};
use crate::install::setup::init::Admission;
use crate::install::setup::installation::Installation;
use crate::install::setup::options::Options;

/// The index of the first admission option in a recorded command line, which starts with `causeway init HOST`.
const ADMISSION_AT: usize = 3;

pub(super) struct Rerun<'a> {
    pub(super) args: &'a NodeArgs,
    pub(super) node: &'a Options,
    pub(super) admission: Option<&'a Admission>,
    /// The command line that `init` records in the node's configuration file. `None` for `join`.
    pub(super) line: Option<&'a str>,
}

impl Rerun<'_> {
    /// Shows the difference, and applies it once it is confirmed. Returns false if the command should go on as a plain rerun.
    pub(super) async fn change(
        &self,
        installation: &mut Installation,
        stop: &CancellationToken,
        output: &mut Output<'_>,
    ) -> Result<bool, Failure> {
        let Self { args, node, .. } = self;
        // In a container, this code runs only after the operator has edited its command, which counts as confirmation.
        let is_confirmed = node.is_confirmed || args.container.is_some();
        let may_change = installation.is_changeable() && (is_confirmed || args.dry_run || prompt::is_interactive());
        // `init` recognises other arguments by its recorded command line.
        if !may_change && self.line.is_some() {
            return Ok(false);
        }
        let previous = installation.origin().unwrap_or_default();
        let request = self.request(&previous)?;
        let change = stop.run_until_cancelled(Change::plan(&request, installation)).await.context("interrupted")??;
        let is_same_command = self.line.is_none_or(|line| line == previous && self.admission.is_some());
        if change.diff.is_empty() && is_same_command && (args.dry_run || !is_confirmed || !may_change) {
            return Ok(false);
        }
        let preview = preview(&change);
        if !may_change {
            note(&preview);
            let remedy = if installation.is_changeable() { "add --yes" } else { "edit that file, and restart the node" };
            let file = installation.file.display();
            return Err(anyhow!("nothing was changed: the arguments differ from {file}. To change the node, {remedy}").into());
        }
        if change.may_restart() {
            print_proxy_block(args.proxy, &change.new.get(key::ADVERTISE_HOST_NAME).unwrap_or_default(), &change.new);
        }
        if args.dry_run {
            output.one(&serde_json::json!({ "dry_run": true, "config": change.new.to_string(), "diff": change.diff }), || {
                preview
            })?;
            note("this was a dry run, so nothing has changed");
            return Ok(true);
        }
        note(&preview);
        let question = if change.diff.is_empty() {
            "Check the relay, and restart it if its file was edited since it started?"
        } else {
            "Apply it?"
        };
        if !is_confirmed && !stop.run_until_cancelled(prompt::confirm(question)).await.context("interrupted")?? {
            // If the declined command is the one that installed the node, continue as a plain rerun, which starts and checks it.
            return if is_same_command { Ok(false) } else { Err(anyhow!("nothing was changed").into()) };
        }
        let changed = match change.apply(installation, stop).await {
            Err(failure) if stop.is_cancelled() => return Err(failure),
            outcome => installation.tolerate(Some(outcome))?,
        };
        if let Some(changed) = changed {
            output.event(&changed, || describe(&changed))?;
        }
        Ok(true)
    }

    fn request(&self, previous: &str) -> anyhow::Result<Request<'_>> {
        let origin = match self.line {
            // Replace only a line recorded by `init`. A line recorded by `join` names the node's fleet, and must be kept.
            Some(line) if previous.starts_with("causeway init") => {
                let mut words: Vec<&str> = line.split(' ').collect();
                if self.admission.is_none() {
                    words.splice(ADMISSION_AT..ADMISSION_AT, admission_in(previous));
                }
                words.join(" ")
            }
            _ => previous.to_owned(),
        };
        Ok(Request {
            node: self.node,
            admission: self.admission,
            repeats_admission: self.line.is_some_and(|line| admission_in(line) == admission_in(previous)),
            origin,
            links: LocalLinks::new(self.args.dir.as_deref())?,
            wait: self.args.wait,
        })
    }
}

/// The words of a recorded command line that configure admission.
fn admission_in(line: &str) -> Vec<&str> {
    let words: Vec<&str> = line.split(' ').skip(ADMISSION_AT).collect();
    match words[..] {
        [flag @ "--headscale", url, ..] => vec![flag, url],
        [flag @ ("--tailscale" | "--open"), ..] => vec![flag],
        _ => Vec::new(),
    }
}

fn preview(change: &Change<'_>) -> String {
    if change.diff.is_empty() {
        return "this node is in the fleet already, and its settings match these arguments".to_owned();
    }
    let mut text = format!("compared with the installed node:\n{}", change.diff.trim_end());
    if change.may_restart() {
        text += "\nThe node restarts if it cannot reload this, and its clients then reconnect.";
    }
    if let Some(ports) = change.ports_to_open() {
        text += &format!("\nAny firewall must allow {ports}.");
    }
    text
}

fn describe(changed: &Changed) -> String {
    let steps: String = changed.next_steps.iter().map(|step| format!("\n\n{step}")).collect();
    format!("{}{steps}", changed.relay)
}
