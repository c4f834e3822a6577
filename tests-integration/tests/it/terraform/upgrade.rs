//! Fleets that the last release's modules and programs have installed are upgraded: `make upgrade-test`.

use anyhow::{Context as _, ensure};
use causeway_client::Trust;
use causeway_proto::id::RegionId;
use causeway_tests_integration::programs::{Programs, RELEASED_DIR_VARIABLE};
use causeway_tests_integration::ssh::Site;
use serde_json::json;

use super::LIMIT;
use super::converge::{expect_refusal, identities};
use super::day_two::Target as _;
use super::ssh::{Fleet, region};
use super::{Workspace, packet_across};

#[test]
#[ignore = "builds earlier releases: make upgrade-test"]
fn an_open_fleet_gets_the_release_and_its_choice_in_one_apply() -> anyhow::Result<()> {
    let old = Programs::released().context(RELEASED_DIR_VARIABLE)?;
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = Fleet::new(site, &["fra-1", "nyc-1"])? else { return Ok(()) };
        fleet.root.set("regions", &json!({ "fra": region(901, 1, 1), "nyc": region(902, 1, 0) }));
        let open = fleet.root.variables.clone();

        let from = old.dir().display();
        fleet.root.shell(&format!("for p in causeway causewayd; do strip -o $p '{from}'/$p; done; tar -cf old.tar causeway*"))?;
        let version = fleet.root.shell("./causewayd --version")?;
        fleet.root.set("release", &json!({ "source": "old.tar", "version": version.trim().trim_start_matches("causewayd ") }));
        fleet.root.set("cli", &json!({ "path": old.causeway() }));
        fleet.root.variables.remove("TF_VAR_config");
        fleet.root.use_modules_of(Some("51a1fa80"))?;
        fleet.root.apply(&[])?;
        let (before, map) = (identities(&fleet)?, fleet.root.derp_map()?);

        fleet.root.use_modules_of(None)?;
        fleet.root.variables.insert("TF_VAR_config".to_owned(), open["TF_VAR_config"].clone());
        expect_refusal(&fleet, "set CAUSEWAY_CLI to that path")?;
        fleet.root.variables.clone_from(&open);
        fleet.root.variables.remove("TF_VAR_config");
        expect_refusal(&fleet, "admission = { open = true }")?;
        ensure!(identities(&fleet)? == before, "a node has changed");

        fleet.root.variables = open;
        fleet.root.apply(&[])?;
        fleet.root.plan_is_empty(&[])?;
        for machine in fleet.machines.values() {
            machine.run("grep -x 'open = true' /etc/causeway/causewayd.toml")?;
        }
        packet_across(&map, &Trust::system()?, RegionId(901), RegionId(902)).await
    })
}

#[test]
#[ignore = "builds earlier releases: make upgrade-test"]
fn a_local_fleet_keeps_its_processes() -> anyhow::Result<()> {
    let old = Programs::released().context(RELEASED_DIR_VARIABLE)?;
    let Some(mut workspace) = Workspace::new()? else { return Ok(()) };
    workspace.root.set("regions", &json!({ "fra": region(901, 2, 1) }));
    workspace.root.set("cli", &json!({ "path": old.causeway() }));
    workspace.use_modules_of(Some("51a1fa80"))?;
    workspace.apply(&[])?;
    let before = workspace.running()?;

    workspace.use_modules_of(None)?;
    workspace.root.variables.remove("TF_VAR_cli");
    let refusal = workspace.destroy(&[]).err().context("the destroy has succeeded")?.to_string();
    ensure!(refusal.contains("No node was removed"), "{refusal}");
    let said = workspace.apply(&[])?;
    ensure!(before.len() == 2 && workspace.running()? == before, "a node has restarted: {said}");
    workspace.plan_is_empty(&[])?;
    workspace.destroy(&[])?;
    workspace.is_clean()
}
