//! `--ssh` with the servers and client settings that plain `ssh` works with.

use super::*;

/// ssh runs `LocalCommand` once per login.
const CONFIG: &str = "StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\nRemoteCommand false\nRequestTTY force\n\
    PermitLocalCommand yes\nLocalCommand echo >>logins\nHost kept\nControlMaster auto\nControlPath ./master\nControlPersist 60\n";
const PREPARE: &str = "sed -i 's/^/no-port-forwarding /' /etc/ssh/test_authorized_keys
    echo 'printf Welcome; echo Welcome >&2' >.bashrc
    useradd -m --password '*' admin; useradd -m --password '*' guest; echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin";
/// Hides `machine here connect`, which the host of a container lacks.
const HIDE_CLI: &str = "ln -s /bin/false /usr/local/bin/causeway";
const RESTART: &str = "/usr/bin/causeway machine here restart && /usr/bin/causeway cluster status --wait healthy=60s";

#[test]
fn every_command_logs_in_once_and_needs_no_forwarding() -> anyhow::Result<()> {
    let programs = Programs::get()?;
    Site::run(5 * DEADLINE, async |mut site| {
        let server = site.boot()?;
        let laptop = Shell::on_loopback()?;
        let at = |name: &str| laptop.dir.path().join(name);
        fs::write(at("config"), format!("HostName {}\nIdentityFile {}\n{CONFIG}", server.address, site.key_file().display()))?;
        write_program(&at("ssh"), "#!/bin/sh\nexec /usr/bin/ssh -F config \"$@\"\n")?;
        let ssh = "ssh -T -o RemoteCommand=none fra";
        laptop.run(&format!("tar -cC {} causeway causewayd | {ssh} tar -xC /usr/bin", programs.dir().display()), 0, "").await?;
        let init = format!("{ssh} 'echo $$ >pid; exec causeway init {} --open'", server.address);
        let (mut session, _) = laptop.start(&init, "foreground").await?;
        server.run("kill $(cat pid)")?;
        session.wait().await?;
        server.run(RESTART)?;
        server.run(PREPARE)?;
        fs::write(at("logins"), "")?;
        let logged_in_once = async || {
            assert_eq!(fs::read_to_string(at("logins"))?, "\n");
            fs::write(at("logins"), "")?;
            laptop.until("test -z \"$(ss -Htn state established dport = :22)\"", 0, "").await?;
            let is_idle = async || Ok(server.run("! pgrep -f 'here [c]onnect|[M]Socket'").ok());
            wait_for("the end of the remote commands", DEADLINE, is_idle).await
        };

        for release in ["true", HIDE_CLI] {
            server.run(release)?;
            for (options, code, part) in [
                ("fra", 0, "home-1"),
                ("admin@fra", 0, "home-1"),
                ("guest@fra", 1, "needs passwordless sudo"),
                ("fra --socket '/no such'", 4, "no node answers at /no such"),
            ] {
                let printed = laptop.run(&format!("causeway node ls --ssh {options}"), code, part).await?;
                ensure!(!printed.contains("Welcome"), "{printed}");
                logged_in_once().await?;
            }

            // With sudo on the server, the node itself sees only root.
            laptop.run("USER=alice causeway cluster webhook --remove --ssh admin@fra", 0, "").await?;
            logged_in_once().await?;
            let events = server.run("/usr/bin/causeway events | grep webhook | tail -n 1")?;
            ensure!(events.contains("(by uid 0 (claimed: \"alice@") && events.contains(" via ssh admin@fra\"))"), "{events}");

            let (mut console, printed) = laptop.start("causeway ui --ssh fra", "Ctrl-C").await?;
            let url = word(&printed, "http://")?;
            let (base, token) = url.split_once("#token=").context("no token")?;
            server.run(RESTART)?;
            laptop.until(&format!("curl -fsS -H 'Authorization: Bearer {token}' {base}api/fleet"), 0, "home-1").await?;
            if release == "true" {
                crate::console::shows(&url, "Live via home-1 Healthy").await?;
            }
            console.kill().await?;
            logged_in_once().await?;
        }

        laptop.run("causeway node ls --ssh kept; causeway node ls --ssh kept; ssh -O exit kept", 0, "home-1").await?;
        logged_in_once().await?;

        server.run("ln -s /bin/false /usr/local/bin/perl")?;
        laptop.run("causeway node ls --ssh fra", 4, "has Perl or allows forwarding").await?;
        server.run("sed -i 's/^no-port-forwarding //' /etc/ssh/test_authorized_keys")?;
        laptop.run("causeway node ls --ssh fra; causeway node ls --ssh admin@fra", 0, "home-1").await?;
        server.run("sed -i 's/^/command=\"echo Log in as admin\" /' /etc/ssh/test_authorized_keys")?;
        laptop.run("causeway node ls --ssh fra", 4, "Log in as admin").await.map(drop)
    })
}
