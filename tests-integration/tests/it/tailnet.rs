//! Where real `tailscaled` clients of a managed Headscale end up after a fault. How long that takes is the failover benchmark's subject.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::rig::clients::{BUSY, DESK, IDLE, LAPTOP, NAS, PRINTER, Pair, UNINVOLVED};
use causeway_tests_integration::rig::{self, Event, FRA, Image, Layout, NYC, Relay, SIN, Site};

/// How long a test watches for a restart of Headscale that must not happen. A link notices a silent relay within 15 s.
const WATCH: Duration = Duration::from_secs(30);

async fn with_site(pairs: &'static [Pair], test: impl AsyncFnOnce(&mut Site<'_>) -> anyhow::Result<()>) -> anyhow::Result<()> {
    with_layout(Layout::with(pairs), test).await
}

async fn with_layout(layout: Layout, test: impl AsyncFnOnce(&mut Site<'_>) -> anyhow::Result<()>) -> anyhow::Result<()> {
    if !rig::is_available() {
        return Ok(());
    }
    let (image, dir) = (Image::new(None)?, tempfile::Builder::new().prefix("causeway-tailnet-").tempdir()?);
    let outcome = async { test(&mut Site::start(&image, dir.path(), Relay::Causeway, layout).await?).await }.await;
    outcome.with_context(|| format!("the logs are in {}", dir.keep().display()))
}

async fn all_return(site: &Site<'_>) -> anyhow::Result<()> {
    site.until("all clients to talk through their own relays", |site| Ok(site.do_pairs_talk() && site.are_all_home()?)).await
}

async fn busy_pair_moves_to_frankfurt(site: &Site<'_>) -> anyhow::Result<()> {
    let has_moved =
        |site: &Site<'_>| Ok(site.do_pairs_talk() && site.servers(LAPTOP)? == [FRA].into() && site.servers(NAS)? == [FRA].into());
    site.until("the pair in New York to talk through Frankfurt", has_moved).await
}

/// Waits until every node has probed every other, so that a later failure counts.
async fn until_verified(site: &Site<'_>) -> anyhow::Result<()> {
    site.until("a healthy fleet", |site| Ok(site.status(FRA)?.matches(" verified").count() == 3)).await
}

fn expect_restarts(site: &Site<'_>, expected: usize) -> anyhow::Result<()> {
    ensure!(site.restarts()? == expected, "expected {expected} restarts of Headscale\n{}", site.describe()?);
    Ok(())
}

#[tokio::test]
async fn a_client_returns_to_its_own_relay_after_a_blip() -> anyhow::Result<()> {
    with_site(&[BUSY], async |site| {
        // On a busy machine, the client may redial only after the loss has ended.
        for attempt in 1.. {
            site.apply(Event::Blip(LAPTOP)).await?;
            site.until("the laptop to reconnect", |site| Ok(!site.servers(LAPTOP)?.is_empty())).await?;
            if !site.servers(LAPTOP)?.contains(&NYC) {
                break;
            }
            ensure!(attempt < 10, "no blip sends the laptop to a substitute\n{}", site.describe()?);
        }
        all_return(site).await?;
        expect_restarts(site, 0)
    })
    .await
}

#[tokio::test]
async fn the_clients_of_a_killed_relay_use_the_nearest_one_and_return() -> anyhow::Result<()> {
    with_site(&[BUSY], async |site| {
        site.apply(Event::Kill(NYC)).await?;
        busy_pair_moves_to_frankfurt(site).await?;
        site.apply(Event::Start(NYC)).await?;
        all_return(site).await?;
        expect_restarts(site, 0)
    })
    .await
}

#[tokio::test]
async fn clients_reach_each_other_after_a_restart_without_the_mesh() -> anyhow::Result<()> {
    with_site(&[BUSY, IDLE], async |site| {
        site.apply(Event::RestartWithoutMesh(NYC)).await?;
        // This sender now dials the restarted node, which the receiver has just left.
        site.start_pings(IDLE)?;
        all_return(site).await?;
        expect_restarts(site, 0)
    })
    .await
}

#[tokio::test]
async fn a_power_cut_restarts_headscale_once_and_spares_other_regions() -> anyhow::Result<()> {
    with_site(&[BUSY, UNINVOLVED], async |site| {
        let bystanders = |site: &Site<'_>| anyhow::Ok([site.connections(DESK)?, site.connections(PRINTER)?]);
        let before = bystanders(site)?;
        let are_spared = |site: &Site<'_>| {
            let now = bystanders(site)?;
            ensure!(now == before, "the clients in Frankfurt had {before:?}, and now have {now:?}\n{}", site.describe()?);
            expect_restarts(site, 1)
        };
        site.apply(Event::PowerCut(NYC)).await?;
        site.until("a new map, and all pairs to talk", |site| Ok(site.restarts()? > 0 && site.do_pairs_talk())).await?;
        are_spared(site)?;
        site.apply(Event::PowerOn(NYC)).await?;
        all_return(site).await?;
        tokio::time::sleep(WATCH).await;
        are_spared(site)
    })
    .await
}

