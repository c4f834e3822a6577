//! `init`, `join`, `link`, `status`, `--ssh` and `upgrade`, with shipped defaults. `ops/package/tests/journey` adds systemd and Headscale.

mod addresses;
mod blocked_prober;
mod change;
mod container;
mod defaults;
mod direct_paths;
mod leave;
mod link_reports;
mod managed;
mod moved;
mod neighbours;
mod purge;
mod recipes;
mod replaced;
mod resolver;
mod restore;
mod root;
mod ssh;
mod stored;

use std::fs;
use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::cluster::wait_for;
use causeway_tests_integration::files::write_program;
use causeway_tests_integration::netns::{self, Host, Network};
use causeway_tests_integration::programs::{Programs, is_installed, other_build};
use causeway_tests_integration::ssh::Site;
use tempfile::TempDir;
use tokio::process::{Child, Command};

const DEADLINE: Duration = Duration::from_secs(90);
const VERIFIED: &str = "test packet has passed";

/// A shell in a directory of its own, whose node is in `./node`.
struct Shell {
    host: Option<Host>,
    dir: TempDir,
}

impl Shell {
    fn on(network: &mut Network) -> anyhow::Result<(Self, Ipv4Addr)> {
        let (host, address) = network.neighbour()?;
        Ok((Self { host: Some(host), dir: tempfile::tempdir()? }, address))
    }

    fn on_loopback() -> anyhow::Result<Self> {
        Ok(Self { host: None, dir: tempfile::tempdir()? })
    }

    fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut command = self.host.as_ref().map_or_else(|| Command::new("sh"), |host| host.command("sh").into());
        let path = format!("{}:{}:/usr/bin:/usr/sbin:/bin", self.dir.path().display(), Programs::get()?.dir().display());
        command.args(["-ec", &format!("exec 2>&1; {line}")]).current_dir(self.dir.path()).stdin(Stdio::null()).kill_on_drop(true);
        command.env_clear().env("PATH", path).env("CAUSEWAY_SOCKET", "node/data/operator.sock");
        Ok(command)
    }

    /// Checks the exit code and a part of the output, and returns all of it.
    async fn run(&self, line: &str, code: i32, part: &str) -> anyhow::Result<String> {
        let output = tokio::time::timeout(2 * DEADLINE, self.command(line)?.output()).await.context(line.to_owned())??;
        let said = String::from_utf8(output.stdout)?;
        ensure!(
            output.status.code() == Some(code) && said.contains(part),
            "{line}: expected {code} and `{part}`, got {}: {said}",
            output.status
        );
        Ok(said)
    }

    async fn until(&self, line: &str, code: i32, part: &str) -> anyhow::Result<String> {
        let mut last = None;
        let waited =
            wait_for(line, DEADLINE, async || Ok(self.run(line, code, part).await.map_err(|error| last = Some(error)).ok()))
                .await;
        waited.with_context(|| format!("{last:?}"))
    }

    /// Starts a command that keeps running, and waits until it prints `part`.
    async fn start(&self, line: &str, part: &str) -> anyhow::Result<(Child, String)> {
        let log = self.dir.path().join("log");
        let mut child = self.command(&format!("exec {line}"))?.stdout(fs::File::create(&log)?).spawn()?;
        let printed = wait_for(line, DEADLINE, async || {
            ensure!(child.try_wait()?.is_none(), "it has exited");
            Ok(Some(fs::read_to_string(&log)?).filter(|said| said.contains(part)))
        });
        let printed = printed.await.with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
        Ok((child, printed))
    }

    async fn stop(&self, mut child: Child) -> anyhow::Result<()> {
        self.run(&format!("kill {}", child.id().context("it has exited")?), 0, "").await?;
        ensure!(child.wait().await?.success());
        Ok(())
    }
}

fn word(text: &str, prefix: &str) -> anyhow::Result<String> {
    let found = text.split([' ', '\n', '"']).find(|word| word.starts_with(prefix));
    found.map(str::to_owned).with_context(|| format!("no {prefix} in: {text}"))
}

/// `command`, with `token` on its standard input.
fn answering(command: &str, token: &str) -> String {
    format!("{command} <<'END'\n{token}\nEND")
}

