//! A node shares its machine with Headscale, and its fleet with the nodes of Terraform.

use causeway_control::testing::stored;

use super::*;

/// Defines `beside COMMAND`, which sees `./etc` as `/etc`.
const BESIDE: &str = "#!/bin/sh\nexec unshare --mount sh -c 'mount --bind etc /etc && exec \"$@\"' sh \"$@\"\n";

pub(super) fn machine(network: &mut Network) -> anyhow::Result<(Shell, Ipv4Addr)> {
    let (shell, ip) = Shell::on(network)?;
    write_program(&shell.dir.path().join("beside"), BESIDE)?;
    fs::create_dir(shell.dir.path().join("etc"))?;
    Ok((shell, ip))
}

#[tokio::test(flavor = "multi_thread")]
async fn init_writes_every_port_and_avoids_those_of_a_stopped_headscale() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (shell, ip) = machine(network)?;
    let ports = async |options: &str| {
        let line = format!("beside causeway init {ip} --open --dir node --dry-run {options} 2>/dev/null");
        let config: toml::Table = shell.run(&line, 0, "").await?.parse()?;
        anyhow::Ok(
            ["derp", "stun", "mesh", "metrics"].map(|section| config[section]["listen"].as_str().unwrap_or_default()).join(" "),
        )
    };
    assert_eq!(ports("").await?, "[::]:443 [::]:3478 [::]:7443 127.0.0.1:19090");
    assert_eq!(ports("--port 7443").await?, "[::]:7443 [::]:3478 [::]:7444 127.0.0.1:19090");
    let headscale =
        "listen_addr: :443\nmetrics_listen_addr: :19090\nderp: {server: {enabled: true, stun_listen_addr: 0.0.0.0:3478}}";
    shell.run(&format!("mkdir etc/headscale; echo '{headscale}' >etc/headscale/config.yaml"), 0, "").await?;
    assert_eq!(ports("").await?, "[::]:8443 [::]:3479 [::]:7443 127.0.0.1:19091");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn init_avoids_the_region_ids_of_headscales_other_maps() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (shell, ip) = machine(network)?;
    shell.run("mkdir etc/headscale; echo 'derp: {paths: [/etc/derp.yaml]}' >etc/headscale/config.yaml", 0, "").await?;
    let map = "regions: {901: {regionid: 901, nodes: [{name: a, regionid: 901, hostname: old.test}]}}";
    fs::write(shell.dir.path().join("etc/derp.yaml"), map)?;
    for (options, printed) in
        [("", "id = 902"), ("--region-id 950", "id = 950"), ("--region-id 901", "901 is in use in /etc/derp")]
    {
        shell.run(&format!("beside causeway init {ip} --open --dir node --dry-run {options}"), 0, printed).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn init_reads_overrides_as_the_node_does_and_knows_its_file_of_each_release() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let ((shell, _), init) = (Shell::on(network)?, "causeway init 127.0.0.1 --open --dir node --dry-run");
    for (set, code, printed) in [
        ("region.name=2024", 0, r#"name = "2024""#),
        ("http.trusted_proxies=10.0.0.0/8,::1/128", 0, r#"["10.0.0.0/8", "::1/128"]"#),
        ("limits={connections=900}", 0, "connections = 900"),
        ("region.id=fra", 2, "--set region.id=fra"),
        (&format!("{}a=1", "a.".repeat(30_000)), 2, "more than 8 parts"),
    ] {
        shell.run(&format!("{init} --set '{set}'"), code, printed).await?;
    }
    for (release, has_metrics_port) in [("0.3.0/init", false), ("0.4.0/init", true), ("0.5.0/init", true), ("0.6.0/init", true)] {
        stored::copy(&stored::dir(release), &shell.dir.path().join("node"))?;
        let printed = shell.run(init, 0, "Written by").await?;
        ensure!(printed.contains("/srv/causeway") && printed.contains("19090") == has_metrics_port, "{printed}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_metrics_port_stays_with_whichever_program_needs_it() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (shell, ip) = machine(network)?;
    let config = format!(
        "name = 'a'\nstandalone = true\nregion = {{ id = 900, code = 'a' }}\nadvertise.host_name = '{ip}'\n\
         tls.self_signed = true\nderp.listen = '{ip}:0'\nstun.listen = ''\nadmission.open = true\n"
    );
    fs::write(shell.dir.path().join("node.toml"), config)?;
    let start = async |options: &str, port: u16| {
        let line = format!("beside causewayd --config node.toml --ready-file ready --set data_dir=$PWD/{options}");
        let (node, _) = shell.start(&line, "serving").await?;
        shell.run("cat ready", 0, &format!("127.0.0.1:{port}")).await.map(|_| node)
    };
    let explicit = "second --set metrics.listen=127.0.0.1:9090";
    let mut first = start("first", 9090).await?;
    start("second", 19090).await?.kill().await?;
    first.kill().await?;
    start("second", 19090).await?.kill().await?;
    start(explicit, 9090).await?.kill().await?;

    shell.run("mkdir etc/headscale", 0, "").await?;
    start("third", 19090).await?.kill().await?;
    for (headscale, options, port) in [(9091, "first", 9090), (9090, "first", 19090), (9090, explicit, 19090)] {
        shell.run(&format!("echo 'metrics_listen_addr: 127.0.0.1:{headscale}' >etc/headscale/config.yaml"), 0, "").await?;
        start(options, port).await?.kill().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn provisioning_evicts_only_its_own_nodes_and_an_evicted_one_stays_stopped() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (shell, _) = Shell::on(network)?;
    let leash = fs::File::create(shell.dir.path().join("leash"))?;
    leash.lock()?;
    for number in 1..=4 {
        let config = format!(r#"{{"name": "a-{number}", "region": {{"id": 901, "code": "a"}}, "bind": "127.0.1.{number}"}}"#);
        shell.run(&format!("causeway local start --state-dir f --leash leash --config '{config}'"), 0, "").await?;
    }
    let (apply, cli) = ("causeway local init --state-dir f --voters a-1", "causeway --socket f/a-1/operator.sock");
    shell.run(apply, 0, "").await?;
    let token = word(&shell.run(&format!("{cli} token join"), 0, "").await?, "cwj1:")?;
    let (joined, _) = shell.start(&format!("causeway join {token} 127.0.2.1 --region sin --dir node"), "foreground").await?;

    let is_evicted = "causewayd --config f/a-4/node.toml --is-evicted";
    shell.run(is_evicted, 1, "").await?;
    shell.run(&format!("{cli} token revoke {token}; {cli} node evict a-4 --even-if-alive"), 0, "").await?;
    shell.until("flock -n f/a-4/supervisor.lock cat f/a-4/*log", 0, "stays stopped").await?;
    shell.run(is_evicted, 0, "identity/rejoin").await?;
    shell.run(&format!("touch f/a-4/data/identity/rejoin; {is_evicted}"), 1, "").await?;
    let remove = "causeway local stop --state-dir f --remove --node";
    shell.run(&format!("{remove} a-4"), 0, "").await?;

    shell.stop(joined).await?;
    // Release 0.3.0 has no roster.
    for (node, before) in [("a-3", "rm f/roster.json"), ("a-2", "test -s f/roster.json")] {
        let line = format!("{before}; {remove} {node}; {apply} --before-policy");
        let printed = shell.run(&line, 0, &format!("evicted {node}")).await?;
        ensure!(printed.contains("sin-1 is unreachable, but stays"), "{printed}");
    }
    shell.run(&format!("{cli} node ls"), 0, "sin-1").await.map(drop)
}
