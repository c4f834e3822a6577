//! The running Headscale counts, not its file: variables, containers and the embedded relay.

use super::*;

const METRICS: &str = "--headscale-metrics http://127.0.0.1:9090";

/// Starts Headscale with a private /etc that hides its socket, after the command `mount`.
///
/// Another process with the argument `serve` starts at the same moment, and ends with it.
fn in_container(mount: &str) -> String {
    let other = "setpriv --pdeathsig KILL tail -F serve 2>/dev/null 9>&-";
    let setup = format!("mount -t tmpfs etc /etc; mkdir /etc/headscale; {mount}; export HEADSCALE_UNIX_SOCKET=/etc/socket");
    format!(
        r#"echo 'headscale() {{ {other} & exec unshare -m sh -ec "{setup}; exec ./headscale -c config.yaml serve"; }}' >hook; ./restart"#
    )
}

#[test]
fn variables_override_the_file() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let link = server.link(&format!("{MANAGE} --public-relays drop"))?;
        for (variable, value) in
            [("HEADSCALE_DERP_URLS", "http://controlplane.tailscale.com/a"), ("HEADSCALE_DERP_PATHS", "/dev/null")]
        {
            hs.run(&format!("echo export {variable}={value} >hook; ./restart"), 0, "").await?;
            server.starts().await?;
            hs.run(&link, 1, &format!("Remove {variable}")).await?;
            hs.run("cmp stock config.yaml", 0, "").await?;
            ensure!(server.starts().await? == 0);
        }

        let edit = r#"s/^  base_domain:.*//; s/auto_update_enabled: true/auto_update_enabled: "True"/"#;
        hs.run(&format!("sed -i '{edit}' config.yaml; cp config.yaml stock"), 0, "").await?;
        hs.run("echo export HEADSCALE_DNS_BASE_DOMAIN=a.test HEADSCALE_DERP_AUTO_UPDATE_ENABLED=1 >hook; ./restart", 0, "")
            .await?;
        let (linked, _) = hs.start(&link, "false in Headscale's variable HEADSCALE_DERP_AUTO_UPDATE_ENABLED").await?;
        hs.run(
            "echo export HEADSCALE_DNS_BASE_DOMAIN=a.test HEADSCALE_METRICS_LISTEN_ADDR=127.0.0.1:9191 >hook; ./restart",
            0,
            "",
        )
        .await?;
        hs.until(r#"grep '"served":{' default.status.json"#, 0, r#""order_problem":null"#).await?;
        hs.stop(linked).await?;
        hs.run("causeway link --dir . --unmanage; cmp stock config.yaml", 0, "").await.map(drop)
    })
}

#[test]
fn a_container_is_given_only_files_that_it_sees() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let link = server.link(&format!("{MANAGE} {METRICS} --public-relays drop"))?;
        hs.run(&in_container("touch /etc/headscale/config.yaml; mount --bind config.yaml /etc/headscale/config.yaml"), 0, "")
            .await?;
        server.starts().await?;
        hs.run(&link, 1, "not only the file").await?;
        ensure!(server.starts().await? == 0);

        hs.run(&in_container("mount --bind . /etc/headscale"), 0, "").await?;
        let (linked, _) = hs.start(&link, "Headscale serves").await?;
        hs.run(STATUS, 0, "restarted without `headscale configtest` (it runs in a container)").await?;
        hs.run("chmod 600 config.yaml", 0, "").await?;
        hs.until(STATUS, 0, "another owner or mode").await?;
        hs.stop(linked).await?;

        hs.run(&format!("{link} --check-command 'echo Error: no such user; false'"), 1, "reports: no such user").await?;
        hs.stop(hs.start(&format!("{link} --check-command true"), "Headscale serves").await?.0).await?;
        hs.run(STATUS, 0, r#""problem":null,"warnings":[]"#).await?;

        hs.run(&format!("{STOP}; cp config.yaml managed; causeway link --dir . --unmanage --public-relays drop"), 1, "mount")
            .await?;
        hs.run("cmp managed config.yaml", 0, "").await.map(drop)
    })
}

#[test]
fn conflicts_with_the_embedded_relay_are_named() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let _manager = server.manage("drop").await?;
        let stun = tokio::net::UdpSocket::bind("127.0.0.1:0").await?;
        let port = stun.local_addr()?.port();
        let edit = format!(
            r#"0,/^    enabled: false/s//    enabled: true/; s/stun_listen_addr: .*/stun_listen_addr: "127.0.0.1:{port}"/"#
        );
        hs.run(&format!("sed -i '{edit}' config.yaml"), 0, "").await?;
        hs.until(STATUS, 0, &format!("has {port}/udp")).await?;

        drop(stun);
        hs.run("echo export HEADSCALE_SERVER_URL=https://a.invalid >hook; ./restart", 0, "").await?;
        server.publish(901, "a")?;
        hs.until(STATUS, 0, "embedded relay has the same address as a relay of the fleet (a.invalid:443)").await?;
        hs.run(STATUS, 0, r#""uncovered":"the clients of Headscale's embedded relay"#).await?;

        // Its own port is no conflict, but a new one can be.
        hs.run("echo 'mine: 1' >>config.yaml", 0, "").await?;
        ensure!(!hs.until(STATUS, 0, "(`mine`)").await?.contains("/udp"));
        let stun = tokio::net::UdpSocket::bind("127.0.0.1:0").await?;
        let other = stun.local_addr()?.port();
        hs.run(&format!("sed -i s/:{port}/:{other}/ config.yaml"), 0, "").await?;
        hs.until(STATUS, 0, &format!("has {other}/udp")).await.map(drop)
    })
}
