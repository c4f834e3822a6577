//! `link --manage` and the manager, with a real Headscale that starts from its example configuration.

mod effective;
mod policy;
mod public_relays;
mod restarts;
mod supervised;

use axum::http::StatusCode;
use causeway_test_support::fixture;
use causeway_tests_integration::rig::headscale::{self, Launcher, STOP};
use serde_json::{Value, json};

use super::*;

const MANAGE: &str = "--manage --restart-command ./restart";
const STATUS: &str = "cat default.status.json";
const DEBUG_PAGE: &str = "curl -sf -H 'Accept: application/json' 127.0.0.1:9090/debug/derp";
/// Answers for Tailscale's URL.
const PROXY: &str = "127.0.0.1:3128";

/// A server with Headscale and a fleet of one.
struct Server {
    /// First, so that it stops Headscale before the shell removes its directory.
    _headscale: Launcher,
    shell: Shell,
    /// The node's server.
    fra: Shell,
    /// What `init` has printed.
    tokens: String,
    _node: Child,
}

fn with_server(test: impl AsyncFnOnce(&Server, &Shell) -> anyhow::Result<()> + Send) -> anyhow::Result<()> {
    if fixture("headscale").is_none() || !netns::is_available() {
        return Ok(());
    }
    let causeway = Programs::get()?.causeway();
    Network::new(1)?.hub().run_within(4 * DEADLINE, async move || {
        let shell = Shell::on_loopback()?;
        let dir = shell.dir.path().to_owned();
        let config = headscale::Config::example()?.in_dir(&dir).text().replace("https://controlplane", "http://controlplane");
        let launcher = Launcher::install(&dir, &config, 8080, &format!("export HTTP_PROXY=http://{PROXY}"))?;
        write_program(&dir.join("causeway"), &format!("#!/bin/sh\nHTTP_PROXY=http://{PROXY} exec {causeway:?} \"$@\""))?;
        let node = json!({ "Name": "1a", "RegionID": 1, "HostName": "public.invalid" });
        fs::write(dir.join("public"), json!({ "Regions": { "1": { "RegionID": 1, "Nodes": [node] } } }).to_string())?;
        let public = async move || fs::read_to_string(dir.join("public")).map_err(|_| StatusCode::BAD_GATEWAY);
        let proxy = axum::serve(tokio::net::TcpListener::bind(PROXY).await?, axum::Router::new().fallback(public));

        let fra = Shell::on_loopback()?;
        let (node, tokens) =
            fra.start(&format!("causeway init {} --open --region fra", loopback_options()?), "foreground").await?;
        let server = Server { _headscale: launcher, shell, fra, tokens, _node: node };
        let steps = async {
            server.shell.run("chown 7:8 config.yaml; chmod 640 config.yaml; cp config.yaml stock; ./restart", 0, "").await?;
            test(&server, &server.shell).await
        };
        let outcome = tokio::select! {
            outcome = steps => outcome,
            ended = proxy => Err(anyhow::anyhow!("the proxy has ended: {ended:?}")),
        };
        outcome.context(server.shell.run("tail log headscale.log || true", 0, "").await?)
    })
}

impl Server {
    fn link(&self, options: &str) -> anyhow::Result<String> {
        Ok(format!("causeway link {} --dir . --no-names --headscale-config config.yaml {options}", word(&self.tokens, "cwl1:")?))
    }

    /// Leaves only the manager running, so that the test can write the link's file.
    async fn manage(&self, public_relays: &str) -> anyhow::Result<Child> {
        let link = self.link(&format!("{MANAGE} --public-relays {public_relays}"))?;
        let (linked, _) = self.shell.start(&link, "Headscale serves").await?;
        self.shell.run(&format!("grep cwl1: /proc/{}/cmdline", linked.id().context("it has exited")?), 1, "").await?;
        self.shell.stop(linked).await?;
        self.manager().await
    }

    async fn manager(&self) -> anyhow::Result<Child> {
        Ok(self.shell.start("causeway link --run-manager default.manager.json", "delivering").await?.0)
    }

    /// Writes one region, with an entry for each letter.
    fn publish(&self, id: u64, letters: &str) -> anyhow::Result<()> {
        let nodes: Vec<_> =
            letters.chars().map(|name| json!({ "name": name, "regionid": id, "hostname": format!("{name}.invalid") })).collect();
        let dir = self.shell.dir.path();
        fs::write(
            dir.join("new"),
            format!("regions:\n  {id}: {}", json!({ "regionid": id, "regioncode": "a", "nodes": nodes })),
        )?;
        Ok(fs::rename(dir.join("new"), dir.join("default.yaml"))?)
    }

