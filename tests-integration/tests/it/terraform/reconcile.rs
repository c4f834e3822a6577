//! What an apply of `fleets/ssh` removes and when, whose servers it touches, and what its plan and its output say.

use anyhow::{Context as _, ensure};
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::programs::{Programs, other_build, output_of};
use causeway_tests_integration::ssh::Site;
use serde_json::{Value, json};

use super::LIMIT;
use super::converge::{describe, drift, expect_refusal, identities};
use super::day_two::Target as _;
use super::root::Root;
use super::ssh::{Fleet, region, release};

const FILES: [&str; 2] = ["policy.toml", "deny"];

fn variable(fleet: &Fleet, name: &str) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&fleet.root.variables[&format!("TF_VAR_{name}")])?)
}

/// Declares one region for each node, with the ID beside it, on the machine that the test knows by the last name.
fn declare(fleet: &mut Fleet, nodes: &[(&str, u32, &str)]) {
    let regions = nodes.iter().enumerate().map(|(index, (node, id, _))| (&node[..3], region(*id, 1, u32::from(index == 0))));
    let hosts = nodes.iter().map(|(node, _, machine)| (*node, fleet.machines[machine].for_terraform())).collect();
    fleet.root.set("regions", &regions.collect());
    fleet.root.set("hosts", &hosts);
}

fn members(fleet: &Fleet, machine: &str) -> anyhow::Result<Vec<String>> {
    let nodes = fleet.ask(machine, "node ls")?;
    Ok(nodes.as_array().into_iter().flatten().filter_map(|node| Some(node["name"].as_str()?.to_owned())).collect())
}

