//! Notices when an apply would undo a hand edit that has restricted admission in a node's own configuration. No I/O.

use super::desired::{Desired, admission_sources};
use super::plan::Task;
use super::policy::OVERRIDE;
use super::survey::Survey;
use crate::install::paths::CONFIG;

/// The only admission source of a node that still applies when the fleet has a policy.
const DENY_FILE: &str = "deny_file";

/// Returns an error message if the apply would remove an admission source that was added by hand. Every source must admit a
/// client, so removing one would restore access.
pub(super) fn undone_edit(desired: &Desired, task: &Task<'_>, survey: &Survey) -> Option<String> {
    let wanted = admission_sources(&task.config(true).ok()?);
    let was_declared = |source: &String| survey.inventory.as_ref().is_some_and(|inventory| inventory.sources.contains(source));
    let has_effect = |source: &String| source == DENY_FILE || !desired.has_policy();
    let found = admission_sources(&task.previous.unwrap_or(task.server).found.config);
    let source = found.difference(&wanted).find(|source| !was_declared(source) && has_effect(source))?;
    (!desired.overwrite_revocations).then(|| {
        format!(
            "{}: `admission.sources` in {CONFIG} has `{source}`, which no apply is known to have declared. Without it, the node would \
             admit clients that it now refuses. Add it to `config`, or {OVERRIDE}",
            task.name()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::super::desired::tests::desired;
    use super::super::plan::Plan;
    use super::super::server::tests::running;
    use super::*;

    #[test]
    fn only_a_source_that_was_never_declared_stops_an_apply() {
        for (source, was_declared, has_policy, overrides, stops) in [
            ("deny_file", false, true, false, true),
            ("allow_file", false, false, false, true),
            ("allow_file", false, true, false, false),
            ("deny_file", true, false, false, false),
            ("deny_file", false, false, true, false),
        ] {
            let mut desired = desired(&["a-1"]);
            (desired.policy, desired.overwrite_revocations) = (has_policy.then(|| "policy.toml".into()), overrides);
            let mut server = running("a-1", "one", &["a-1"]);
            server.found.config = format!("admission.sources = ['{source}']");
            let mut inventory = server.found.inventory.clone().expect("marked");
            inventory.sources.extend(was_declared.then(|| source.to_owned()));
            let survey = Survey { servers: vec![server], inventory: Some(inventory), ..Survey::default() };
            let undone = undone_edit(&desired, &Plan::new(&desired, &survey, None).tasks[0], &survey);
            assert_eq!(undone.is_some_and(|problem| problem.contains(source)), stops, "{source}");
        }
    }
}
