//! `terraform apply` of `terraform/fleets/ssh`, for real, on machines that each have a network, files and an SSH server of their own.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::Trust;
use causeway_proto::id::RegionId;
use causeway_proto::key::NodePrivate;
use causeway_test_support::document;
use causeway_tests_integration::cluster::wait_for;
use causeway_tests_integration::files::write_program;
use causeway_tests_integration::programs::{Programs, repository};
use causeway_tests_integration::ssh::{Machine, Site};
use serde_json::{Value, json};

use super::LIMIT;
use super::day_two::Target;
use super::packet_across;
use super::root::Root;
use crate::example_policy::{ExamplePolicy, SECRET, is_connected, log_in};
use crate::three_servers::{Block, blocks, outline};

/// Where nothing may be left of a node.
///
/// A machine starts with this host's files, which may include the build cache of `.ci/run`.
const PLACES: &str = "find /etc /usr /var /run /tmp -xdev -path /var/cache/causeway-ci -prune \
    -o -name '*causeway*' -not -path '/usr/share/*' -print; pgrep -lx 'causewayd?' || true";

/// A fleet, as somebody has it who has machines and Terraform.
pub(crate) struct Fleet {
    pub(crate) root: Root,
    pub(crate) machines: BTreeMap<&'static str, Machine>,
    pub(super) site: Site,
}

impl Fleet {
    /// With a machine for each of `nodes`; `None` where there is no Terraform.
    pub(crate) fn new(mut site: Site, nodes: &[&'static str]) -> anyhow::Result<Option<Self>> {
        let Some(root) = Root::new("ssh")? else { return Ok(None) };
        let mut machines = BTreeMap::new();
        for node in nodes {
            machines.insert(*node, site.boot()?);
        }
        let mut fleet = Self { root, machines, site };
        let key = fleet.root.dir().join("mesh.key");
        new_mesh_key(&key)?;
        let release = release(fleet.site.dir(), &Programs::get()?.causewayd())?;
        fleet.root.set("release", &release);
        fleet.root.set("fleet", &json!({ "name": "test", "domain": "relay.example" }));
        fleet.root.set("mesh_key_file", &json!(key));
        fleet.root.set("ssh_key_file", &json!(fleet.site.key_file()));
        fleet.root.set("watch", &json!("1s"));
        fleet.set_config(json!({}));
        fleet.set_hosts();
        Ok(Some(fleet))
    }

    /// Sets the variable `config` to these sections, for a fleet that admits everybody.
    fn set_config(&mut self, mut sections: Value) {
        sections["admission"] = json!({ "open": true });
        self.root.set("config", &sections);
    }

    /// Tells Terraform of the machines there are.
    pub(super) fn set_hosts(&mut self) {
        let hosts: BTreeMap<_, _> = self.machines.iter().map(|(name, machine)| (*name, machine.for_terraform())).collect();
        self.root.set("hosts", &json!(hosts));
    }
}

impl Target for Fleet {
    fn root(&mut self) -> &mut Root {
        &mut self.root
    }

    fn trust(&self) -> anyhow::Result<Trust> {
        Ok(Trust::system()?)
    }

    fn provide(&mut self, node: &'static str) -> anyhow::Result<()> {
        self.machines.insert(node, self.site.boot()?);
        self.set_hosts();
        Ok(())
    }

    fn installed(&self) -> anyhow::Result<Vec<String>> {
        let used = self.machines.iter().filter(|(_, machine)| machine.run("test -e /etc/causeway/causewayd.toml").is_ok());
        Ok(used.map(|(node, _)| (*node).to_owned()).collect())
    }

    fn ask(&self, node: &str, question: &str) -> anyhow::Result<Value> {
        let said = self.machines[node].run(&format!("causeway -o json {question}"))?;
        serde_json::from_str(&said).with_context(|| format!("{node}: {question}: {said}"))
    }

    fn mesh_keys(&self, node: &str) -> anyhow::Result<String> {
        self.machines[node].run("cat /etc/causeway/mesh.key*")
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        self.machines.values_mut().try_for_each(Machine::kill)
    }

