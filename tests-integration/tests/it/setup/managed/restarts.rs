//! What the manager asks Headscale before a restart, and what it does after a failed one.

use super::*;

/// Runs a copy of the program as its own user, who can read the configuration only through a supplementary group. Only a
/// variable names the policy.
const AS_OWN_USER: &str = r#"cp -L headscale server; chmod 755 . server
    echo '{"acls": []}' >acl; chown -R 9:9 .; chown 7:8 config.yaml
    echo 'headscale() { HEADSCALE_POLICY_PATH=acl exec setpriv --reuid 9 --regid 9 --groups 8 ./server "$@"; }' >hook"#;
const CLI: &str = "headscale -c config.yaml";

#[test]
fn a_headscale_that_would_not_start_is_left_running() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        hs.run("ip address add 192.0.2.9 dev lo; sed -i 's/^\\(grpc_listen_addr:\\).*/\\1 192.0.2.9:50443/; s/insecure: false/insecure: true/' config.yaml", 0, "").await?;
        hs.run(&format!("{STOP}; {AS_OWN_USER}; ./restart; {CLI} users create bob"), 0, "").await?;
        hs.run(r#"echo '{"nodeAttrs": [{"target": ["bob@"], "attr": ["drive:access"]}]}' >acl; ./restart"#, 0, "").await?;
        let mut manager = server.manage("drop").await?;
        let destroy = format!("{CLI} users destroy --name bob --force || true");
        let create = format!("{CLI} users create bob");
        for (letter, fault, cause, repair) in [
            ("a", "chmod 600 config.yaml", "permission denied", "chmod 640 config.yaml"),
            ("b", &*destroy, "user not found", &*create),
            ("d", "ip address del 192.0.2.9/32 dev lo", "change `grpc_listen_addr`", "ip address add 192.0.2.9 dev lo"),
            ("c", "mv noise_private.key key", "restore", "test ! -e noise_private.key; mv key noise_private.key"),
        ] {
            hs.stop(manager).await?;
            server.starts().await?;
            hs.run(fault, 0, "").await?;
            server.publish(901, letter)?;
            manager = server.manager().await?;
            hs.until(STATUS, 0, cause).await?;
            ensure!(server.starts().await? == 0, "{fault}");
            hs.run(repair, 0, "").await?;
            server.serves("901", letter).await?;
        }

        // No map is pending here, so this is the periodic check. The new program would have stored its version in the database.
        server.starts().await?;
        hs.run(r"sed 's/\t(devel)\t/\tv0.99.0\t/' server >new; chmod 755 new; mv new server", 0, "").await?;
        hs.until(STATUS, 0, "server was replaced after it started").await?;
        hs.run("cat db.sqlite* | grep -ac v0.99.0", 1, "").await?;
        ensure!(server.starts().await? == 0);
        hs.run("./restart", 0, "").await?;
        hs.until(
            STATUS,
            0,
            r#""problem":null,"warnings":["this release of Causeway knows Headscale 0.27 to 0.30, but not 0.99.0"#,
        )
        .await?;
        hs.run("cat db.sqlite* | grep -ac v0.99.0", 0, "").await.map(drop)
    })
}

#[test]
fn only_a_changed_setting_holds_a_map_back() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        server.publish(900, "o")?;
        let oidc = "oidc: {issuer: 'http://issuer.invalid', client_id: a, only_start_if_oidc_is_available: false}";
        let edit = r#"s|^  paths: .*|  paths: [other.yaml]|; s|^  path: ""|  path: acl|"#;
        let prepare = format!(r#"mv default.yaml other.yaml; echo '{{"acls": []}}' >acl; echo "{oidc}" >>config.yaml"#);
        hs.run(&format!("{prepare}; sed -i '{edit}' config.yaml; ./restart"), 0, "").await?;
        let link = server.link(&format!("{MANAGE} --public-relays drop"))?;
        let (linked, printed) = hs.start(&link, "Headscale serves").await?;
        ensure!(printed.contains("other.yaml only when it restarts"), "{printed}");
        hs.stop(linked).await?;

        // Headscale would start without its issuer, and then offer no OIDC.
        hs.run("mv public gone", 0, "").await?;
        let manager = server.manager().await?;
        hs.until(STATUS, 0, "wait for `oidc.issuer`").await?;
        hs.stop(manager).await?;

        hs.run(r"mv gone public; sed -i 's/^listen_addr: \(.*\)/LISTEN_ADDR: '\''\1'\'' # mine/; s/$/\r/' config.yaml", 0, "")
            .await?;
        hs.run(r#"printf '{ /* none */\n"acls": [ ], }' >acl; sed -i s/o.invalid/p.invalid/ other.yaml"#, 0, "").await?;
        let _manager = server.manager().await?;
        hs.until(STATUS, 0, r#""problem":null,"warnings":["clients do not have the new content of"#).await?;
        server.publish(901, "a")?;
        server.serves("901", "a").await?;
        hs.run(DEBUG_PAGE, 0, "p.invalid").await?;
        hs.run(STATUS, 0, r#""uncovered":"the fleet does not replace the relays of region 900"#).await?;
        hs.until(STATUS, 0, r#""warnings":[]"#).await?;

        hs.run("sed -i 's/level: info/level: warn/' config.yaml", 0, "").await?;
        hs.until(STATUS, 0, "was edited after Headscale started (`log.level`)").await.map(drop)
    })
}

#[test]
fn a_failed_start_is_reported_and_deliveries_resume_after_the_repair() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        // Like most supervisors, this one does not wait for the start. The name tells its process from those of other tests.
        let supervisor = r#"name=hs$$; ln -s headscale $name
            sed -i "\$d; s|headscale -c|./$name -c|" restart; ./restart"#;
        hs.run(supervisor, 0, "").await?;
        hs.until(DEBUG_PAGE, 0, "").await?;
        let _manager = server.manage("drop").await?;
        server.has_no_problem().await?;

        hs.run("echo export HEADSCALE_LISTEN_ADDR=192.0.2.1:8080 >hook", 0, "").await?;
        server.publish(901, "a")?;
        hs.until("cat log", 0, "Headscale exited after its restart, and Headscale says").await?;
        hs.until(STATUS, 0, "cannot assign requested address").await?;
        hs.run(": >hook; ./restart", 0, "").await?;
        server.serves("901", "a").await?;
        server.has_no_problem().await
    })
}

#[test]
fn another_user_cannot_hold_the_lock() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let dir = fs::File::open(hs.dir.path())?;
        dir.lock()?;
        let _manager = server.manage("drop").await?;
        hs.until("stat -c %u:%a .causeway-manager.lock", 0, "0:600").await.map(drop)
    })
}

/// Headscale 0.30 has `check all` in place of `configtest`. The stand-ins are today's program with that command renamed.
#[test]
fn a_check_that_headscale_lacks_holds_no_map_back() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let _manager = server.manage("drop").await?;
        hs.run(r#"echo 'headscale() { exec ./server "$@"; }' >hook"#, 0, "").await?;
        for (renamed, letter, status) in [
            ("check     ", "a", r#""problem":null,"warnings":[]"#),
            ("configbest", "b", "it has neither that command nor `check all`"),
        ] {
            hs.run(&format!("sed 's/configtest/{renamed}/g' headscale >new; chmod 755 new; mv new server; ./restart"), 0, "")
                .await?;
            server.publish(901, letter)?;
            server.serves("901", letter).await?;
            hs.until(STATUS, 0, status).await?;
        }
        Ok(())
    })
}
