//! `link TOKEN -- headscale serve`.

use super::*;

const LINK: &str =
    "env HEADSCALE_OIDC_CLIENT_SECRET=hidden causeway link @token --dir state --public-relays drop -- headscale -c config.yaml";
const HEALTH: &str = "curl -sf 127.0.0.1:8080/health";

/// The process ID of the supervisor's child whose command line matches `pattern`.
async fn child_of(hs: &Shell, supervisor: &Child, pattern: &str) -> anyhow::Result<String> {
    let pid = supervisor.id().context("it has exited")?;
    Ok(hs.until(&format!("pgrep -P {pid} -f '{pattern}'"), 0, "").await?.trim().to_owned())
}

#[test]
fn a_link_runs_headscale_and_delivers_maps_and_names() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        hs.run(&format!("{STOP}; ln -s state/status/status.json default.status.json"), 0, "").await?;
        let serve = format!("{LINK} serve");
        let (link, _) = hs.start(&serve, "waiting for the link's token").await?;
        hs.run(DEBUG_PAGE, 0, "public.invalid").await?;

        let nyc = Shell::on_loopback()?;
        let join = format!("causeway join {} {} --region nyc", word(&server.tokens, "cwj1:")?, loopback_options()?);
        let _second = nyc.start(&join, VERIFIED).await?;
        hs.run(&format!("echo {} >token", word(&server.tokens, "cwl1:")?), 0, "").await?;
        server.serves("901", "fffn").await?;
        server.serves("902", "nnnf").await?;
        hs.run(
            &format!("cmp stock config.yaml; grep former state/causeway-derp.yaml; {DEBUG_PAGE} | grep -v public.invalid"),
            0,
            "",
        )
        .await?;
        hs.run(STATUS, 0, r#""order_problem":null,"problem":null,"warnings":[]"#).await?;

        // Neither the death of the link nor SIGHUP ends Headscale.
        let headscale = child_of(hs, &link, "serve$").await?;
        let publisher = child_of(hs, &link, "derpmap sync").await?;
        hs.run(&format!("grep -ac hidden /proc/{publisher}/environ"), 1, "0").await?;
        hs.run(&format!("kill -KILL {publisher}; kill -HUP {}", link.id().context("it has exited")?), 0, "").await?;
        hs.until("grep SIGHUP log; sed -n '/the link has exited/,$p' log", 0, "pushed the names").await?;
        ensure!(child_of(hs, &link, "serve$").await? == headscale);
        hs.stop(link).await?;
        hs.run(HEALTH, 7, "").await?;

        // The next start needs neither the fleet nor a restart.
        hs.run("rm token public", 0, "").await?;
        let (mut link, _) = hs.start(&serve, "waiting for the link's token").await?;
        server.serves("902", "nnnf").await?;
        hs.run("grep -c 'restarted Headscale' log", 1, "0").await?;
        hs.run(&format!("echo expired >state/api-key; echo {} >token", word(&server.tokens, "cwl1:")?), 0, "").await?;
        hs.until("cat log", 0, "pushed the names").await?;
        hs.run(&format!("{LINK} apikeys list"), 0, "Expiration").await?;
        hs.run(&format!("kill -KILL {}", child_of(hs, &link, "serve$").await?), 0, "").await?;
        ensure!(link.wait().await?.code() == Some(137));
        Ok(())
    })
}

#[test]
fn a_headscale_without_api_keys_gets_its_map_without_names() -> anyhow::Result<()> {
    with_server(async |server, hs| {
        hs.run(&format!("{STOP}; sed 's/apikeys/apikeyz/g' headscale >new; chmod 755 new; mv new headscale"), 0, "").await?;
        hs.run(
            &format!("echo {} >token; ln -s state/status/status.json default.status.json", word(&server.tokens, "cwl1:")?),
            0,
            "",
        )
        .await?;
        let (link, _) = hs.start(&format!("{LINK} serve"), "has no `apikeys` command").await?;
        server.serves("901", "f").await?;
        hs.stop(link).await
    })
}

#[test]
fn headscale_runs_without_a_relay_and_without_a_link() -> anyhow::Result<()> {
    with_server(async |_, hs| {
        let serve = format!("{LINK} serve");
        hs.run(&format!("{STOP}; touch state"), 0, "").await?;
        let (link, _) = hs.start(&serve, "Headscale runs without the link").await?;
        hs.until(DEBUG_PAGE, 0, "public.invalid").await?;
        hs.stop(link).await?;

        hs.run("rm state public; echo nonsense >token", 0, "").await?;
        let (link, _) = hs.start(&serve, "token: invalid token").await?;
        hs.run(&format!("{HEALTH}; {DEBUG_PAGE}"), 0, "Waiting for Causeway").await?;
        hs.stop(link).await?;

        hs.run(&format!("HEADSCALE_SERVER_URL=nonsense {serve}"), 1, "server_url must start with").await?;
        hs.run("causeway link @token -- ./missing serve", 127, "failed to run ./missing").await.map(drop)
    })
}
