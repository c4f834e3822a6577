//! Relays in several regions: one address leads to a target wherever it is.

use std::collections::BTreeSet;

use causeway_client::tx3::{Event, Identity, Peer};
use causeway_tests_integration::cluster::wait_for;

use super::*;

const REGIONS: [&str; 3] = ["a-1", "b-1", "c-1"];

async fn three_regions() -> anyhow::Result<Cluster> {
    Cluster::start(3, 1, &["tx3.listen=127.0.0.1:0"]).await
}

pub(crate) fn relay(cluster: &Cluster, node: &str) -> anyhow::Result<Address> {
    cluster.node(node).tx3.parse().with_context(|| format!("the relay of {node}"))
}

/// Registers at a node, and sends back what each caller says until he has ended.
pub(crate) async fn echo(cluster: &Cluster, node: &str, tasks: &TaskTracker) -> anyhow::Result<Address> {
    let mut inbound = Peer::new(Identity::generate()?)?.bind(&relay(cluster, node)?).await?;
    let address = inbound.address().clone();
    let callers = tasks.clone();
    tasks.spawn(async move {
        loop {
            let Event::Incoming(caller) = inbound.recv().await else { continue };
            callers.spawn(async move {
                let mut stream = caller.accept().await.expect("he is there");
                let (mut from, mut to) = tokio::io::split(&mut stream);
                // Whoever gives up in the middle is no failure of ours.
                if tokio::io::copy(&mut from, &mut to).await.is_ok() {
                    drop(to.shutdown().await);
                }
            });
        }
    });
    Ok(address)
}

/// Waits until a node knows the relays of all, and this digest as theirs.
async fn wait_for_places(cluster: &Cluster, node: &str, digest: &str) -> anyhow::Result<()> {
    wait_for(&format!("{node} to name all relays"), DEADLINE, async || {
        let told = cluster.causeway_json(node, &["tx3", "relay-address"]).await?;
        let is_whole = |address: &&str| address.contains(digest) && address.matches("rst/").count() == REGIONS.len();
        Ok(told["address"].as_str().filter(is_whole).map(drop))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_is_reached_from_every_node_of_every_region() -> anyhow::Result<()> {
    let cluster = three_regions().await?;
    let relays = REGIONS.map(|node| relay(&cluster, node).expect("an address"));
    ensure!(relays.iter().map(|relay| relay.digest).collect::<BTreeSet<_>>().len() == 1, "one certificate: {relays:?}");
    let tasks = TaskTracker::new();
    let caller = Peer::new(Identity::generate()?)?;
    let payload: Vec<u8> = (0..1_000_000_u32).flat_map(u32::to_be_bytes).collect();
    for holder in REGIONS {
        let target = echo(&cluster, holder, &tasks).await?.digest.context("its digest")?;
        for relay in &relays {
            let address = relay.with_digest(target);
            let connected = async || Ok(caller.connect(&address).await.ok());
            let stream = wait_for(&format!("{address} to lead to {holder}"), DEADLINE, connected).await?;
            let (mut from, mut to) = tokio::io::split(stream);
            let mut heard = Vec::new();
            let say = async {
                to.write_all(&payload).await?;
                to.shutdown().await
            };
            let (said, read) = timeout(DEADLINE, async { tokio::join!(say, from.read_to_end(&mut heard)) }).await?;
            said.and(read)?;
            ensure!(heard == payload, "{} bytes came back through {address}", heard.len());
        }
        let told = cluster.causeway_json("a-1", &["tx3", "get", &target.to_string()]).await?;
        ensure!(told["node"] == holder, "{told}");
    }
    let targets = cluster.causeway_json("c-1", &["tx3", "ls"]).await?;
    ensure!(targets.as_array().is_some_and(|targets| targets.len() == REGIONS.len()), "{targets}");
    cluster.finish(&REGIONS, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_change_certificates_and_send_targets_away_at_any_node() -> anyhow::Result<()> {
    let cluster = three_regions().await?;
    let tasks = TaskTracker::new();
    let older = relay(&cluster, "b-1")?.digest.context("its digest")?.to_string();
    let certificates = cluster.causeway_json("a-1", &["tx3", "certificates", "--add"]).await?;
    let newer = certificates[1].as_str().context("another one")?;
    ensure!(certificates[0] == older.as_str(), "{certificates}");
    wait_for_places(&cluster, "c-1", newer).await?;

    // Registered by the older one.
    let target = echo(&cluster, "b-1", &tasks).await?.digest.context("its digest")?.to_string();
    wait_for("the target to be known and sent away", DEADLINE, async || {
        Ok(cluster.causeway("a-1", &["tx3", "kick", &target]).await?.status.success().then_some(()))
    })
    .await?;
    wait_for("its registration to end", DEADLINE, async || {
        let ended = cluster.metrics("b-1").await?.sum("causeway_tx3_registrations_ended_total", &[("reason", "kicked")]);
        Ok((ended == Some(1.0)).then_some(()))
    })
    .await?;
    let nobody = cluster.causeway("a-1", &["tx3", "kick", &older]).await?;
    ensure!(nobody.status.code() == Some(3), "{nobody:?}");

    let last = cluster.causeway("a-1", &["tx3", "certificates", "--remove", &older]).await?;
    ensure!(last.status.success(), "{last:?}");
    let only = cluster.causeway("a-1", &["tx3", "certificates", "--remove", newer]).await?;
    ensure!(!only.status.success() && said(&only).1.contains("the only certificate"), "{only:?}");
    cluster.finish(&REGIONS, &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_stays_good_when_the_node_that_printed_it_is_gone() -> anyhow::Result<()> {
    let cluster = three_regions().await?;
    let (host, guest) = (Person::new(&cluster, "host")?, Person::new(&cluster, "guest")?);
    let tasks = TaskTracker::new();
    let place = service("it", &tasks).await?;
    wait_for_places(&cluster, "b-1", "").await?;
    let socket = cluster.node("b-1").listeners.operator_socket.clone();
    let (_exposed, address) = host.expose(&[&place, "--anyone", "--socket", &socket]).await?;
    let published: Address = address.parse()?;
    ensure!(
        published.places().len() == REGIONS.len() && published.places()[0] == relay(&cluster, "b-1")?.places()[0],
        "{address}"
    );
    let reached = async || {
        let output = guest.connect(&[&address], "hello").await?;
        Ok((said(&output).0 == "it heard hello").then_some(()))
    };
    wait_for("the service", DEADLINE, reached).await?;
    cluster.kill("b-1").await?;
    wait_for("the service without b-1", DEADLINE, reached).await?;
    cluster.start_node("b-1").await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;
    cluster.finish(&REGIONS, &Expected::default()).await
}