fn ensure_order(said: &str, parts: &[&str]) -> anyhow::Result<()> {
    let mut rest = said;
    for part in parts {
        rest = rest
            .split_once(part)
            .with_context(|| format!("expected {parts:?} in this order, but {part:?} is missing: {said}"))?
            .1;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_is_swapped_from_any_checkout_and_the_old_one_goes_last() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1", "sin-1"])? else { return Ok(()) };
        fleet.root.apply(&[])?;
        // As in an adopted fleet of `causeway init`, every new node needs a token from here on.
        fleet.machines["fra-1"].run("causeway cluster access --join closed")?;
        let before = identities(&fleet)?;
        let spare = fleet.site.boot()?;
        let (old, swapped) =
            ([("fra-1", 901, "fra-1"), ("sin-1", 902, "sin-1")], [("fra-1", 901, "fra-1"), ("hkg-1", 903, "hkg-1")]);

        fleet.machines.insert("hkg-1", spare);
        declare(&mut fleet, &swapped);
        let mut hosts = variable(&fleet, "hosts")?;
        hosts["hkg-1"]["host_key"] = hosts["fra-1"]["host_key"].clone();
        fleet.root.set("hosts", &hosts);
        expect_refusal(&fleet, "set it as `host_key` in `hosts.hkg-1`")?;
        declare(&mut fleet, &swapped);
        let rule = "table inet t { chain c { type filter hook input priority 0; tcp dport 7443 reject; udp dport 3478 drop; }; }";
        fleet.machines["hkg-1"].run(&format!("/usr/sbin/nft '{rule}'"))?;
        expect_refusal(&fleet, "open 7443/tcp between them")?;
        declare(&mut fleet, &[("hkg-1", 903, "hkg-1")]);
        expect_refusal(&fleet, "no declared server holds the existing fleet")?;

        fleet.root.check_out_again(&FILES)?;
        declare(&mut fleet, &old);
        fleet.root.apply(&[])?;
        let spare = fleet.machines.remove("hkg-1").context("hkg-1")?;
        ensure!(identities(&fleet)? == before && spare.run("ls -d /etc/causeway /var/lib/causeway*").is_err());

        spare.run(&format!(
            "/usr/sbin/nft delete table inet t; /usr/sbin/nft '{}'",
            rule.replace("tcp dport 7443 reject; ", "")
        ))?;
        fleet.machines.insert("hkg-1", spare);
        fleet.root.check_out_again(&FILES)?;
        declare(&mut fleet, &swapped);
        let steps = ["install hkg-1", "drain and uninstall sin-1", "STUN gets no answer"];
        ensure_order(&fleet.root.apply(&[])?, &steps)?;
        ensure!(fleet.installed()? == ["fra-1", "hkg-1"] && members(&fleet, "fra-1")? == ["fra-1", "hkg-1"]);

        // Both servers are reused, and the only voter is among them.
        let id = fleet.ask("fra-1", "cluster status")?["fleet_id"].clone();
        declare(&mut fleet, &[("ams-1", 901, "fra-1"), ("tyo-1", 903, "hkg-1")]);
        let steps = ["drain and uninstall fra-1", "install ams-1", "drain and uninstall hkg-1", "install tyo-1"];
        ensure_order(&fleet.root.apply(&[])?, &steps)?;
        ensure!(members(&fleet, "fra-1")? == ["ams-1", "tyo-1"] && fleet.ask("fra-1", "cluster status")?["fleet_id"] == id);
        ensure!(fleet.ask("fra-1", "cluster access")?["join_policy"] == "closed");

        // A destroy also finds the server that only the other one still lists.
        declare(&mut fleet, &[("ams-1", 901, "fra-1")]);
        fleet.root.set("config", &json!({ "limits": { "no_such_limit": 1 } }));
        expect_refusal(&fleet, "no_such_limit")?;
        fleet.root.destroy(&[])?;
        fleet.is_clean()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_removal_is_reverted_and_a_node_moves_back_to_its_repaired_server() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1", "sin-1"])? else { return Ok(()) };
        fleet.root.apply(&[])?;
        // The first half of a removal.
        fleet.machines["sin-1"].run("causeway node leave --ends sin-1")?;
        ensure!(fleet.root.apply(&[])?.contains("end the drain of sin-1"));

        // A new server that cannot take the programs costs the node nothing.
        let (before, broken) = (identities(&fleet)?, fleet.site.boot()?);
        broken.run("ln -s /nowhere /etc/causeway")?;
        let mut hosts = variable(&fleet, "hosts")?;
        hosts["sin-1"] = broken.for_terraform();
        fleet.root.set("hosts", &hosts);
        expect_refusal(&fleet, "failed to drain and uninstall sin-1")?;
        ensure!(identities(&fleet)? == before);

        // Its node never learns that it is evicted.
        let stop = "pkill -f 'here [s]upervise'; while pgrep -x causewayd; do sleep 0.1; done";
        fleet.machines["sin-1"].run(stop)?;
        let nft = |fleet: &Fleet, rules: &str| output_of(fleet.machines["sin-1"].host.command("nft").arg(rules));
        nft(&fleet, "table inet t { chain c { type filter hook input priority 0; policy drop; }; }")?;
        fleet.provide("spare")?;
        declare(&mut fleet, &[("fra-1", 901, "fra-1"), ("sin-1", 902, "spare")]);
        expect_refusal(&fleet, "add \"sin-1\" to the variable `give_up`")?;
        ensure!(fleet.root.apply(&["-var=give_up=[\"sin-1\"]"])?.contains("give up sin-1"));
        nft(&fleet, "delete table inet t")?;

        declare(&mut fleet, &[("fra-1", 901, "fra-1"), ("sin-1", 902, "sin-1")]);
        fleet.root.apply(&[])?;
        ensure!(fleet.installed()? == ["fra-1", "sin-1"] && members(&fleet, "sin-1")? == ["fra-1", "sin-1"]);
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_the_variables_changes_nothing_on_the_original_fleet() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1", "nyc-1"])? else { return Ok(()) };
        fleet.root.apply(&[])?;
        let state = |fleet: &Fleet| anyhow::Ok((identities(fleet)?, fleet.machines["fra-1"].run("causeway policy get")?));
        let (before, spare) = (state(&fleet)?, fleet.site.boot()?);
        let mut one_overlooked = variable(&fleet, "hosts")?;
        one_overlooked["nyc-1"] = spare.for_terraform();

        for (name, hosts, is_marked, refusal) in [
            ("staging", &one_overlooked, true, "belong to the fleet \"test\": correct `hosts`"),
            ("staging", &variable(&fleet, "hosts")?, true, "belong to the fleet \"test\""),
            ("test", &variable(&fleet, "hosts")?, true, "set the variable `take_over`"),
            ("staging", &one_overlooked, false, "whose nyc-1 runs at"),
        ] {
            if !is_marked {
                fleet.machines.values().try_for_each(|machine| machine.run("rm /etc/causeway/inventory.json").map(drop))?;
            }
            let mut copy = Root::new("ssh")?.context("Terraform")?;
            copy.variables.clone_from(&fleet.root.variables);
            copy.set("fleet", &json!({ "name": name, "domain": "staging.example" }));
            copy.set("hosts", hosts);
            std::fs::write(copy.path().join("policy.toml"), "[admission]\n")?;
            let original = std::mem::replace(&mut fleet.root, copy);
            expect_refusal(&fleet, refusal)?;
            fleet.root.destroy(&[])?;
            fleet.root = original;
            ensure!(state(&fleet)? == before, "{name}: {refusal}");
        }

        for name in ["test", "renamed"] {
            fleet.root.set("fleet", &json!({ "name": name, "domain": "relay.example" }));
            fleet.root.apply(&[])?;
            fleet.machines["nyc-1"].run(&format!("grep '\"name\":\"{name}\"' /etc/causeway/inventory.json"))?;
        }
        fleet.root.shell("rm terraform.tfstate")?;
        ensure!(fleet.root.apply(&["-var=take_over=true"])?.contains("take the fleet over"));
        ensure!(state(&fleet)? == before);
        fleet.root.plan_is_empty(&[])
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_undoes_no_revocation_unless_it_is_told_to() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1"])? else { return Ok(()) };
        let [thief, forgiven] = [(); 2].map(|()| NodePrivate::generate().public().to_text());
        fleet.root.shell(&format!("echo {forgiven} >deny && terraform apply"))?;
        let edit = |fleet: &Fleet, command: &str| {
            let script =
                format!("cd /tmp && causeway policy get --dir p && cd p && {command} && causeway policy apply --yes policy.toml");
            fleet.machines["fra-1"].run(&script)
        };
        let denied =
            |fleet: &Fleet| fleet.machines["fra-1"].run("cd /tmp && causeway policy get --dir p >/dev/null && cat p/*.deny");

        edit(&fleet, "printf '[limits]\\nconnections = 99\\n' >>policy.toml")?;
        fleet.root.shell("echo '# nobody' >deny")?;
        expect_refusal(&fleet, &format!("would readmit {forgiven}"))?;
        ensure!(fleet.root.apply(&["-var=overwrite_revocations=true"])?.contains("which readmits"));
        ensure!(
            !denied(&fleet)?.contains(&forgiven) && drift(&fleet)?.is_empty(),
            "the file may readmit, and overwrites a limit"
        );

        edit(&fleet, &format!("echo {thief} >>default.deny"))?;
        fleet.root.set("config", &json!({ "log": { "filter": "debug" } }));
        expect_refusal(
            &fleet,
            &format!("would readmit {thief}. Keep the removal in it, or set the variable `overwrite_revocations`"),
        )?;
        ensure!(
            denied(&fleet)?.contains(&thief) && fleet.machines["fra-1"].run("grep debug /etc/causeway/causewayd.toml").is_err()
        );
        ensure!(fleet.root.apply(&["-var=overwrite_revocations=true"])?.contains("reload fra-1 for log.filter"));
        ensure!(!denied(&fleet)?.contains(&thief));
        fleet.root.plan_is_empty(&[])
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_is_short_and_its_apply_takes_no_other_step() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let nodes = ["fra-1", "nyc-1", "sin-1"];
        let Some(mut fleet) = describe(site, &nodes)? else { return Ok(()) };
        // Both builds are declared under one version, as with a file that is always named alike.
        let mut next = variable(&fleet, "release")?;
        let version = json!(next["version"].as_str().and_then(|version| version.split('+').next()));
        next["version"] = version.clone();
        fleet.root.set("release", &next);
        let hardened = &fleet.machines["nyc-1"];
        hardened.run(
            "sed -i 's/^/no-port-forwarding /' /etc/ssh/test_authorized_keys && \
             /usr/sbin/nft 'table inet t { chain c { type filter hook input priority 0; tcp dport 22 tcp flags == syn counter; }; }'",
        )?;
        fleet.root.apply(&[])?;
        ensure!(
            hardened.run("/usr/sbin/nft list table inet t")?.contains("packets 3 "),
            "one login for the plan, one for the apply, and this one"
        );
        let before = identities(&fleet)?;

        let build = fleet.root.dir().join("causewayd-next");
        other_build(&Programs::get()?.causewayd(), &build)?;
        next = release(fleet.root.dir(), &build)?;
        let reported = std::mem::replace(&mut next["version"], version);
        for (name, value, step) in
            [("release", next, "upgrade and restart"), ("config", json!({ "raft": { "settle_seconds": 3600 } }), "restart")]
        {
            fleet.root.set(name, &value);
            let plan = fleet.root.succeed(&["plan", "-out=plan"])?;
            ensure!(plan.lines().count() < 40 && nodes.iter().all(|node| plan.contains(&format!("\"{step} {node}"))), "{plan}");
            fleet.root.succeed(&["apply", "plan"])?;
        }
        for (now, before) in identities(&fleet)?.iter().zip(&before) {
            ensure!(now[0] == before[0] && now[1] != before[1], "the same node in a new process");
        }
        let events = fleet.machines["fra-1"].run("causeway -o json events")?;
        ensure!(events.contains("via ssh") && !events.contains("\"uid 0\""), "each change names its author: {events}");
        ensure!(fleet.root.outputs()?["nodes"] == nodes.iter().map(|node| (*node, reported.clone())).collect::<Value>());

        let mut hosts = variable(&fleet, "hosts")?;
        hosts["nyc-1"]["config"] = json!({ "log": { "filter": "debug" } });
        fleet.root.set("hosts", &hosts);
        assert_eq!(drift(&fleet)?, "reload nyc-1 for log.filter = \"debug\"");
        fleet.machines["sin-1"].run("cp /usr/bin/causewayd /tmp && echo >>/tmp/causewayd && mv /tmp/causewayd /usr/bin")?;
        let refusal = fleet.root.succeed(&["apply", "plan"]).err().context("the outdated plan was applied")?.to_string();
        ensure_order(&refusal, &["changed since the plan", "upgrade and restart sin-1"])?;
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apply_fails_while_a_running_node_lacks_the_declared_certificate() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = describe(site, &["fra-1"])? else { return Ok(()) };
        fleet.root.apply(&[])?;
        // Nothing listens there.
        fleet.root.set("acme", &json!({ "directory": "https://127.0.0.1:14000/dir" }));
        fleet.root.set("wait", &json!("30s"));
        expect_refusal(&fleet, "for certificates from ACME")?;
        ensure!(drift(&fleet)?.contains("fra-1"), "the next plan is empty");
        fleet.root.variables.retain(|name, _| !["TF_VAR_acme", "TF_VAR_wait"].contains(&name.as_str()));
        fleet.root.apply(&[]).map(drop)
    })
}