/// A port that no other test uses on any address: `join` binds the wildcard.
fn spare_port() -> anyhow::Result<u16> {
    Ok(causeway_tests_integration::ports::spare(causeway_test_support::own_loopback())?.port())
}

/// The ports of a node on loopback.
#[derive(Clone, Copy)]
struct Ports {
    derp: u16,
    stun: u16,
    mesh: u16,
    metrics: u16,
}

impl Ports {
    fn spare() -> anyhow::Result<Self> {
        Ok(Self { derp: spare_port()?, stun: spare_port()?, mesh: spare_port()?, metrics: spare_port()? })
    }

    /// The arguments of `init` or `join` for that node.
    fn options(self) -> String {
        let ip = causeway_test_support::own_loopback();
        let listeners = [("derp", self.derp), ("stun", self.stun), ("mesh", self.mesh), ("metrics", self.metrics)];
        let sets = listeners.map(|(name, port)| format!(" --set {name}.listen={ip}:{port}")).concat();
        format!("{ip} --dir node{sets}")
    }
}

/// The arguments of `init` or `join` for a node on spare ports.
fn loopback_options() -> anyhow::Result<String> {
    Ok(Ports::spare()?.options())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fleet_ca_is_pem_unless_the_command_line_asks_for_json() -> anyhow::Result<()> {
    let fra = Shell::on_loopback()?;
    let (node, _) = fra.start(&format!("causeway init {} --open --region fra", loopback_options()?), "foreground").await?;
    let pem = fra.run("causeway cluster ca", 0, "-----BEGIN CERTIFICATE-----\n").await?;
    for format in ["json", "jsonl"] {
        let printed = fra.run(&format!("causeway cluster ca -o {format}"), 0, "").await?;
        assert_eq!(serde_json::from_str::<serde_json::Value>(&printed)?, serde_json::json!({ "pem": pem }));
    }
    fra.run("echo 'output = \"json\"' >cli.toml; CAUSEWAY_CONFIG=cli.toml causeway version", 0, "{").await?;
    assert_eq!(fra.run("CAUSEWAY_CONFIG=cli.toml causeway cluster ca", 0, "").await?, pem);
    fra.stop(node).await
}

/// The other tests of these commands need root, for their namespaces.
#[tokio::test(flavor = "multi_thread")]
async fn an_ordinary_user_sets_up_and_links_two_regions_on_loopback() -> anyhow::Result<()> {
    let [fra, nyc, hs] = [Shell::on_loopback()?, Shell::on_loopback()?, Shell::on_loopback()?];
    let (first, printed) = fra.start(&format!("causeway init {} --open --region fra", loopback_options()?), "foreground").await?;
    let ports = Ports::spare()?;
    let join = format!("causeway join {} {} --region nyc", word(&printed, "cwj1:")?, ports.options());
    let (second, _) = nyc.start(&join, VERIFIED).await?;
    fra.until("causeway status", 0, "nyc-1").await?;

    let link = format!("causeway link {} --no-names --dir .", word(&printed, "cwl1:")?);
    let (linked, _) = hs.start(&link, "up to date").await?;
    hs.until("cat *.yaml", 0, &ports.derp.to_string()).await?;
    hs.stop(linked).await?;
    nyc.stop(second).await?;
    fra.stop(first).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_server_grows_to_three_regions_and_a_refused_join_leaves_nothing() -> anyhow::Result<()> {
    if !netns::is_available() || !is_installed("faketime") {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let [(fra, ip), (nyc, _), (sin, _), (hs, _)] =
        [Shell::on(network)?, Shell::on(network)?, Shell::on(network)?, Shell::on(network)?];
    let init = format!("causeway init {ip} --region fra --dir node");
    fra.run(&init, 2, "--open").await?;
    fra.run(&format!("{init} --open --dry-run; test ! -e node"), 0, "Frankfurt").await?;
    fra.run(&format!("{init} --headscale http://127.0.0.1:1"), 1, "no client could be admitted").await?;
    let (first, printed) = fra.start(&format!("{init} --open"), "foreground").await?;
    fra.run(&format!("{init} --open"), 0, VERIFIED).await?;
    fra.run(&format!("{init} --open --port 9443"), 1, "To start over").await?;
    fra.run("causeway doctor; causeway status", 0, "Everybody is admitted").await?;
    hs.run(&format!("causeway doctor {ip}; causeway doctor https://{ip}/derpmap"), 0, "self-signed").await?;
    fra.run("printf '[admission]\\ndefault_network = false' | causeway policy apply --yes -", 0, "revision 2").await?;

    let (link, revoked) = (word(&printed, "cwl1:")?, word(&printed, "cwj1:")?);
    let (linked, _) = hs.start(&format!("causeway link {link} --no-names --dir ."), "up to date").await?;
    hs.stop(linked).await?;
    let join = |token: &str, region: &str| format!("causeway join {token} --region {region} --dir node");
    let token = word(&fra.run(&format!("causeway token revoke {revoked}; causeway token join --uses 2"), 0, "").await?, "cwj1:")?;
    let expired = word(&fra.run("causeway token join --ttl 1ms", 0, "").await?, "cwj1:")?;
    let block = |hook: &str| {
        format!("nft 'table inet t {{ chain c {{ type filter hook {hook} priority 0; tcp dport 7443 reject; }}; }}';")
    };
    for (before, token, code, cause) in [
        ("", &link, 2, "expected a join token"),
        ("", &revoked, 1, "is revoked"),
        ("", &expired, 1, "has expired"),
        ("", &format!("{token} {ip}"), 2, "leads to another server"),
        ("DONT_FAKE_MONOTONIC=1 faketime -f +1h", &token, 1, "ahead of the fleet's"),
        (&block("input"), &token, 1, "cannot reach this machine"),
        (&block("output"), &token, 4, "cannot reach the mesh port"),
    ] {
        nyc.run(&format!("{before} {}", join(token, "nyc")), code, cause).await?;
        nyc.run("nft flush ruleset; test -z \"$(find . -type f)\"", 0, "").await?;
    }

    let lines = [join(&token, "nyc"), join(&token, "sin")];
    let _others = tokio::try_join!(nyc.start(&lines[0], VERIFIED), sin.start(&lines[1], VERIFIED))?;
    nyc.run(&format!("echo {token} | {}", join("-", "nyc")), 0, "in the fleet already").await?;
    hs.run(&join(&token, "ams"), 1, "used up").await?;
    sin.until("causeway status", 0, "3 of 3 relays").await?;
    sin.run("causeway doctor --expect-refusal; causeway doctor; causeway token ls", 0, "nyc-1").await?;
    sin.until("causeway events", 0, "token").await?;

    // The link's token names only the first node.
    let sync = format!("CAUSEWAY_LINK_TOKEN={link} causeway derpmap sync --headscale default.yaml");
    hs.run(&sync, 0, "regions 901, 902, 903").await?;
    fra.until("causeway cluster voters fra-1,nyc-1,sin-1", 0, "").await?;
    fra.stop(first).await?;
    hs.until(&sync, 0, "up to date").await?;
    nyc.until("causeway status", 1, "2 of 3 relays").await?;
    nyc.run(&format!("causeway token revoke {link}"), 4, "reconnect to the fleet: fra-1").await?;
    hs.until(&sync, 1, "is revoked").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standalone_node_grows_without_a_restart_and_another_joins_it_with_its_pin() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let [(a, a_ip), (b, b_ip)] = [Shell::on(network)?, Shell::on(network)?];
    let node = "causewayd --config node/causewayd.toml";
    let start = async |shell: &Shell, name: &str, ip: Ipv4Addr| {
        let dir = shell.dir.path().join("node");
        let config = format!(
            "name = '{name}'\ndata_dir = '{}/data'\nstandalone = true\nregion = {{ id = 900, code = '{name}' }}\n\
             advertise.host_name = '{ip}'\ntls.self_signed = true\nadmission = {{ default_network = false }}\n",
            dir.display()
        );
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("causewayd.toml"), config)?;
        let (child, _) = shell.start(node, "serving").await?;
        shell.until("causeway status", 0, "1 of 1").await.map(|_| child)
    };
    let (first, second) = tokio::try_join!(start(&a, "a", a_ip), start(&b, "b", b_ip))?;
    a.run(
        "causeway operator-ca new --dir ca; causeway cluster access --operator-ca ca/operator-ca.pem; causeway cluster ca",
        0,
        "BEGIN",
    )
    .await?;
    let link = async |shell: &Shell| {
        let token = word(&shell.run("causeway token link", 0, "").await?, "cwl1:")?;
        anyhow::Ok(format!("causeway link {token} --no-names --dir ."))
    };
    a.start(&link(&b).await?, "up to date").await?;
    a.run(&link(&a).await?, 1, "add --replace").await?;
    a.start(&format!("{} --replace", link(&a).await?), "up to date").await?;
    a.run("causeway token join", 1, "policy adopt").await?;
    a.run("causeway policy adopt --yes; ! ss -ltn | grep :7443", 0, "").await?;
    let token = word(&a.run("causeway token join; ss -ltn", 0, ":7443").await?, "cwj1:")?;

    let (join, pin) =
        (format!("causeway join {token} --dir node"), word(&b.run("causeway derpmap -o json", 0, "").await?, "sha256-raw:")?);
    b.run(&join, 1, "--accept-loss").await?;
    b.stop(second).await?;
    let (second, _) = b.start(&format!("{join} --accept-loss"), VERIFIED).await?;
    a.run("causeway derpmap -o json", 0, &pin).await?;
    a.stop(first).await?;
    b.stop(second).await?;
    let (mut second, _) = b.start(node, "serving").await?;
    ensure!(!b.run("causeway status", 1, "unreachable").await?.contains("changed configuration"));
    let _first = a.start(node, "serving").await?;
    a.until("causeway status", 0, "2 of 2").await?;

    a.run("causeway node leave b", 0, "").await?;
    tokio::time::timeout(DEADLINE, second.wait()).await??;
    b.start(&join, VERIFIED).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn derper_images_move_over_and_init_avoids_their_ports() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (shell, ip) = Shell::on(network)?;
    let container = |variables: &str| format!("env CAUSEWAYD_DATA_DIR=$PWD/node/data {variables} causeway container");
    shell.run(&container("DERP_ADDR=:443 DERP_VERIFY_PEERS=1"), 2, "could admit strangers").await?;
    let closed = "DERP_VERIFY_CLIENT_URL=http://127.0.0.1:1 DERP_VERIFY_CLIENT_URL_FAILOPEN=false";
    let (ip_only, _) = shell.start(&container(&format!("DERP_CERTS=certs {closed}")), "serving").await?;
    let node = format!(r#"{{"Name": "a", "RegionID": 900, "IPv4": "{ip}", "InsecureForTests": true}}"#);
    let map = format!(r#"{{"Regions": {{"900": {{"RegionID": 900, "RegionCode": "a", "Nodes": [{node}]}}}}}}"#);
    shell.run(&format!("echo '{map}' | causeway doctor --expect-refusal -"), 0, "it refuses").await?;
    let (beside, printed) = shell.start(&format!("causeway init {ip} --open --dir beside"), "foreground").await?;
    ensure!(printed.contains(VERIFIED) && printed.contains("8443/tcp and 3479/udp"), "{printed}");
    tokio::try_join!(shell.stop(beside), shell.stop(ip_only))?;

    // The data directory has not run open, so it does not let the node start without a choice.
    let (proxied, open) = (format!("DERP_DOMAIN={ip} DERP_ADDR=:8010"), "CAUSEWAYD_ADMISSION_OPEN=true");
    shell.run(&container(&proxied), 2, open).await?;
    let _proxied = shell.start(&container(&format!("{proxied} {open}")), "serving").await?;
    ensure!(!shell.until("causeway derpmap -o json", 0, &ip.to_string()).await?.contains("sha256-raw"));
    Ok(())
}

#[test]
fn a_laptop_checks_and_upgrades_two_nodes_over_its_own_ssh() -> anyhow::Result<()> {
    let programs = Programs::get()?;
    Site::run(10 * DEADLINE, async |mut site| {
        let (fra, nyc, laptop) = (site.boot()?, site.boot()?, Shell { host: None, dir: tempfile::tempdir()? });
        let at = |name: &str| laptop.dir.path().join(name);
        let options = "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\nPermitLocalCommand yes\nLocalCommand echo >>logins";
        let (key, bin) = (site.key_file(), programs.dir().display());
        fs::write(at("config"), format!("{options}\nIdentityFile {}\nHost second\nHostName {}\n", key.display(), nyc.address))?;
        write_program(&at("ssh"), "#!/bin/sh\nexec /usr/bin/ssh -F config \"$@\"\n")?;
        fs::create_dir(at("new"))?;
        other_build(&programs.causewayd(), &at("new/causewayd"))?;
        laptop.run(&format!("strip -o new/causeway {bin}/causeway; tar -cf new.tar new"), 0, "").await?;

        let mut command = format!("init {} --region fra --open", fra.address);
        for ip in [fra.address, nyc.address] {
            laptop.run(&format!("tar -c -C new causeway -C {bin} causewayd | ssh {ip} tar -xC /usr/bin"), 0, "").await?;
            let (mut session, printed) =
                laptop.start(&format!("ssh {ip} 'echo $$ >pid; exec causeway {command}'"), "foreground").await?;
            command = format!("join {} --region nyc", word(&printed, "cwj1:").unwrap_or_default());
            // These machines have no systemd, so the supervisor of `causeway machine` stands in for the service.
            laptop.run(&format!("ssh {ip} 'kill $(cat pid)'"), 0, "").await?;
            session.wait().await?;
            laptop.run(&format!("causeway status --ssh {ip}"), 4, "no node answers").await?;
            laptop
                .run(&format!("ssh {ip} 'causeway machine here restart && causeway cluster status --wait healthy=60s'"), 0, "")
                .await?;
        }
        laptop.run("causeway --ssh root@second init 192.0.2.1 --open", 2, "acts on this machine").await?;
        let upgrade = "causeway upgrade --ssh root@second --watch 1s new.tar";
        laptop.run(&format!("{upgrade} --host fra-1=second"), 4, "has another node").await?;
        // The second server poses as another architecture. No node is touched until the release suits all.
        let on_second = async |script: &str| laptop.run(&format!("ssh second '{script}'"), 0, "").await;
        on_second("rm /usr/bin/uname; echo echo riscv64 >/usr/bin/uname; chmod +x /usr/bin/uname").await?;
        laptop
            .run("mkdir other; cp /bin/false other/causeway; cp /bin/false other/causewayd; tar -cf other.tar other", 0, "")
            .await?;
        laptop.run("causeway upgrade --ssh root@second other.tar", 1, "no FILE works on").await?;
        laptop
            .run(&format!("touch a_arm64.deb b-aarch64.tar; {upgrade} a_arm64.deb b-aarch64.tar"), 2, "are both for aarch64")
            .await?;
        on_second(r#"sed -i "1i typo = 1" /etc/causeway/causewayd.toml"#).await?;
        ensure!(!laptop.run(upgrade, 1, "it would not start").await?.contains("installing"));
        on_second("sed -i 1d /etc/causeway/causewayd.toml; test ! -e /var/lib/causeway-release").await?;
        // The installer fails after the drain.
        on_second(r#"cp /usr/bin/mv /mv; rm /usr/bin/mv; echo "case \$3 in /usr/*) exit 1; esac; /mv \"\$@\"" >/usr/bin/mv; chmod +x /usr/bin/mv"#).await?;
        laptop.run(upgrade, 1, "nyc-1 has not restarted, and serves again").await?;
        on_second("cp /mv /usr/bin/mv; causeway cluster status --wait healthy=30s").await?;

        fs::write(at("logins"), "")?;
        let said = laptop.run(&upgrade.replace("new.tar", "other.tar new.tar"), 0, "nyc-1, fra-1 now run").await?;
        assert_eq!(fs::read_to_string(at("logins"))?.lines().count(), 2, "one login per server");
        ensure!(said.contains("new.tar on riscv64") && said.rfind("copying") < said.find("installing"), "{said}");
        // A release that does not start can be replaced through the node that it has stopped.
        on_second("rm /usr/bin/causewayd; cp /bin/false /usr/bin/causewayd; ! causeway machine here restart").await?;
        laptop.run(upgrade, 0, "gets the release first").await?;
        laptop.run(upgrade, 0, "every node already runs").await?;
        laptop.until("causeway status --ssh root@second", 0, "2 of 2 relays").await.map(drop)
    })
}
