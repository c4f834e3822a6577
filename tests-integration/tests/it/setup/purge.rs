//! What the package's `postrm purge` deletes and reports, with its paths moved into a temporary directory.

use super::*;

const POSTRM: &str = include_str!("../../../../ops/package/debian/postrm");
const INSTALL: &str = r#"mkdir -p etc/causeway etc/causeway-link var/lib/causeway/identity var/lib/causeway-link
    printf 'name = "fra-1"\nmesh_key_file = "/srv/mesh.key"\n[region]\nname = "Frankfurt"\n' >etc/causeway/causewayd.toml
    echo 'HEADSCALE_API_KEY="hskey-api--bcdefghijkl-SECRET"' >etc/causeway-link/default.env
    echo 'HEADSCALE_API_KEY="abcdefg.SECRET"' >etc/causeway-link/lab.env
    echo '{"version": 1, "config": "/srv/hs/config.yaml"}' >etc/causeway-link/default.manager.json
    touch var/lib/causeway-link/lab.yaml"#;

#[tokio::test]
async fn purging_names_what_stays_and_keeps_the_map_of_headscale() -> anyhow::Result<()> {
    let shell = Shell::on_loopback()?;
    let script = POSTRM.replace("/etc/", "./etc/").replace("/var/", "./var/").replace("/run/", "./run/");
    write_program(&shell.dir.path().join("postrm"), &script)?;
    write_program(&shell.dir.path().join("deb-systemd-helper"), "#!/bin/sh\n")?;
    shell.run(INSTALL, 0, "").await?;
    let said = shell.run("postrm purge; test -e var/lib/causeway-link/lab.yaml; test ! -e etc/causeway", 0, "").await?;
    for part in [
        "causeway node leave fra-1\n",
        "/srv/mesh.key stays",
        "causeway token revoke",
        "apikeys expire --prefix=-bcdefghijkl\n",
        "apikeys expire --prefix=abcdefg\n",
        "/srv/hs/config.yaml.before-causeway",
        "/srv/hs/causeway-derp.yaml",
        "lab.yaml stays",
    ] {
        ensure!(said.contains(part) && !said.contains("SECRET"), "no `{part}` in: {said}");
    }
    ensure!(shell.run("postrm purge", 0, "").await?.is_empty());
    let after_leaving = format!("{INSTALL} var/lib/causeway/identity/evicted; postrm purge");
    ensure!(!shell.run(&after_leaving, 0, "deleting").await?.contains("node leave"));
    Ok(())
}
