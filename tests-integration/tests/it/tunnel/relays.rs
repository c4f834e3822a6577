//! The relays in an invitation or an address are only a starting point.

use causeway_proto::transfer::Code;
use causeway_proto::tunnel::ticket::{Kind, Ticket, parse_relay};
use causeway_tests_integration::proxy::MeshProxies;

use super::*;

/// More than a throttled relay passes before any deadline.
const BULK_LEN: usize = 4_000_000;
const THROTTLE: &str = "limits.egress_throttle_bits_per_second=200000";
const SPENT: &str = "budget is spent";

/// A user with a small `file`, who was invited and logged in as if `node` were the only one.
async fn invited_at(cluster: &Cluster, name: &str, node: &str) -> anyhow::Result<User> {
    let user = User::new(cluster.dir(), name)?;
    user.login(&invite(cluster, name, Some(&cluster.node(node).listeners.derp)).await?).await?;
    std::fs::remove_dir_all(user.home.join(".config/causeway/relays"))?;
    std::fs::write(user.home.join("file"), "text")?;
    Ok(user)
}

/// `address` as it was printed while `node` was the only one.
fn only_at(cluster: &Cluster, address: &str, node: &str) -> anyhow::Result<String> {
    let ticket = Ticket::parse(Kind::Address, address)?;
    let relay = parse_relay(&cluster.node(node).listeners.derp).context("a relay")?;
    let digest = ticket.address().digest.context("a digest")?;
    Ok(Ticket::new(Kind::Address, *ticket.secret(), digest, &[relay]).context("a ticket")?.expose_text())
}

/// The nodes that an address or a code names, sorted.
fn named<'a>(cluster: &'a Cluster, text: &str) -> anyhow::Result<Vec<&'a str>> {
    let relays: Vec<String> = match Code::parse(text) {
        Ok(code) => code.relays().iter().map(|relay| relay.at(relay.derp_port)).collect(),
        Err(_) => Ticket::parse(Kind::Address, text)?.address().places().iter().map(ToString::to_string).collect(),
    };
    Ok(cluster.nodes().iter().filter(|node| relays.contains(&node.listeners.derp)).map(|node| node.name.as_str()).collect())
}

/// Repeats `send` until its code names exactly `nodes`.
async fn offer(cluster: &Cluster, user: &User, nodes: &[&str]) -> anyhow::Result<(Child, String)> {
    wait_for(&format!("a code that names {nodes:?}"), DEADLINE, async || {
        let (sender, code) = user.start(&["send", "file"]).await?;
        Ok((named(cluster, &code)? == nodes).then_some((sender, code)))
    })
    .await
}

async fn spend_budgets(cluster: &Cluster, nodes: &[&str]) -> anyhow::Result<()> {
    let lines: Vec<_> = nodes.iter().map(|node| format!("nodes.{node}.limits.egress_bytes_per_month = 1")).collect();
    apply_policy(cluster, &lines.join("\n")).await
}

async fn apply_policy(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
    let file = cluster.dir().join("policy.toml");
    std::fs::write(&file, text)?;
    cluster.causeway_json("a-1", &["policy", "apply", "--yes", &file.to_string_lossy()]).await.map(drop)
}

