//! A fleet is deleted, and a server is forgotten, only if the operator says so.

use anyhow::{Context as _, ensure};
use causeway_proto::id::RegionId;
use causeway_tests_integration::programs::output_of;
use causeway_tests_integration::ssh::Site;
use serde_json::{Value, json};

use super::LIMIT;
use super::converge::{describe, expect_refusal, identities};
use super::day_two::Target as _;
use super::ssh::region;

const INVENTORY: &str = "/etc/causeway/inventory.json";
const RESOURCE: &str = "module.operate.causeway_fleet.this";

#[tokio::test(flavor = "multi_thread")]
async fn only_a_teardown_deletes_a_fleet() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1"])? else { return Ok(()) };
        // Only the release on the server knows the keys, so the plan succeeds, and the creation fails.
        fleet.root.set("config", &json!({ "limits": { "no_such_limit": 1 } }));
        expect_refusal(&fleet, "no_such_limit")?;
        fleet.root.set("config", &json!({}));
        ensure!(fleet.root.apply(&[])?.contains("0 added, 1 changed, 0 destroyed"));
        let before = identities(&fleet)?;

        for command in [
            "terraform destroy".to_owned(),
            format!("terraform apply -replace={RESOURCE}"),
            format!("terraform apply -replace={RESOURCE} -var take_over=true"),
            format!("terraform taint {RESOURCE} && terraform apply"),
        ] {
            let refusal = fleet.root.shell(&command).err().with_context(|| format!("{command} has succeeded"))?.to_string();
            ensure!(refusal.contains("moved {") && identities(&fleet)? == before, "{refusal}");
        }
        fleet.root.shell(&format!("terraform untaint {RESOURCE} && terraform apply"))?;
        ensure!(identities(&fleet)? == before);
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make fleet-test"]
async fn fleet_test_of_a_lost_only_server() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1"])? else { return Ok(()) };
        fleet.root.apply(&[])?;
        let refusal = fleet.root.apply(&["-var=ssh_key_file=/moved/key"]).err().context("it has logged in")?.to_string();
        ensure!(refusal.contains("/moved/key") && !refusal.contains("give_up"), "{refusal}");

        let wipe = "pkill -f 'here [s]upervise'; while pgrep -x causewayd; do sleep 0.1; done; rm -r /var/lib/causeway/*";
        fleet.machines["fra-1"].run(wipe)?;
        expect_refusal(&fleet, "fra-1 has lost its data")?;

        let old = fleet.machines.remove("fra-1").context("fra-1")?;
        fleet.provide("fra-1")?;
        expect_refusal(&fleet, "`give_up`")?;
        fleet.root.set("give_up", &json!(["fra-1"]));
        expect_refusal(&fleet, "fra-1 is still installed")?;
        let firewall = |rules: &str| output_of(old.host.command("nft").arg(rules));
        firewall("table inet t { chain c { type filter hook input priority 0; reject; }; }")?;
        let refusal = fleet.root.destroy(&[]).err().context("the destroy has succeeded")?.to_string();
        ensure!(refusal.contains("CAUSEWAY_GONE=fra-1"), "{refusal}");
        ensure!(fleet.root.apply(&[])?.contains("give up fra-1"));
        fleet.root.plan_is_empty(&[])?;

        // The old server returns, and so does its entry in `hosts`.
        firewall("delete table inet t")?;
        let reverted = format!("-var=hosts={}", json!({ "fra-1": old.for_terraform() }));
        let refusal = fleet.root.apply(&[&reverted]).err().context("the new server was forgotten")?.to_string();
        ensure!(refusal.contains("fra-1 is still installed"), "{refusal}");
        fleet.root.set("release", &json!({ "source": "deleted/causeway_*_amd64.deb" }));
        fleet.root.destroy(&[])?;
        fleet.is_clean()
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make fleet-test"]
async fn fleet_test_of_a_move_under_a_policy_and_of_what_a_dead_server_blocks() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1", "nyc-1"])? else { return Ok(()) };
        fleet.root.apply(&[])?;
        let old = fleet.machines.remove("nyc-1").context("nyc-1")?;
        fleet.provide("nyc-1")?;
        // As if Terraform had been killed after its last step.
        fleet.root.shell("cp terraform.tfstate earlier && terraform apply && mv earlier terraform.tfstate && terraform apply")?;
        ensure!(old.run("test -e /etc/causeway").is_err());
        ensure!(fleet.root.derp_map()?.regions[&RegionId(902)].nodes[0].ipv4 == fleet.machines["nyc-1"].address.to_string());

        // An unfinished move has prepared a server, and is reverted.
        let spare = fleet.site.boot()?;
        let mut inventory: Value = serde_json::from_str(&fleet.machines["fra-1"].run(&format!("cat {INVENTORY}"))?)?;
        let route = json!({ "name": "nyc-1", "ssh": { "host": spare.address, "host_key": spare.for_terraform()["host_key"] } });
        inventory["servers"].as_array_mut().context("servers")?.push(route);
        for machine in fleet.machines.values().chain([&spare]) {
            machine.run(&format!("mkdir -p /etc/causeway && echo '{inventory}' >{INVENTORY}"))?;
        }
        fleet.root.apply(&[])?;
        ensure!(spare.run("test -e /etc/causeway").is_err());

        let mut dead = fleet.machines.remove("nyc-1").context("nyc-1")?;
        dead.kill()?;
        let before = identities(&fleet)?;

        fleet.root.set("config", &json!({ "log": { "filter": "debug" } }));
        expect_refusal(&fleet, "The other steps of the plan are done")?;
        fleet.machines["fra-1"].run("grep debug /etc/causeway/causewayd.toml")?;
        fleet.root.set("config", &json!({ "raft": { "settle_seconds": 3600 } }));
        expect_refusal(&fleet, "no apply will restart fra-1")?;
        ensure!(identities(&fleet)? == before);

        fleet.root.set("regions", &json!({ "fra": region(901, 1, 1) }));
        expect_refusal(&fleet, "add \"nyc-1\" to the variable `give_up`")?;
        fleet.root.apply(&["-var", r#"give_up=["nyc-1"]"#])?;
        fleet.root.plan_is_empty(&[])
    })
}
