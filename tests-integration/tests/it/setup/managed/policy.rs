//! `link --policy`. No registry serves Headscale 0.30, so its API is a stand-in.

use super::*;
use crate::derpmap_sync::{CLIENT_SECRET, serve};

const POLICY: &str = "{\n\t// Everyone.\n\t\"acls\": [],\n}\n";

/// Replaces the command line, but not the running server, with one that has the commands of 0.30.
fn write_cli(hs: &Shell) -> anyhow::Result<()> {
    let (file, create) = (hs.dir.path().join("headscale"), "api oauth-clients create policy_file,devices:core:read");
    fs::remove_file(&file)?;
    write_program(
        &file,
        &format!("#!/bin/sh\ncase $* in '{create} '*) echo {CLIENT_SECRET} ;; *--help) echo $* ;; *) exit 1 ;; esac"),
    )
}

#[test]
fn a_link_writes_only_its_regions_to_the_policy_and_removes_them() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let (url, api, _serving) = serve(POLICY).await?;
        let link = |options: &str| Ok::<_, anyhow::Error>(server.link(options)?.replace(" --no-names", ""));
        hs.run(&link("--policy")?, 2, "needs Headscale 0.30").await?;
        hs.run(&link("--policy http://hs.invalid")?, 2, "--policy: expected Headscale's https URL").await?;
        hs.run(&link("--policy --public-relays drop")?, 2, "OmitDefaultRegions").await?;
        hs.run("causeway link --dir . --policy @token", 2, "a token goes before").await?;
        let link = link(&format!("--policy {url}"))?;
        hs.run(&format!("{link} --dry-run"), 2, "creates no credential").await?;
        hs.run(&format!("HEADSCALE_API_KEY=expired {link}"), 2, "rejects HEADSCALE_API_KEY").await?;
        write_cli(hs)?;
        api.lock().is_read_only = true;
        hs.run(&link, 1, "reads its policy from a file").await?;
        api.lock().is_read_only = false;

        let (linked, printed) = hs.start(&link, "pushed the names of 1 machines").await?;
        ensure!(printed.contains("OAuth client (0123456789ab)") && !printed.contains(CLIENT_SECRET), "{printed}");
        ensure!(printed.contains("Headscale policy: updated, regions 901") && !printed.contains("tailnet"), "{printed}");
        let policy = api.lock().policy.clone();
        ensure!(policy.starts_with(&POLICY[..POLICY.len() - 2]) && policy.contains("\"901\""), "{policy}");
        server.fra.until("causeway status | tr -s ' '", 0, "headscale policy 127.0.0.1 alive current").await?;

        // The fleet learns that no map can be saved before it needs a new one.
        api.lock().rejection = Some("test(s) failed");
        server.fra.until("causeway status -o json | grep no_failover_because", 0, "can be saved: test(s) failed").await?;
        api.lock().rejection = None;
        server.fra.until("causeway status -o json | grep -c 'can be saved'", 1, "0").await?;
        hs.stop(linked).await?;

        // A rerun keeps the route and the credential.
        let (mut linked, printed) = hs.start("causeway link --dir .", "needs no restart").await?;
        linked.kill().await?;
        ensure!(!printed.contains("created") && api.lock().writes == 1, "{printed}");

        // A link that starts after Headscale has changed to a policy in a file keeps running, and tells the fleet.
        api.lock().policy = POLICY.to_owned();
        api.lock().is_read_only = true;
        let (linked, _) = hs.start("causeway link --dir .", "reads its policy from a file").await?;
        server.fra.until("causeway status", 1, "reads its policy from a file").await?;
        api.lock().is_read_only = false;
        server.fra.until("causeway status | tr -s ' '", 0, "headscale policy 127.0.0.1 alive current").await?;
        // So does a link that was running.
        api.lock().is_read_only = true;
        api.lock().policy = POLICY.to_owned();
        server.fra.until("causeway status", 1, "its link reports: Headscale reads its policy from a file").await?;
        api.lock().is_read_only = false;
        server.fra.until("causeway status", 0, "current").await?;
        hs.stop(linked).await?;
        hs.run(&format!("causeway link --dir . {MANAGE}"), 1, "run `causeway link --unmanage` first").await?;
        hs.run("causeway link --dir . --unmanage; grep 901 default.yaml; cmp stock config.yaml", 0, "clients lose").await?;
        ensure!(api.lock().policy == POLICY && server.starts().await? == 1);
        Ok(())
    })
}

#[test]
fn a_managed_link_switches_with_one_restart_and_only_when_asked() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        let (url, api, _serving) = serve(POLICY).await?;
        hs.stop(server.manage("drop").await?).await?;
        server.starts().await?;
        let switch = format!("env HEADSCALE_API_KEY={CLIENT_SECRET} causeway link --dir . --policy {url}");

        // A failed switch leaves no regions that would hide the manager's.
        hs.run(&format!("touch config.yaml; echo 'mine: 1' >>config.yaml; {switch}"), 1, "edited after Headscale started")
            .await?;
        ensure!(!api.lock().policy.contains("901") && server.starts().await? == 0);
        hs.run("grep OPTIONS=.--headscale default.env; ./restart; : >starts", 0, "").await?;

        hs.start(&switch, "needs no restart").await?.0.kill().await?;
        ensure!(api.lock().policy.contains("\"901\"") && server.starts().await? == 1);
        // Only the policy has the fleet's regions. The aliases outlast a restart of Headscale, and leave after a day.
        hs.run(&format!("{{ cat default.yaml; {DEBUG_PAGE}; }} | grep -w 901"), 1, "").await?;
        hs.run(&format!("./restart; {DEBUG_PAGE}"), 0, "Former public region").await?;
        hs.run("touch -d '25 hours ago' default.yaml", 0, "").await?;
        let (linked, _) = hs.start("causeway link --dir .", "needs no restart").await?;
        hs.until("cat default.yaml", 0, "Waiting for Causeway").await?;
        hs.stop(linked).await?;
        hs.run("ls | grep -E 'json|causeway-derp|before' || grep fra-1 default.yaml", 1, "").await?;
        // A file of someone else is left alone.
        hs.run("cp default.yaml retired; cp stock default.yaml; touch -d '25 hours ago' default.yaml", 0, "").await?;
        let (linked, _) = hs.start("causeway link --dir .", "needs no restart").await?;
        hs.until("sed -n '/needs no restart/,$p' log", 0, "Headscale policy: up to date").await?;
        hs.stop(linked).await?;
        hs.run("cmp stock default.yaml && mv retired default.yaml", 0, "").await?;
        let sync =
            format!("CAUSEWAY_LINK_TOKEN={} causeway derpmap sync --watch --headscale stock", word(&server.tokens, "cwl1:")?);
        hs.run(&sync, 2, "was not generated by causeway").await?;
        // The public relays stay dropped, and Headscale can start without its policy.
        hs.run(&format!("./restart; {DEBUG_PAGE} | grep -v public.invalid"), 0, "Waiting for Causeway").await.map(drop)
    })
}