#[tokio::test]
async fn a_power_cut_of_a_region_without_clients_changes_nothing() -> anyhow::Result<()> {
    with_site(&[UNINVOLVED], async |site| {
        let before = site.connections(DESK)?;
        for event in [Event::PowerCut(SIN), Event::PowerOn(SIN)] {
            site.apply(event).await?;
            tokio::time::sleep(WATCH).await;
            expect_restarts(site, 0)?;
        }
        ensure!(site.connections(DESK)? == before, "a client in Frankfurt has reconnected\n{}", site.describe()?);
        all_return(site).await
    })
    .await
}

#[tokio::test]
async fn clients_return_after_a_drain_and_after_a_restart() -> anyhow::Result<()> {
    with_site(&[BUSY], async |site| {
        site.apply(Event::Drain(NYC)).await?;
        busy_pair_moves_to_frankfurt(site).await?;
        for event in [Event::Undrain(NYC), Event::Restart(NYC)] {
            site.apply(event).await?;
            all_return(site).await?;
        }
        expect_restarts(site, 0)
    })
    .await
}

#[tokio::test]
async fn an_mtu_hole_between_the_servers_moves_no_client() -> anyhow::Result<()> {
    with_site(&[BUSY], async |site| {
        until_verified(site).await?;
        let before = site.connections(LAPTOP)?;
        site.apply(Event::MtuHole(NYC)).await?;
        // Whether the mesh survives the hole depends on the sizes of its messages.
        let names_the_path =
            |status: String| status.contains("between the servers, including") || status.contains("a link reaches it");
        site.until("a finding about the path", |site| Ok(names_the_path(site.status(FRA)?))).await?;
        tokio::time::sleep(WATCH).await;
        ensure!(site.connections(LAPTOP)? == before && site.do_pairs_talk(), "{}\n{}", site.describe()?, site.status(FRA)?);
        expect_restarts(site, 0)
    })
    .await
}

#[tokio::test]
async fn a_firewalled_port_moves_its_clients_although_the_link_on_that_server_reaches_it() -> anyhow::Result<()> {
    with_layout(Layout { shares_server: true, ..Layout::with(&[UNINVOLVED]) }, async |site| {
        until_verified(site).await?;
        site.apply(Event::BlockPort(FRA)).await?;
        let has_moved = |site: &Site<'_>| Ok(site.restarts()? > 0 && site.do_pairs_talk() && site.servers(DESK)?.contains(&NYC));
        site.until("a new map, and the pair in Frankfurt to talk through New York", has_moved).await
    })
    .await
}

#[tokio::test]
async fn the_mesh_of_dual_stack_nodes_survives_without_ipv6() -> anyhow::Result<()> {
    const ACROSS: &[Pair] = &[Pair::idle("across", LAPTOP, DESK)];
    with_layout(Layout { is_dual_stack: true, ..Layout::with(ACROSS) }, async |site| {
        until_verified(site).await?;
        // Neither `init` nor `join` has been given a name or an IPv6 address.
        for client in [LAPTOP, DESK] {
            ensure!(site.connections(client)?.iter().any(|connection| connection.is_ipv6), "{client} does not use IPv6");
        }
        for event in [Event::Confine(LAPTOP), Event::Confine(DESK), Event::BreakIpv6(NYC)] {
            site.apply(event).await?;
        }
        site.start_pings(ACROSS[0])?;
        site.until("the pair to talk through the mesh", |site| Ok(site.do_pairs_talk())).await?;
        site.until("a finding that names IPv6", |site| Ok(site.status(FRA)?.contains(" over IPv6: "))).await?;
        expect_restarts(site, 0)
    })
    .await
}