    fn is_clean(&self) -> anyhow::Result<()> {
        for (node, machine) in &self.machines {
            let left = machine.run(PLACES)?;
            ensure!(left.is_empty(), "{node} is not clean: {left}");
        }
        Ok(())
    }
}

pub(super) fn new_mesh_key(file: &Path) -> anyhow::Result<String> {
    let made = Command::new(Programs::get()?.causeway()).args(["mesh-key", "new"]).arg(file).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Ok(std::fs::read_to_string(file)?.trim().to_owned())
}

/// An archive of `causeway` and the given `causewayd`, without what debuggers need, as the variable `release` has it.
pub(super) fn release(dir: &Path, causewayd: &Path) -> anyhow::Result<Value> {
    let succeed = |command: &mut Command| -> anyhow::Result<String> {
        let output = command.output()?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    };
    let version = succeed(Command::new(causewayd).arg("--version"))?.trim().trim_start_matches("causewayd ").to_owned();
    let folder = dir.join(format!("causeway-{version}"));
    std::fs::create_dir(&folder)?;
    for (program, name) in [(Programs::get()?.causeway(), "causeway"), (causewayd.to_owned(), "causewayd")] {
        succeed(Command::new("strip").arg("-o").arg(folder.join(name)).arg(program))?;
    }
    let archive = dir.join(format!("causeway-{version}.tar"));
    succeed(Command::new("tar").arg("-C").arg(dir).arg("-cf").arg(&archive).arg(folder.file_name().context("a name")?))?;
    std::fs::remove_dir_all(&folder)?;
    let sum = succeed(Command::new("sha256sum").arg(&archive))?;
    Ok(json!({ "version": version, "source": archive, "sha256": sum.split(' ').next() }))
}

pub(crate) fn region(id: u32, nodes: u32, voters: u32) -> Value {
    json!({ "derp_region_id": id, "title": format!("Region {id}"), "nodes": nodes, "voters": voters })
}

/// The file of the page, with the machines and the release there are in place of its examples. Headscale needs machines that
/// boot, so `journey-terraform` covers it.
fn with_machines(text: &str, fleet: &Fleet, release: &Value) -> String {
    let text = text.split("\nheadscale = ").next().unwrap_or_default();
    let line = |line: &str| match line.split_once(" = ") {
        Some((name, _)) if name.trim() == "release" => format!("release = {release}"),
        Some((name, _)) if fleet.machines.contains_key(name.trim()) => {
            format!("{name} = {}", fleet.machines[name.trim()].for_terraform())
        }
        _ => line.to_owned(),
    };
    text.lines().chain(["config = { admission = { open = true } }"]).map(|text| line(text) + "\n").collect()
}

async fn follow_the_page(site: Site) -> anyhow::Result<()> {
    let servers = ["fra-1", "nyc-1", "sin-1"];
    let Some(mut fleet) = Fleet::new(site, &servers)? else { return Ok(()) };
    let release: Value = serde_json::from_str(&fleet.root.variables["TF_VAR_release"])?;
    // What the page has its reader write.
    fleet.root.variables.retain(|name, _| ["CAUSEWAY_CLI", "TF_VAR_ssh_key_file"].contains(&name.as_str()));
    let page = std::fs::read_to_string(repository().join("docs/operations/terraform.md"))?;
    let mut printed = String::new();
    for block in blocks(&page, &[&servers[..], &["laptop"]].concat())? {
        let (host, command, shown) = match block {
            Block::File(path, text) => {
                ensure!(document("README.md").contains(&text), "the README shows another {}", path.display());
                std::fs::write(fleet.root.path().join(path), with_machines(&text, &fleet, &release))?;
                continue;
            }
            Block::Command { host, command, shown } => (host, command, shown),
        };
        if command.contains("destroy") {
            check_applied(&fleet, &printed).await?;
        }
        let said = match fleet.machines.get(host.as_str()) {
            Some(machine) => machine.run(&command)?,
            None => fleet.root.shell(&command)?,
        };
        let outlines: Vec<String> = said.lines().map(outline).collect();
        let otherwise: Vec<&String> = shown.iter().filter(|line| !outlines.contains(&outline(line))).collect();
        ensure!(otherwise.is_empty(), "{host}# {command}: the page shows {otherwise:#?}, and this is what it says:\n{said}");
        printed += &said;
    }
    fleet.is_clean()
}

/// The second plan is empty, clients talk across regions, the link token works, and the mesh key is where it belongs and nowhere else.
async fn check_applied(fleet: &Fleet, printed: &str) -> anyhow::Result<()> {
    fleet.root.plan_is_empty(&[])?;
    packet_across(&fleet.root.derp_map()?, &Trust::system()?, RegionId(901), RegionId(903)).await?;
    let token = printed.split_whitespace().find(|word| word.starts_with("cwl1:")).context("the page creates no link token")?;
    let map = fleet.root.shell(&format!("causeway link '{token}' --dir link --dry-run"))?;
    ensure!(fleet.machines.keys().all(|node| map.contains(node)), "the link's map lacks a node: {map}");
    let mesh_key = fleet.machines["fra-1"].run("cat /etc/causeway/mesh.key")?.trim().to_owned();
    ensure!(fleet.root.files_holding(&mesh_key)?.is_empty(), "the mesh key has left the servers");
    let there = fleet.machines["nyc-1"].run("cat /etc/causeway/mesh.key; stat -c %a /etc/causeway/mesh.key")?;
    ensure!(there == format!("{mesh_key}\n600\n"));
    ensure!(mesh_key.len() == 64 && !printed.contains(&mesh_key), "Terraform printed the mesh key");
    Ok(())
}

/// A running fleet that requires signed changes gets its first policy, and a client that the policy admits stays connected.
async fn add_a_policy(fleet: &mut Fleet) -> anyhow::Result<()> {
    let (dir, map, trust) = (fleet.root.path(), fleet.root.derp_map()?, Trust::system()?);
    fleet.root.shell("causeway operator-ca new --dir ca && causeway operator-ca issue ann --role operator --dir ca")?;
    let copy = fleet.root.shell("cd ca && tar -c operator-ca.pem ann.pem ann-key.pem | base64 -w0")?;
    fleet.machines["fra-1"].run(&format!(
        "cd /tmp && echo {copy} | base64 -d | tar -x && causeway cluster access --operator-ca operator-ca.pem && \
         causeway --cert ann.pem --key ann-key.pem cluster access --changes signed"
    ))?;
    for (variable, file) in [("CAUSEWAY_CERT", "ca/ann.pem"), ("CAUSEWAY_KEY", "ca/ann-key.pem")] {
        fleet.root.variables.insert(variable.to_owned(), dir.join(file).display().to_string());
    }

    // This client stays in the default network: one that moves to another has to log in again.
    let (policy, key) =
        (ExamplePolicy::write(&dir, fleet.machines.values().map(|machine| &machine.host))?, NodePrivate::generate());
    let text = std::fs::read_to_string(&policy.file)?.replace("default_network = false", "allow_file = 'allow'");
    std::fs::write(&policy.file, text.replace("['deny_file']", "['deny_file', 'allow_file']"))?;
    std::fs::write(dir.join("allow"), key.public().to_text())?;
    let connection = log_in(&map.regions[&RegionId(902)].nodes[0], &trust, &key).await?;

    fleet.root.set("policy", &json!(policy.file));
    ensure!(!fleet.root.apply(&[])?.contains(SECRET), "Terraform printed the OAuth secret");
    fleet.root.plan_is_empty(&[])?;
    assert_eq!(fleet.root.files_holding(SECRET)?, [dir.join("home.secret")]);
    for machine in fleet.machines.values() {
        machine.run("grep -x 'require_policy = true' /etc/causeway/causewayd.toml")?;
    }
    is_connected(connection, &key).await?;
    policy.is_enforced(&map, &trust).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_leads_from_three_servers_to_a_fleet_and_leaves_them_as_they_were() -> anyhow::Result<()> {
    Site::run(LIMIT, follow_the_page)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_node_gets_a_new_configuration_although_its_client_cannot_move() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = Fleet::new(site, &["fra-1"])? else { return Ok(()) };
        fleet.root.set("regions", &json!({ "fra": region(901, 1, 1) }));
        fleet.root.shell("terraform init && terraform apply")?;
        let (map, trust, key) = (fleet.root.derp_map()?, Trust::system()?, NodePrivate::generate());
        let entry = &map.regions[&RegionId(901)].nodes[0];
        let _client = log_in(entry, &trust, &key).await?;
        let epoch = |fleet: &Fleet| anyhow::Ok(fleet.ask("fra-1", "node ls")?[0]["epoch"].as_u64().context("no epoch")?);
        let before = epoch(&fleet)?;

        fleet.set_config(json!({ "raft": { "settle_seconds": 3600 } }));
        fleet.root.apply(&[])?;
        ensure!(epoch(&fleet)? > before, "the node has not restarted");
        is_connected(log_in(entry, &trust, &key).await?, &key).await
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_with_only_ipv6_and_a_sudo_user_become_a_fleet_and_get_a_policy() -> anyhow::Result<()> {
    Site::run_dual_stack(LIMIT, async |site| {
        let Some(mut fleet) = Fleet::new(site, &["fra-1", "nyc-1"])? else { return Ok(()) };
        fleet.root.set("regions", &json!({ "fra": region(901, 1, 1), "nyc": region(902, 1, 0) }));
        let mut hosts = BTreeMap::new();
        for (name, machine) in &mut fleet.machines {
            machine.run("useradd --password '*' admin && echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin")?;
            let mut host = machine.for_terraform();
            (host["user"], host["host"]) = (json!("admin"), json!(machine.keep_only_ipv6()?));
            hosts.insert(*name, host);
        }
        fleet.root.set("hosts", &json!(hosts));
        fleet.root.shell("terraform init && terraform apply")?;
        packet_across(&fleet.root.derp_map()?, &Trust::system()?, RegionId(901), RegionId(902)).await?;
        add_a_policy(&mut fleet).await?;
        fleet.root.shell("CAUSEWAY_TEARDOWN=1 terraform destroy").map(drop)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_machines_are_evicted_only_if_terraform_has_created_them() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = Fleet::new(site, &["fra-1", "fra-2", "fra-3"])? else { return Ok(()) };
        fleet.root.set("regions", &json!({ "fra": region(901, 3, 1) }));
        // The fleet must not give votes to the machines that die.
        fleet.set_config(json!({ "raft": { "settle_seconds": 3600 } }));
        fleet.root.shell("terraform init && terraform apply")?;
        let token = fleet.ask("fra-1", "token join")?;
        let (mut server, dir) = (fleet.site.boot()?, fleet.root.dir().join("joined"));
        let mut join = tokio::process::Command::from(server.host.command(Programs::get()?.causeway()));
        join.args(["join", token["token"].as_str().context("a token")?, "--region=sin", "--dir"]).arg(dir);
        let mut joined = join.kill_on_drop(true).spawn()?;
        let is_member = |fleet: &Fleet, name| anyhow::Ok(fleet.machines["fra-1"].run("causeway node ls")?.contains(name));
        wait_for("the join", Duration::from_secs(90), async || Ok(is_member(&fleet, "sin-1")?.then_some(()))).await?;
        joined.kill().await?;
        server.kill()?;

        let key_file = json!(fleet.site.key_file());
        let describe = |name: &str, host: Value| json!({ "name": name, "ssh": { "host": host["host"], "host_key": host["host_key"], "key_file": key_file } });
        // Release 0.3.0 has no roster.
        for (dead, before) in [("fra-3", "rm"), ("fra-2", "test -s")] {
            let mut machine = fleet.machines.remove(dead).context(dead)?;
            let gone = describe(dead, machine.for_terraform());
            machine.kill()?;
            fleet.root.shell(&format!("causeway machine remove --after 1s --machine '{gone}'"))?;
            let mut machines = Vec::new();
            for (name, machine) in &fleet.machines {
                machine.run(&format!("{before} /etc/causeway/roster.json"))?;
                machines.push(describe(name, machine.for_terraform()));
            }
            // An apply would first wait 30 s for each dead machine.
            fleet
                .root
                .shell(&format!("causeway machine init --before-policy --voters fra-1 --machines '{}'", json!(machines)))?;
            ensure!(!is_member(&fleet, dead)? && is_member(&fleet, "sin-1")?);
        }
        Ok(())
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_silent_machine_counts_as_gone() -> anyhow::Result<()> {
    Site::run(LIMIT, async |site| {
        let Some(mut fleet) = Fleet::new(site, &["fra-1", "fra-2"])? else { return Ok(()) };
        fleet.root.set("regions", &json!({ "fra": region(901, 2, 1) }));
        fleet
            .root
            .set("fleet", &json!({ "name": "test", "domain": "relay.example", "ports": { "https": 8443, "internal": 7444 } }));
        fleet.root.shell("terraform init && terraform apply")?;
        let (dir, key) = (fleet.root.path(), fleet.site.key_file());
        let [first, second] = ["fra-1", "fra-2"].map(|name| fleet.machines[name].for_terraform());
        let describe = |name: &str, host: &Value, key: &Path| json!({ "name": name, "ssh": { "host": host["host"], "host_key": host["host_key"], "key_file": key } });
        std::fs::create_dir(dir.join("bin"))?;
        write_program(&dir.join("bin/ssh"), "#!/bin/sh\nexec /usr/bin/ssh -F ssh_config \"$@\"\n")?;
        let expect = |ssh_config: &str, command: &str, parts: &[&str]| {
            std::fs::write(dir.join("ssh_config"), ssh_config)?;
            let printed = fleet.root.shell(&format!("PATH=$PWD/bin:$PATH; {command} 2>&1 && echo succeeded || true"))?;
            ensure!(parts.iter().all(|part| printed.contains(part)), "{command}: expected {parts:?}: {printed}");
            Ok(())
        };
        let remove = |machine: &Value| format!("causeway machine remove --after 0s --machine '{machine}'");
        let (jump, target) = (fleet.machines["fra-1"].address, fleet.machines["fra-2"].address);
        let through = |port: u16| {
            let trusting = format!("StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nIdentityFile {}", key.display());
            format!("Host {target}\nProxyJump root@{jump}:{port}\nHost {jump}\n{trusting}\n")
        };
        let right = describe("fra-2", &second, &key);
        let other_host_key = json!({ "host": second["host"], "host_key": first["host_key"] });
        for (ssh_config, machine, remedy) in [
            ("", &describe("fra-2", &second, Path::new("/moved/key")), "/moved/key does not exist"),
            ("", &describe("fra-2", &other_host_key, &key), "set it as `host_key`"),
            ("NoSuchOption yes", &right, "work from here"),
            (through(23).as_str(), &right, "work from here"),
        ] {
            for teardown in ["CAUSEWAY_TEARDOWN=0", "CAUSEWAY_TEARDOWN=1"] {
                expect(ssh_config, &format!("{teardown} {}", remove(machine)), &["was not removed", remedy])?;
            }
        }

        // A destroy stops before it has removed the other node.
        for (ssh_config, cause) in [("HostName 127.0.0.1", "fra-1 still reaches fra-2"), ("ProxyCommand false", "work from here")]
        {
            expect(&format!("Host {target}\n{ssh_config}"), "CAUSEWAY_TEARDOWN=1 terraform destroy", &[cause])?;
            ensure!(fleet.installed()? == ["fra-1", "fra-2"]);
        }
        // Only the SSH port is closed.
        expect("HostName 127.0.0.1", "CAUSEWAY_TEARDOWN=1 terraform destroy", &["CAUSEWAY_GONE=fra-1"])?;
        let declared = format!("CAUSEWAY_GONE=nyc-1,fra-2 {}", remove(&right));
        expect("NoSuchOption yes", &declared, &["nothing was uninstalled", "succeeded"])?;
        let init = format!("causeway machine init --voters fra-1 --machines '[{}]'", describe("fra-1", &first, &key));
        expect("", &format!("{init} --wait 10s"), &["fra-2 is no longer listed, but still runs"])?;

        fleet.machines.get_mut("fra-2").context("fra-2")?.kill()?;
        for ssh_config in ["", &through(22)] {
            expect(ssh_config, &remove(&right), &["no longer exists", "succeeded"])?;
        }
        expect("", &init, &["evicted fra-2", "succeeded"])
    })
}
