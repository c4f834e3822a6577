//! The Terraform provider (`docs/decisions/004`). `plugin` speaks Terraform's protocol, and knows nothing of fleets.
//!
//! Terraform plans a resource again when it applies a saved plan, and gives a refresh no configuration. So the data source
//! `causeway_steps` reads the servers, since only its result is kept with a plan. The resource `causeway_fleet` shows that result,
//! and runs it.

mod fleet;
pub(crate) mod installation;
pub(crate) mod plugin;
mod state;

use std::cell::RefCell;
use std::io::Write;
use std::rc::Rc;

use anyhow::anyhow;
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::plugin::{Answer, Attribute, Provider, Role};
use self::state::State;
use crate::base::failure::Failure;
use crate::base::output::with_notes;
use crate::client::connection::Settings;
use crate::install::machine::ssh::sharing_logins;

/// How many of the last progress notes an error repeats.
const NOTES_SHOWN: usize = 12;

pub(crate) struct Causeway {
    pub(crate) settings: Settings,
    pub(crate) runtime: Handle,
}

impl Causeway {
    /// Runs `work`, and returns its result with its warnings. Terraform shows nothing of a provider until then, so progress goes
    /// straight to the terminal, if there is one.
    fn run<T>(
        &self,
        stop: &CancellationToken,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> (Result<T, String>, Vec<String>) {
        let notes = Rc::new(RefCell::new(Vec::<String>::new()));
        let listener = {
            let (notes, terminal) = (Rc::clone(&notes), std::fs::File::options().append(true).open("/dev/tty").ok());
            move |note: &str| {
                if let Some(mut terminal) = terminal.as_ref().filter(|_| !note.starts_with("warning: ")) {
                    drop(writeln!(terminal, "causeway: {note}"));
                }
                notes.borrow_mut().push(note.to_owned());
            }
        };
        let interrupted = || anyhow!("interrupted: the next plan has the remaining steps, and ends any drain").into();
        let work = async { stop.run_until_cancelled(Box::pin(work)).await.unwrap_or_else(|| Err(interrupted())) };
        let result = self.runtime.block_on(with_notes(listener, sharing_logins(work)));
        let (warnings, progress): (Vec<String>, Vec<String>) =
            notes.take().into_iter().partition(|note| note.starts_with("warning: "));
        let result = result.map_err(|failure| match &progress[progress.len().saturating_sub(NOTES_SHOWN)..] {
            [] => failure.to_string(),
            last => format!("{failure}\n\nIt had begun:\n  {}", last.join("\n  ")),
        });
        (result, warnings.iter().map(|note| note.trim_start_matches("warning: ").to_owned()).collect())
    }
}

impl Provider for Causeway {
    fn data_source(&self) -> (&'static str, Vec<Attribute>) {
        let text = |name, role| Attribute { name, kind: json!("string"), role, is_hidden: false };
        let fleet = Attribute { is_hidden: true, ..text("fleet", Role::Required) };
        ("causeway_steps", vec![fleet, text("name", Role::Required), text("json", Role::Computed)])
    }

    fn resource(&self) -> (&'static str, Vec<Attribute>) {
        ("causeway_fleet", State::attributes())
    }

    fn read_data(&self, config: &Value, stop: &CancellationToken) -> Answer {
        let (proposal, _) =
            self.run(stop, async { Ok(fleet::propose(config["fleet"].as_str().unwrap_or_default(), &self.settings).await) });
        // The declaration has paths of one checkout, so it is not stored.
        Answer::of(
            proposal.map(|proposal| json!({ "fleet": null, "name": config["name"], "json": json!(proposal).to_string() })),
            Vec::new(),
        )
    }

    fn load(&self, stored: Value) -> Answer {
        Answer::of(State::load(stored).map(|state| json!(state)), Vec::new())
    }

    fn convert(&self, kind: &str, stored: &Value) -> Answer {
        let converted = (kind == "terraform_data").then(|| json!(State::of_earlier_release(stored)));
        Answer::of(converted.ok_or_else(|| format!("a {kind} cannot become a fleet")), Vec::new())
    }

    fn plan(&self, prior: Value, config: Value) -> Answer {
        fleet::plan(prior, config)
    }

    fn apply(&self, prior: Value, planned: Value, config: &Value, stop: &CancellationToken) -> Answer {
        let (prior, is_new) = (State::of(&prior), prior.is_null());
        if planned.is_null() {
            let (result, warnings) = self.run(stop, fleet::destroy(&prior, &self.settings));
            let value = if result.is_ok() { Value::Null } else { json!(prior) };
            return Answer { value, error: result.err(), warnings };
        }
        let mut state = prior.clone();
        let (result, warnings) = self.run(stop, fleet::apply(&mut state, &planned, config, &self.settings));
        match result {
            Ok(()) => Answer { value: state.as_planned(planned), error: None, warnings },
            // Terraform would taint a resource whose creation fails, and delete it in the next apply. The module's postcondition
            // reports the failure instead.
            Err(failure) if is_new => Answer { value: State { failure, ..state }.as_planned(planned), error: None, warnings },
            Err(failure) => Answer { value: json!(state), error: Some(failure), warnings },
        }
    }
}