    /// Waits until the names of a region's entries have these initials, and the manager has seen that.
    async fn serves(&self, id: &str, initials: &str) -> anyhow::Result<()> {
        let matches = |nodes: &Value, key: &str| {
            nodes.as_array().into_iter().flatten().filter_map(|node| node[key].as_str()?.chars().next()).eq(initials.chars())
        };
        let is_served = async || {
            let page: Value = serde_json::from_str(&self.shell.until(DEBUG_PAGE, 0, "").await?)?;
            let status: Value = serde_json::from_str(&self.shell.run(STATUS, 0, "").await?)?;
            let is_known = matches(&status["served"]["Regions"][id]["Nodes"], "Name");
            Ok((is_known && matches(&page["regions"][id]["nodes"], "name")).then_some(()))
        };
        wait_for(initials, DEADLINE, is_served).await
    }

    /// Waits until the manager has nothing that holds a map back.
    async fn has_no_problem(&self) -> anyhow::Result<()> {
        self.shell.until(STATUS, 0, r#""problem":null"#).await.map(drop)
    }

    /// Counts Headscale's starts since the last call.
    async fn starts(&self) -> anyhow::Result<usize> {
        Ok(self.shell.run("cat starts; : >starts", 0, "").await?.len())
    }
}

#[test]
fn an_existing_link_switches_to_failover_and_back() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let nyc = Shell::on_loopback()?;
        let join = format!("causeway join {} {} --region nyc", word(&server.tokens, "cwj1:")?, loopback_options()?);
        let _second = nyc.start(&join, VERIFIED).await?;
        hs.start(&server.link("")?, "Tailscale's public relays").await?.0.kill().await?;
        let link = "causeway link --dir .";
        hs.run(&format!("{link} {MANAGE} --public-relays drop --dry-run; cmp stock config.yaml"), 0, "+  urls: []").await?;
        ensure!(server.starts().await? == 1);

        hs.stop(hs.start(&format!("{link} {MANAGE}"), "no failover between regions").await?.0).await?;
        hs.run(DEBUG_PAGE, 0, "public.invalid").await?;
        let (linked, printed) = hs.start(&format!("{link} --manage --public-relays drop"), "ready for failover").await?;
        ensure!(printed.contains("a power cut of this server, which also runs fra-1, nyc-1"), "{printed}");
        server.serves("901", "fffn").await?;
        server.serves("902", "nnnf").await?;
        hs.run("cmp stock config.yaml.before-causeway; stat -c %u:%g:%a config.yaml", 0, "7:8:640").await?;
        hs.run(&server.link(MANAGE)?.replace("--dir .", "--dir other"), 1, "another `causeway link` manages").await?;
        hs.stop(linked).await?;
        server.starts().await?;
        hs.stop(hs.start(link, "ready for failover").await?.0).await?;
        ensure!(server.starts().await? == 0);

        hs.run(&format!("{link} --unmanage; cmp stock config.yaml"), 0, "no longer get the fleet's regions").await?;
        hs.run("ls | grep -E 'json|causeway-derp|before' || grep @ default.yaml", 1, "").await?;
        hs.run(DEBUG_PAGE, 0, "public.invalid").await.map(drop)
    })
}

#[test]
fn a_failed_installation_leaves_everything_as_it_was() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        for (fault, cause, starts, repair) in [
            ("touch config.yaml", "edited after Headscale started", 0, "./restart"),
            (
                "sed -i s,//127.0.0.1:8080,//hs.invalid:8080, config.yaml; ./restart",
                "use an https",
                1,
                "cp stock config.yaml; ./restart",
            ),
            (STOP, "is not running", 0, "./restart"),
            ("mv public gone", "remove it from `derp.urls`", 0, "mv gone public"),
            ("chmod -x restart", "command failed", 0, "chmod +x restart"),
            ("echo 'cmp stock config.yaml || exit 1' >hook", "command failed", 2, DEBUG_PAGE),
            ("echo export HEADSCALE_DERP_PATHS=/dev/null >hook", "does not serve", 2, DEBUG_PAGE),
        ] {
            server.starts().await?;
            hs.run(&format!("{fault}; {}", server.link(MANAGE)?), 1, cause).await?;
            ensure!(server.starts().await? == starts, "{fault}");
            hs.run(&format!("{repair}; cmp stock config.yaml; ! ls | grep -E 'default|causeway-derp|before'"), 0, "").await?;
        }
        // The check passes before the edit, and fails after it.
        hs.run(": >hook; ./restart", 0, "").await?;
        server.starts().await?;
        hs.run(&server.link(&format!("{MANAGE} --check-command 'cmp stock config.yaml'"))?, 1, "--check-command reports").await?;
        ensure!(server.starts().await? == 0);
        hs.run("cmp stock config.yaml", 0, "").await.map(drop)
    })
}

#[test]
fn a_headscale_that_hangs_after_closing_its_listener_is_killed() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let _manager = server.manage("drop").await?;
        server.has_no_problem().await?;
        // The process no longer reacts, and its port refuses connections.
        let refuse = "nft 'table ip t { chain c { type filter hook input priority 0; tcp dport 8080 reject with tcp reset; }; }'";
        let script = fs::read_to_string(hs.dir.path().join("restart"))?;
        write_program(
            &hs.dir.path().join("restart"),
            &script.replacen('\n', &format!("\nkill -STOP $(cat pid); {refuse}\n"), 1),
        )?;
        hs.run("echo 'nft delete table ip t' >hook", 0, "").await?;
        server.publish(901, "z")?;
        server.serves("901", "z").await?;
        hs.run("cat log", 0, "killed Headscale").await.map(drop)
    })
}