/// Checks that a running `connect` is not throttled.
async fn is_fast(connect: &mut Child) -> anyhow::Result<()> {
    let sent = vec![7; BULK_LEN];
    let mut received = vec![0; BULK_LEN];
    let write = connect.stdin.as_mut().context("piped")?.write_all(&sent);
    let read = connect.stdout.as_mut().context("piped")?.read_exact(&mut received);
    timeout(DEADLINE, futures::future::try_join(write, read)).await.context("the tunnel is throttled")??;
    ensure!(received == sent, "the data differs");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_outlives_the_node_that_it_names() -> anyhow::Result<()> {
    let (cluster, service) = (Cluster::start(2, 1, &[]).await?, Service::start().await?);
    let (alice, regular, newcomer) =
        (User::new(cluster.dir(), "alice")?, User::new(cluster.dir(), "regular")?, User::new(cluster.dir(), "newcomer")?);
    alice.login(&invite(&cluster, "alice", Some(&cluster.node("b-1").listeners.derp)).await?).await?;
    let (mut exposed, address) = alice.start(&["expose", &service.address]).await?;
    let address = only_at(&cluster, &address, "b-1")?;
    let mut connect = regular.spawn(&["connect", &address])?;
    round_trip(&mut connect).await?;
    regular.reaches(&address).await?;

    let idle = User::new(cluster.dir(), "idle")?;
    let _listener = idle.spawn(&["connect", &address, "--listen", "127.0.0.1:0"])?;
    wait_for("an unused listener to learn the relays", DEADLINE, async || {
        let files = idle.home.join(".config/causeway/relays").read_dir().into_iter().flatten().flatten();
        Ok(files
            .filter_map(|file| std::fs::read_to_string(file.path()).ok())
            .find(|list| list.contains(&cluster.node("a-1").listeners.derp)))
    })
    .await?;

    cluster.stop("b-1").await?;
    round_trip(&mut connect).await?;
    regular.reaches(&address).await?;
    failed_with(&newcomer.run(&["connect", &address], b"").await?, "--relay")?;
    succeeded(&newcomer.run(&["connect", &address, "--relay", &cluster.node("a-1").listeners.derp], b"").await?)?;

    // Both ends remember, and `expose` may start while no relay answers.
    exposed.kill().await?;
    cluster.stop("a-1").await?;
    let mut exposed = alice.spawn(&["expose", &service.address])?;
    announces(&mut exposed, "waiting for a relay").await?;
    cluster.start_node("a-1").await?;
    let _exposed = started(exposed).await?;
    newcomer.reaches(&address).await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn new_codes_and_addresses_name_the_relays_that_work() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let service = Service::start().await?;
    let alice = invited_at(&cluster, "alice", "c-1").await?;
    let (_exposed, first) = alice.start(&["expose", &service.address]).await?;
    offer(&cluster, &alice, &["a-1", "b-1", "c-1"]).await?;
    let both_work = async |name: &str, nodes: &[&str]| {
        let guest = User::new(cluster.dir(), name)?;
        let (_sender, code) = offer(&cluster, &alice, nodes).await?;
        succeeded(&guest.run(&["receive", &code], b"").await?)?;
        let (_, address) = alice.start(&["expose", &service.address, "--add-guest", name]).await?;
        ensure!(named(&cluster, &address)? == nodes, "{address}");
        guest.reaches(&address).await?;
        guest.reaches(&first).await
    };
    cluster.causeway_json("a-1", &["node", "drain", "c-1", "--without-lease", "--even-if-crowded"]).await?;
    both_work("during-a-drain", &["a-1", "b-1"]).await?;
    cluster.kill("c-1").await?;
    cluster.kill("b-1").await?;
    both_work("without-quorum", &["a-1"]).await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_leave_a_spent_budget_or_name_it() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[THROTTLE]).await?;
    let service = Service::start().await?;
    let alice = invited_at(&cluster, "alice", "b-1").await?;
    let carol = invited_at(&cluster, "carol", "b-1").await?;
    let dave = invited_at(&cluster, "dave", "b-1").await?;
    let bob = User::new(cluster.dir(), "bob")?;
    let (mut exposed, address) = alice.start(&["expose", &service.address]).await?;
    let old_address = only_at(&cluster, &address, "b-1")?;
    let mut open = bob.spawn(&["connect", &old_address])?;
    round_trip(&mut open).await?;
    let (mut piping, code) = dave.start(&["send", "-"]).await?;
    let receiver = bob.spawn(&["receive", &code, "--to", "-"])?;

    spend_budgets(&cluster, &["b-1"]).await?;
    announces(&mut exposed, "moved to the relay").await?;
    is_fast(&mut open).await?;
    let mut input = piping.stdin.take().context("piped")?;
    let write = async move { anyhow::Ok(input.write_all(&vec![7; BULK_LEN]).await?) };
    ensure!(tokio::try_join!(write, finished(receiver))?.1.stdout == vec![7; BULK_LEN], "the open transfer differs");

    // These two know only the throttled relay.
    is_fast(&mut User::new(cluster.dir(), "newcomer")?.spawn(&["connect", &old_address])?).await?;
    let (_sender, code) = carol.start(&["send", "file"]).await?;
    ensure!(named(&cluster, &code)? == ["a-1", "c-1"], "{code}");

    spend_budgets(&cluster, &["a-1", "b-1", "c-1"]).await?;
    announces(&mut exposed, &format!("{SPENT}; no better relay")).await?;
    round_trip(&mut open).await?;
    let (sender, code) = carol.start(&["send", "file"]).await?;
    for output in [bob.run(&["receive", &code], b"").await?, finished(sender).await?, bob.run(&["connect", &address], b"").await?]
    {
        succeeded(&output)?;
        ensure!(errors(&output).matches(SPENT).count() == 1, "{output:?}");
    }
    let expected = Expected::default().line("monthly egress budget").line("has no effect without limits.egress_bytes_per_month");
    cluster.finish(&["a-1", "b-1", "c-1"], &expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_leave_a_relay_that_is_cut_off_or_name_it() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    let proxies = MeshProxies::interpose(&cluster).await?;
    proxies.restart(&cluster, "c-1").await?;
    proxies.restart(&cluster, "b-1").await?;
    let service = Service::start().await?;
    let alice = invited_at(&cluster, "alice", "b-1").await?;
    let bob = User::new(cluster.dir(), "bob")?;
    let (mut exposed, address) = alice.start(&["expose", &service.address]).await?;
    let mut open = bob.spawn(&["connect", &only_at(&cluster, &address, "a-1")?])?;
    round_trip(&mut open).await?;

    proxies.cut("a-1", "b-1").await;
    proxies.cut("c-1", "b-1").await;
    announces(&mut exposed, "moved to the relay").await?;
    round_trip(&mut open).await?;
    alice.login(&invite(&cluster, "alice-again", None).await?).await?;
    announces(&mut exposed, "your new login").await?;
    for node in ["a-1", "b-1", "c-1"] {
        User::new(cluster.dir(), &format!("guest-at-{node}"))?.reaches(&only_at(&cluster, &address, node)?).await?;
    }
    let (_sender, code) = offer(&cluster, &alice, &["a-1", "c-1"]).await?;
    let relay = cluster.node("b-1").listeners.derp.replace(':', "+");
    failed_with(&bob.run(&["receive", &code, "--relay", &relay], b"").await?, "is cut off")?;

    invite(&cluster, "unused", None).await?;
    let revoked = cluster.causeway("a-1", &["tunnel", "revoke", "unused"]).await?;
    ensure!(
        revoked.status.code() == Some(4) && errors(&revoked).contains("until they reconnect to the fleet: b-1"),
        "{revoked:?}"
    );
    let status = cluster.causeway("a-1", &["tunnel", "status"]).await?;
    ensure!(status.status.code() == Some(4) && errors(&status).contains("did not answer: b-1"), "{status:?}");

    // Now no relay is better than another, and a new address has to lead to the right one.
    proxies.cut("a-1", "c-1").await;
    announces(&mut exposed, "(or they are down); no better relay").await?;
    bob.reaches(&alice.start(&["expose", &service.address, "--add-guest", "bob"]).await?.1).await?;

    proxies.restore().await;
    announces(&mut exposed, "in full service again").await?;
    round_trip(&mut open).await?;
    cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_name_the_limit_of_a_network_and_the_flag_of_receive() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    apply_policy(&cluster, "regions.a.networks.default.connections = 1\n[admission]").await?;
    let alice = invited_at(&cluster, "alice", "a-1").await?;
    let (_sender, code) = alice.start(&["send", "file"]).await?;
    failed_with(&alice.run(&["send", "file"], b"").await?, "your network has reached its `connections` limit")?;
    alice.login(&invite(&cluster, "alice-again", None).await?).await?;

    let down = causeway_tests_integration::ports::spare(Ipv4Addr::LOCALHOST)?.to_string().replace(':', "+");
    let code = Code::parse(&code)?.with_relays(vec![down.parse()?]).context("a code")?.expose_text();
    let bob = User::new(cluster.dir(), "bob")?.trusting(&cluster);
    let output = bob.run(&["receive", &code], b"").await?;
    failed_with(&output, "`causeway receive --relay HOST[+PORT]`")?;
    ensure!(output.status.code() == Some(4) && !errors(&output).contains("UDP"), "{output:?}");
    succeeded(&bob.run(&["receive", &code, "--relay", &cluster.node("a-1").listeners.derp.replace(':', "+")], b"").await?)?;
    cluster.finish(&["a-1"], &Expected::default()).await
}
