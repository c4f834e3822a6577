//! What `terraform apply` of `fleets/ssh` does in a team, and to servers that are not as it left them.

use anyhow::{Context as _, ensure};
use causeway_client::Trust;
use causeway_proto::id::RegionId;
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::files::write_program;
use causeway_tests_integration::ssh::Site;
use serde_json::{Value, json};

use super::LIMIT;
use super::day_two::Target as _;
use super::ssh::{Fleet, region};
use crate::example_policy::{is_connected, log_in};

const POLICY: &str = "[admission]\nsources = ['deny_file']\ndeny_file = 'deny'\n";

/// The variables of a fleet with one node in each region, of which the first votes. All its paths are relative.
pub(super) fn describe(site: Site, nodes: &[&'static str]) -> anyhow::Result<Option<Fleet>> {
    let Some(mut fleet) = Fleet::new(site, nodes)? else { return Ok(None) };
    let regions = nodes.iter().zip(901..).map(|(node, id)| (node[..3].to_owned(), region(id, 1, u32::from(id == 901))));
    fleet.root.set("regions", &regions.collect());
    fleet.root.variables.retain(|name, _| !["TF_VAR_mesh_key_file", "TF_VAR_config"].contains(&name.as_str()));
    fleet.root.set("policy", &json!("policy.toml"));
    std::fs::write(fleet.root.path().join("policy.toml"), POLICY)?;
    fleet.root.shell("echo '# nobody' >deny")?;
    Ok(Some(fleet))
}

/// The ID and the process of each node.
pub(super) fn identities(fleet: &Fleet) -> anyhow::Result<Vec<[Value; 2]>> {
    let identity = |node: &&str| fleet.ask(node, "node get").map(|own| [own["node_id"].clone(), own["pid"].clone()]);
    fleet.machines.keys().map(identity).collect()
}

pub(super) fn expect_refusal(fleet: &Fleet, text: &str) -> anyhow::Result<()> {
    let refusal = fleet.root.apply(&[]).err().context("the apply has succeeded")?.to_string();
    ensure!(refusal.split_whitespace().collect::<Vec<_>>().join(" ").contains(text), "expected {text:?}: {refusal}");
    Ok(())
}

/// The steps and the problems of a plan, one per line.
pub(super) fn drift(fleet: &Fleet) -> anyhow::Result<String> {
    fleet.root.succeed(&["plan", "-out=plan"])?;
    let plan: Value = serde_json::from_str(&fleet.root.shell("terraform show -json plan")?)?;
    let changes = plan["resource_changes"].as_array().into_iter().flatten();
    let after = changes.filter(|change| change["type"] == "causeway_fleet").map(|change| &change["change"]["after"]);
    let lines = after.flat_map(|after| ["steps", "problems"].map(|name| after[name].as_array())).flatten().flatten();
    Ok(lines.filter_map(Value::as_str).collect::<Vec<_>>().join("\n"))
}

#[tokio::test(flavor = "multi_thread")]
async fn any_checkout_changes_routes_and_revokes_but_restores_no_retired_key() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1", "nyc-1"])? else { return Ok(()) };
        fleet.root.shell("causeway mesh-key new mesh.key && cp mesh.key old.key && terraform apply")?;
        let (before, outputs, map) = (identities(&fleet)?, fleet.root.outputs()?, fleet.root.derp_map()?);
        let files = ["mesh.key", "old.key", "policy.toml", "deny"];
        fleet.root.check_out_again(&files)?;
        fleet.root.plan_is_empty(&[])?;
        ensure!(fleet.root.outputs()? == outputs, "the outputs differ");

        // A new route and a new key, planned in one directory and applied in another.
        let mut hosts: Value = serde_json::from_str(&fleet.root.variables["TF_VAR_hosts"])?;
        fleet.machines["nyc-1"]
            .run("useradd --password '*' admin && echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin")?;
        hosts["nyc-1"]["user"] = json!("admin");
        fleet.root.set("hosts", &hosts);
        fleet.root.shell("rm mesh.key && causeway mesh-key new mesh.key && terraform plan -out=plan")?;
        fleet.root.check_out_again(&[&files[..], &["plan"]].concat())?;
        fleet.root.succeed(&["apply", "plan"])?;
        let key = std::fs::read_to_string(fleet.root.path().join("mesh.key"))?;
        ensure!(identities(&fleet)? == before && fleet.mesh_keys("nyc-1")? == key);

        fleet.root.shell("mv mesh.key new.key && cp old.key mesh.key")?;
        expect_refusal(&fleet, "mesh.key is a mesh key that this fleet has retired")?;
        fleet.root.shell("mv new.key mesh.key")?;
        fleet.root.set("config", &json!({ "limits": { "no_such_limit": 1 } }));
        expect_refusal(&fleet, "no_such_limit")?;
        fleet.root.set("config", &json!({}));
        let mut wrong = hosts.clone();
        wrong["fra-1"]["ipv4"] = json!("10.90.199.2");
        fleet.root.set("hosts", &wrong);
        expect_refusal(&fleet, "but not at the new address 10.90.199.2")?;
        fleet.root.set("hosts", &hosts);
        ensure!(fleet.root.shell("terraform destroy").is_err_and(|error| error.to_string().contains("CAUSEWAY_TEARDOWN=1")));
        fleet.root.shell("terraform taint module.operate.causeway_fleet.this")?;
        expect_refusal(&fleet, "terraform untaint")?;
        fleet.root.shell("terraform untaint module.operate.causeway_fleet.this")?;
        // Another operator's key file is no change.
        std::fs::copy(fleet.site.key_file(), fleet.root.path().join("own_key"))?;
        fleet.root.plan_is_empty(&["-var=ssh_key_file=own_key"])?;
        ensure!(identities(&fleet)? == before && fleet.mesh_keys("fra-1")? == key);

        let (entry, trust, thief) = (&map.regions[&RegionId(901)].nodes[0], Trust::system()?, NodePrivate::generate());
        is_connected(log_in(entry, &trust, &thief).await?, &thief).await?;
        fleet.machines.get_mut("nyc-1").context("nyc-1")?.kill()?;
        std::fs::write(fleet.root.path().join("deny"), thief.public().to_text())?;
        fleet.root.set("config", &json!({ "log": { "filter": "debug" } }));
        expect_refusal(&fleet, "The other steps of the plan are done")?;
        fleet.machines["fra-1"].run("grep debug /etc/causeway/causewayd.toml")?;
        let admitted = async { is_connected(log_in(entry, &trust, &thief).await?, &thief).await };
        ensure!(admitted.await.is_err(), "a dead server has held up the revocation");
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn drift_is_reported_and_any_apply_repairs_it() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1", "nyc-1", "sin-1"])? else { return Ok(()) };
        fleet.root.set("derp_map", &json!({ "mode": "cross-listed", "regions": { "nyc": { "score": 0.5 } } }));
        fleet.root.set("config", &json!({ "raft": { "settle_seconds": 3600 } }));
        fleet.root.apply(&[])?;
        assert_eq!(drift(&fleet)?, "");
        let before = identities(&fleet)?;

        fleet.machines["fra-1"].run(
            "cd /tmp && echo [admission] >open.toml && causeway policy apply --yes open.toml && echo 'mode = \"plain\"' >map.toml && \
             causeway derpmap apply map.toml && sed -i 's/Region 901/Mine/' /etc/causeway/causewayd.toml",
        )?;
        fleet.machines["nyc-1"]
            .run("pkill -f 'here [s]upervise'; while pgrep -x causewayd; do sleep 0.1; done; rm /usr/bin/causeway*")?;
        fleet.machines["sin-1"].run("causeway machine here remove")?;
        let found = drift(&fleet)?;
        for part in [
            "reload fra-1 for region.name",
            "start nyc-1",
            "install sin-1",
            "evict sin-1",
            "apply the policy",
            "settings of the DERP map",
        ] {
            ensure!(found.contains(part), "expected {part:?}: {found}");
        }

        fleet.root.succeed(&["apply", "plan"])?;
        assert_eq!(drift(&fleet)?, "");
        let is_same: Vec<bool> = identities(&fleet)?.iter().zip(&before).map(|(now, before)| now[0] == before[0]).collect();
        assert_eq!(is_same, [true, true, false]);
        ensure!(fleet.ask("fra-1", "node ls")?.as_array().map(Vec::len) == Some(3), "the old sin-1 was not evicted");
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_moves_to_another_server_only_when_its_clients_can_follow() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1", "nyc-1"])? else { return Ok(()) };
        fleet.root.apply(&[])?;
        let (map, key) = (fleet.root.derp_map()?, NodePrivate::generate());
        let (entry, trust) = (&map.regions[&RegionId(902)].nodes[0], Trust::system()?);
        // Nothing delivers this link's map, so the client knows no other entry.
        let token = fleet.ask("fra-1", "token link")?;
        let link = format!("exec causeway link '{}' --dir link >/dev/null 2>&1", token["token"].as_str().context("a token")?);
        let _link = tokio::process::Command::from(fleet.root.shell_command(&link)?).kill_on_drop(true).spawn()?;
        let knows_link = async || Ok(fleet.machines["nyc-1"].run("causeway status | grep -w alive").ok());
        wait_for("the link's report", DEADLINE, knows_link).await?;
        let client = log_in(entry, &trust, &key).await?;
        let old = fleet.machines.remove("nyc-1").context("nyc-1")?;
        fleet.provide("nyc-1")?;
        let mut web_server = None;
        fleet.machines["nyc-1"].host.run(async || {
            web_server = Some(std::net::TcpListener::bind("0.0.0.0:80")?);
            Ok(())
        })?;
        expect_refusal(&fleet, "another program on its server has the port 80/tcp")?;
        drop(web_server);
        for (rule, remedy) in [("7443 reject", "open 7443/tcp between them"), ("!= { 22, 7443 } drop", "/tcp for clients")] {
            let chain = format!("chain c {{ type filter hook input priority 0; tcp flags == syn tcp dport {rule}; }}");
            fleet.machines["nyc-1"].run(&format!("/usr/sbin/nft 'table inet t {{ {chain}; }}'"))?;
            expect_refusal(&fleet, remedy)?;
            fleet.machines["nyc-1"].run("/usr/sbin/nft delete table inet t")?;
        }
        expect_refusal(&fleet, "nyc-1 serves again")?;
        drop(client);
        is_connected(log_in(entry, &trust, &key).await?, &key).await?;
        ensure!(old.run("test -e /etc/causeway/birth").is_ok());

        // The node would not repeat its test of the clients for a minute.
        fleet.root.shell("CAUSEWAY_TEARDOWN=1 terraform apply")?;
        ensure!(fleet.installed()? == ["fra-1", "nyc-1"] && old.run("test -e /etc/causeway").is_err());
        ensure!(fleet.root.derp_map()?.regions[&RegionId(902)].nodes[0].ipv4 == fleet.machines["nyc-1"].address.to_string());

        fleet.root.set("regions", &json!({ "fra": region(901, 1, 1) }));
        fleet.root.apply(&[])?;
        let mut only = region(901, 1, 1);
        only["births"] = json!({ "fra-1": { "generation": 2 } });
        fleet.root.set("regions", &json!({ "fra": only }));
        expect_refusal(&fleet, "fra-1 is the only node")
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make fleet-test"]
async fn fleet_test_of_the_state_of_every_release() -> anyhow::Result<()> {
    // The first release has no `fleets/ssh`.
    for release in ["1405f52", "92525fd", "0515cf8", "a796730", "a68cc87", "51a1fa80"] {
        Site::run(LIMIT, async |site| {
            let Some(mut fleet) = Fleet::new(site, &["fra-1", "nyc-1"])? else { return Ok(()) };
            fleet.root.set("regions", &json!({ "fra": region(901, 1, 1), "nyc": region(902, 1, 0) }));
            fleet.root.use_modules_of(Some(release))?;
            // Today's CLI stands in for that of the release, which knew one more field.
            let cli = fleet.root.dir().join("earlier-cli");
            let without_field = r#"CAUSEWAY_FLEET=$(printenv CAUSEWAY_FLEET | sed 's/"expects_fleet":[a-z]*,//')"#;
            write_program(&cli, &format!("#!/bin/sh\n{without_field} exec \"$CAUSEWAY_CLI\" \"$@\"\n"))?;
            fleet.root.apply(&["-var", &format!("cli={}", json!({ "path": cli }))])?;
            let (before, map) = (identities(&fleet)?, fleet.root.derp_map()?);
            fleet.root.use_modules_of(None)?;
            // The CLI of that release has recorded no routes.
            fleet.machines.values().try_for_each(|machine| machine.run("rm -f /etc/causeway/inventory.json").map(drop))?;
            if !["a68cc87", "51a1fa80"].contains(&release) {
                let refusal = fleet.root.destroy(&[]).err().context("the destroy has succeeded")?.to_string();
                ensure!(refusal.contains("No node was removed") && identities(&fleet)? == before, "{refusal}");
            }
            let regions = fleet.root.variables["TF_VAR_regions"].clone();
            fleet.root.set("regions", &json!({ "fra": region(901, 1, 1) }));
            expect_refusal(&fleet, "declare nyc-1 on that server and apply once")?;
            fleet.root.variables.insert("TF_VAR_regions".to_owned(), regions);
            ensure!(fleet.root.apply(&[])?.contains("update Terraform's records"));
            ensure!(identities(&fleet)? == before && fleet.root.derp_map()? == map, "a node has changed");
            fleet.root.plan_is_empty(&[])?;
            fleet.root.destroy(&[])?;
            fleet.is_clean()
        })
        .context(release)?;
    }
    Ok(())
}