#[test]
fn the_order_is_learned_kept_and_given_up() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let manager = server.manage("drop").await?;
        server.publish(901, "abcdefghij")?;
        server.serves("901", "abcdefghij").await?;
        hs.stop(manager).await?;
        let _manager = server.manager().await?;
        server.starts().await?;
        server.publish(901, "bcdefghija")?;
        server.serves("901", "bcdefghija").await?;
        ensure!(server.starts().await? == 1);
        hs.run(STATUS, 0, "for a new map (moved b forward in region 901)").await?;

        hs.run("echo 'export HEADSCALE_DNS_BASE_DOMAIN=d$$.test' >hook; ./restart", 0, "").await?;
        hs.until(STATUS, 0, "unpredictably").await?;
        ensure!(server.starts().await? == 3);
        hs.run(": >hook; sed -i 's/base_domain: .*/base_domain: other.test/' config.yaml; ./restart", 0, "").await?;
        hs.until(STATUS, 0, r#""order_problem":null"#).await?;
        server.serves("901", "bcdefghija").await?;

        hs.run("sed -i s/^metrics_listen/#metrics_listen/ config.yaml; ./restart", 0, "").await?;
        hs.until(STATUS, 0, r#""served":null,"order_problem":"the served order cannot be verified"#).await?;
        server.publish(901, "a")?;
        hs.until("tail -n 1 log", 0, "for a new map").await?;
        hs.run("sed -i s/^#metrics_listen/metrics_listen/ config.yaml; ./restart", 0, "").await?;
        server.serves("901", "a").await?;
        hs.run(STATUS, 0, r#""order_problem":null"#).await.map(drop)
    })
}

#[test]
fn the_manager_waits_for_the_operator_and_restores_the_last_good_map() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        server.publish(900, "o")?;
        let edit = r#"s|^  paths: .*|  paths: [other.yaml]|; s|^  path: ""|  path: acl|; s|^  extra_records: .*|  extra_records_path: records|"#;
        hs.run(
            &format!("mv default.yaml other.yaml; echo {{}} >acl; touch records; sed -i '{edit}' config.yaml; ./restart"),
            0,
            "",
        )
        .await?;
        let mut manager = server.manage("keep").await?;
        for (letter, fault, cause, starts, repair) in [
            ("a", "echo 'mine: 1' >>config.yaml", "config.yaml was edited after Headscale started (`mine`)", 0, "./restart"),
            ("b", "cp other.yaml old; echo [ >other.yaml", "other.yaml, or remove it", 0, "cp old other.yaml"),
            ("c", r#"echo '{"hosts": {"a": "100.64.0.1"}}' >acl"#, "acl was edited", 0, "kill -HUP $(cat pid)"),
            ("d", "mv public gone", "remove it from `derp.urls`", 0, "mv gone public"),
            ("r", r#"echo '[{"name": 1}]' >records"#, "`name` is not a string", 0, "echo [] >records; ./restart"),
            ("k", "cp noise_private.key key; echo x >noise_private.key", "key was edited", 0, "cp key noise_private.key"),
            ("e", STOP, "is not running", 0, "./restart"),
            ("f", r#"echo 'grep \"f\" causeway-derp.yaml && exit 1' >hook"#, "last good map", 2, ": >hook; ./restart"),
        ] {
            hs.stop(manager).await?;
            server.starts().await?;
            hs.run(fault, 0, "").await?;
            server.publish(901, letter)?;
            manager = server.manager().await?;
            hs.until(STATUS, 0, cause).await?;
            ensure!(server.starts().await? == starts, "{fault}");
            hs.run(repair, 0, "").await?;
            server.serves("901", letter).await?;
        }

        server.starts().await?;
        for (id, letters, cause) in [
            (900, "a", "ID 900 is already in use"),
            (1, "a", "ID 1 is already in use"),
            (901, "aa", "unique"),
            (901, "", "no relay"),
        ] {
            server.publish(id, letters)?;
            hs.until(STATUS, 0, cause).await?;
        }
        for (create, cause) in
            [("ln old", "single name"), ("ln -s old", "os error 40"), ("mkfifo", "regular"), ("truncate -s 1G", "too large")]
        {
            hs.run(&format!("{create} new; mv new default.yaml"), 0, "").await?;
            hs.until(STATUS, 0, cause).await?;
        }
        ensure!(server.starts().await? == 0);
        hs.stop(manager).await?;
        hs.run("rm default.yaml; causeway link --dir . --unmanage; grep mine: config.yaml", 0, r#"+  paths: ["other.yaml"]"#)
            .await
            .map(drop)
    })
}
