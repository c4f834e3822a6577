//! `--public-relays` and `--fault-restarts`.

use super::*;

const LINK: &str = "causeway link --dir .";
const FLEET_STATUS: &str = "causeway status -o json | tr -d ' '";
/// Creates the file `lost` if Headscale ever starts without region 1.
const WATCH_REGION: &str =
    r#"echo 'grep -q "^[^#]*//controlplane" config.yaml || grep -q "^  1:" causeway-derp.yaml || touch lost' >hook"#;
const AGE_TIMES: &str = r#"echo '{"version": 1, "aliased_at": 1, "current_at": 1}' >default.public.json"#;

impl Server {
    async fn join(&self, region: &str) -> anyhow::Result<(Shell, Child)> {
        let shell = Shell::on_loopback()?;
        let join = format!("causeway join {} {} --region {region}", word(&self.tokens, "cwj1:")?, loopback_options()?);
        let (node, _) = shell.start(&join, VERIFIED).await?;
        Ok((shell, node))
    }

    /// Reruns the link with `options`, and returns once its map is served.
    async fn relink(&self, options: &str) -> anyhow::Result<Child> {
        Ok(self.shell.start(&format!("{LINK} {options}"), "Headscale serves").await?.0)
    }

    /// The served entries of region 1, each as `NAME HOST STUN_PORT`.
    async fn public_region(&self) -> anyhow::Result<Vec<String>> {
        let page: Value = serde_json::from_str(&self.shell.until(DEBUG_PAGE, 0, "").await?)?;
        let entry = |node: &Value| {
            format!("{} {} {}", node["name"], node["hostname"], node["stun_port"].as_i64().unwrap_or(0)).replace('"', "")
        };
        Ok(page["regions"]["1"]["nodes"].as_array().into_iter().flatten().map(entry).collect())
    }
}

/// What [`Server::public_region`] returns for the copy of a public region with one relay at `host`.
fn copy_of(host: &str) -> [String; 4] {
    let [first, second, third] = [1, 2, 3].map(|number| format!("1-{number}@placeholder placeholder.invalid -1"));
    [first, second, third, format!("1-1@public {host} -1")]
}

#[test]
fn a_public_region_id_survives_every_switch() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let (nyc, _node) = server.join("nyc").await?;
        hs.run(WATCH_REGION, 0, "").await?;
        hs.stop(hs.start(&server.link(MANAGE)?, "subnet routes").await?.0).await?;
        let alias = ["fra-1@1 127.", "nyc-1@1 127."];
        let (copy, original) = (copy_of("public.invalid"), ["1a public.invalid 0"]);
        let copy = copy.each_ref().map(String::as_str);
        for (choice, expected) in [
            ("drop", &alias[..]),
            ("fallback", &copy),
            ("keep", &original),
            ("fallback", &copy),
            ("drop", &alias),
            ("keep", &original),
            ("drop", &alias),
        ] {
            let linked = server.relink(&format!("--manage --public-relays {choice}")).await?;
            let served = server.public_region().await?;
            let begins_as_expected = served.iter().zip(expected).all(|(entry, start)| entry.starts_with(start));
            ensure!(served.len() == expected.len() && begins_as_expected, "{choice}: {served:?}");
            server.has_no_problem().await?;
            if choice != "keep" {
                server.serves("901", "fffn").await?;
                server.serves("902", "nnnf").await?;
                let link = format!(r#"{FLEET_STATUS} | grep -E '"(served|failover_map)"' | sort | tr -d '\n,'"#);
                nyc.until(&link, 0, r#""failover_map":true"served":"current""#).await?;
            }
            hs.stop(linked).await?;
        }

        hs.run(&format!("{LINK} --unmanage --public-relays fallback"), 2, "needs --manage").await?;
        hs.run(&format!("{LINK} --unmanage; cmp stock config.yaml"), 0, "whose home region leaves the map").await?;
        ensure!(server.public_region().await? == original);
        hs.run("ls | grep -E 'lost|json' || grep @ default.yaml", 1, "").await.map(drop)
    })
}

#[test]
fn an_alias_follows_the_fleet_and_leaves_without_a_restart_of_its_own() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        hs.stop(hs.start(&server.link(&format!("{MANAGE} --public-relays drop"))?, "Headscale serves").await?.0).await?;
        let _nyc = server.join("nyc").await?;
        hs.stop(server.relink("").await?).await?;
        ensure!(server.public_region().await?.len() == 2);

        hs.run(AGE_TIMES, 0, "").await?;
        server.starts().await?;
        hs.stop(server.relink("").await?).await?;
        ensure!(server.starts().await? == 0 && server.public_region().await?.len() == 2);

        let _sin = server.join("sin").await?;
        let _linked = server.relink("").await?;
        hs.until(DEBUG_PAGE, 0, "sin-1").await?;
        ensure!(server.public_region().await?.is_empty());
        Ok(())
    })
}

#[test]
fn the_copy_survives_failed_fetches_and_is_replaced_once_it_is_old() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let (nyc, _node) = server.join("nyc").await?;
        hs.run(&format!("{WATCH_REGION}; mv public gone"), 0, "").await?;
        let (linked, _) = hs.start(&server.link(&format!("{MANAGE} --public-relays fallback"))?, "there is no fallback").await?;
        nyc.until("causeway status | tr -s ' \n' ' '", 0, "clients cannot fall back").await?;
        hs.stop(linked).await?;
        hs.run("mv gone public", 0, "").await?;
        hs.stop(hs.start(LINK, "Clients fall back").await?.0).await?;

        // --manage alone keeps the choice.
        server.starts().await?;
        for fault in ["sed -i s/public.invalid/moved.invalid/ public", "mv public gone; echo '<html>' >public"] {
            hs.run(fault, 0, "").await?;
            hs.stop(server.relink("--manage").await?).await?;
        }
        hs.run(&format!("rm public; {AGE_TIMES}"), 0, "").await?;
        let linked = server.relink("").await?;
        nyc.until("causeway status | tr -s ' \n' ' '", 0, "days old").await?;
        hs.stop(linked).await?;
        assert_eq!((server.starts().await?, server.public_region().await?), (0, copy_of("public.invalid").into()));

        hs.run("mv gone public", 0, "").await?;
        let _linked = server.relink("").await?;
        ensure!(server.starts().await? == 1 && server.public_region().await? == copy_of("moved.invalid"));
        hs.run("test ! -e lost", 0, "").await.map(drop)
    })
}

#[test]
fn forbidden_fault_restarts_are_stored_and_reported_and_a_join_is_still_delivered() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let link = server.link(&format!("{MANAGE} --public-relays drop --fault-restarts forbid"))?;
        hs.stop(hs.start(&link, "not restarted for a silent relay").await?.0).await?;
        let linked = server.relink("--manage").await?;
        let (nyc, _node) = server.join("nyc").await?;
        server.serves("902", "nnnf").await?;
        nyc.until(FLEET_STATUS, 0, "--fault-restartsallow").await?;
        hs.stop(linked).await?;

        hs.run(&format!("{LINK} --fault-restarts allow"), 2, "--manage").await?;
        let _linked = server.relink("--manage --fault-restarts allow").await?;
        // The next reason: this test has only one server.
        nyc.until(FLEET_STATUS, 0, "runsontheserverof").await.map(drop)
    })
}
