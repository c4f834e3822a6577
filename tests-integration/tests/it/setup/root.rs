//! Root trusts nothing that a service can write. `ops/package/tests/booted` tries the units with systemd.

use super::*;

const UNIT: &str = include_str!("../../../../ops/systemd/causeway.service");
const WRITABLE_PATHS: &str = include_str!("../../../../ops/systemd/writable-paths");
const NODE: &str = "region.id = 901\nregion.code = 'a'\nadvertise.host_name = 'a.example'";

#[test]
fn the_nodes_unit_runs_nothing_as_root_and_cannot_write_its_configuration() {
    for (setting, value) in UNIT.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')) {
        let prefix = value.split('/').next().unwrap_or_default();
        assert!(!(setting.starts_with("Exec") && prefix.contains(['+', '!'])), "{setting}={value}");
        assert!(!["ConfigurationDirectory", "ReadWritePaths"].contains(&setting), "{setting}={value}");
    }
    assert!(UNIT.contains("\nProtectSystem=strict\n"));
}

#[tokio::test]
async fn only_the_directories_that_the_configuration_needs_stay_writable() -> anyhow::Result<()> {
    let shell = Shell::on_loopback()?;
    let root = shell.dir.path().canonicalize()?.display().to_string();
    let script = WRITABLE_PATHS.replace("/etc/", &format!("{root}/etc/")).replace("/run/", "./run/").replace("/usr/bin/", "");
    write_program(&shell.dir.path().join("writable-paths"), &script)?;
    shell.run("mkdir -p etc/causeway; ln -s ../.. etc/causeway/link", 0, "").await?;
    for (data_dir, is_exempt) in [("etc/causeway/data", true), ("etc/causeway/link", false), ("data", false)] {
        let config = format!("name = 'a'\nstandalone = true\ndata_dir = '{root}/{data_dir}'\ntls.self_signed = true\n{NODE}");
        fs::write(shell.dir.path().join("etc/causeway/causewayd.toml"), config)?;
        let expected = if is_exempt { format!("ReadWritePaths=\"-{root}/{data_dir}\"\n") } else { String::new() };
        assert_eq!(shell.run("writable-paths; grep -rhs ^Read etc/systemd || true", 0, "").await?, expected);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn root_follows_no_link_of_another_user() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let network = &mut Network::new(1)?;
    let (shell, ip) = Shell::on(network)?;
    let (mut init, _) = shell.start(&format!("causeway init {ip} --open --proxy nginx --dir node"), "waiting").await?;
    shell.run("mkdir other; touch other/file; ln -s other/file map.yaml; chown -h 1 map.yaml", 0, "").await?;
    shell.until("causeway derpmap sync --no-verify --headscale map.yaml", 2, "another user's symbolic link").await?;

    // The interruption undoes the installation, from a copy that the node could have replaced.
    let pid = init.id().context("it has exited")?;
    shell.run(&format!("cd node/data; ln -s ../../other before-setup; chown -h 1 before-setup; kill {pid}"), 0, "").await?;
    init.wait().await?;
    shell.run("test -f other/file -a ! -s other/file; cat log", 0, "another user's symbolic link").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_key_in_a_read_only_directory_is_created_and_restored_in_the_data_directory() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let shell = Shell::on_loopback()?;
    let etc = shell.dir.path().join("etc").display().to_string();
    let init = format!("causeway init {} --open --set derp.server_key_file={etc}/key", loopback_options()?);
    let read_only = format!("unshare --mount sh -c \"mount --bind -o ro etc etc && exec {init}\"");
    shell.run("mkdir etc; echo 'correct horse battery staple' >pass", 0, "").await?;
    let (mut node, _) = shell.start(&read_only, "foreground").await?;
    shell.run("causeway cluster backup backup --with-key --passphrase-file pass && test -s node/data/server-key", 0, "").await?;
    node.kill().await?;
    shell.until("causeway node get", 4, "").await?;

    // The operator's key takes the place of the created one, until the restore.
    shell.run(&format!("umask 077; echo privkey:{} >etc/key", "48".repeat(32)), 0, "").await?;
    let (_node, _) = shell.start(&read_only, "foreground").await?;
    shell.run("causeway cluster restore backup --passphrase-file pass", 0, "").await?;
    shell.run("cmp node/data/server-key node/data/server-key-*", 0, "").await.map(drop)
}
