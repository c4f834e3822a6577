//! Helpers shared by `causeway local` and `causeway machine`.

use std::path::Path;

use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::text;
use crate::client::connection::{Asked, Settings};
use crate::install::policy::{self, InstallPolicyArgs};
use crate::operate::policy::readmission::Readmit;

/// The result of a command about one node.
#[derive(Serialize)]
pub(super) struct Named<'a> {
    pub(super) node: &'a str,
}

/// Reports that all nodes have the requested mesh key.
pub(super) fn tell_mesh_key(changed: bool, output: &mut Output<'_>) -> Result<(), Failure> {
    let said = if changed { "every node has the new mesh key" } else { "every node already has this mesh key" };
    Ok(output.one(&serde_json::json!({ "changed": changed }), || said.to_owned())?)
}

/// The value of a flag that takes a text or `@FILE`.
pub(super) fn text_or_file(flag: &str, value: &str) -> Result<String, Failure> {
    match value.strip_prefix('@') {
        None => Ok(value.to_owned()),
        Some(file) => text::read_at_most(Path::new(file), text::WITH_POLICY_LEN_MAX)
            .map_err(|error| Failure::NotFound(format!("{flag} @{file}: {error}"))),
    }
}

pub(super) async fn apply_policy(
    nodes: &[Asked],
    args: &InstallPolicyArgs,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let readmit = Readmit::named(&args.readmit)?;
    policy::apply(nodes, args, settings, async |voter| super::policy::submit(&args.file, &readmit, voter, output).await).await
}
