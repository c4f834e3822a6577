//! Servers that are reinstalled or evicted, and join again. Each test follows the printed remedies.

use std::net::TcpListener;
use std::time::SystemTime;

use causeway_proto::time::unix_us;
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_rpc::wire::tokens::{Join, Use, request};
use causeway_test_support::own_loopback;

use super::addresses::{point, with_dns};
use super::link_reports::ask;
use super::*;

/// A server on loopback.
struct Server {
    shell: Shell,
    ports: Ports,
    process: Option<Child>,
}

impl Server {
    fn new() -> anyhow::Result<Self> {
        Self::at(Ports::spare()?)
    }

    fn at(ports: Ports) -> anyhow::Result<Self> {
        Ok(Self { shell: Shell::on_loopback()?, ports, process: None })
    }

    async fn start(&mut self, command: &str) -> anyhow::Result<String> {
        let (child, printed) = self.shell.start(&format!("causeway {command} {}", self.ports.options()), "foreground").await?;
        self.process = Some(child);
        Ok(printed)
    }

    async fn joins(&mut self, command: &str, name: &str, region_id: u64) -> anyhow::Result<String> {
        let printed = self.start(command).await?;
        ensure!(printed.contains(&format!("{name} runs at")) && printed.contains(&format!("region {region_id} (")), "{printed}");
        Ok(printed)
    }

    async fn exits(&self, command: &str, code: i32, part: &str) -> anyhow::Result<String> {
        self.shell.run(&format!("causeway {command} {}", self.ports.options()), code, part).await
    }

    async fn stop(&mut self) -> anyhow::Result<()> {
        self.shell.stop(self.process.take().context("it is stopped")?).await
    }

    async fn wipe(&mut self, dir: &str) -> anyhow::Result<()> {
        self.stop().await?;
        Ok(fs::remove_dir_all(self.shell.dir.path().join(dir))?)
    }

    async fn join_command(&self) -> anyhow::Result<String> {
        Ok(format!("join {}", word(&self.shell.run("causeway token join --uses 9", 0, "").await?, "cwj1:")?))
    }

    async fn token(&self) -> anyhow::Result<String> {
        word(&self.shell.until("causeway token join --uses 1", 0, "").await?, "cwj1:")
    }

    async fn pins(&self) -> anyhow::Result<String> {
        self.shell.run(PINS, 0, "").await
    }
}

const PINS: &str = "causeway derpmap -o json | grep -o 'sha256-raw:[0-9a-f]*'";
const INIT: &str = "init --open --region fra";
const REJOIN: &str = "causeway node rejoin --accept-loss --token -";
const LIMIT: &str = "[nodes.nyc-1.limits]";

/// fra-1, and nyc-1 with a budget in the policy; and the command that joins them.
async fn two_servers() -> anyhow::Result<(Server, Server, String)> {
    let mut fra = Server::new()?;
    let mut nyc = Server::new()?;
    fra.start(INIT).await?;
    let join = fra.join_command().await?;
    nyc.joins(&format!("{join} --region nyc"), "nyc-1", 902).await?;
    let policy = format!("[admission]\\nsources = []\\n{LIMIT}\\negress_bytes_per_month = 7000000000");
    fra.shell.run(&format!("printf '{policy}' | causeway policy apply --yes -"), 0, "revision 2").await?;
    Ok((fra, nyc, join))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reinstalled_voter_keeps_its_name_vote_and_budget_once_confirmed() -> anyhow::Result<()> {
    let (mut fra, mut nyc, join) = two_servers().await?;
    let mut sin = Server::new()?;
    sin.joins(&format!("{join} --region sin"), "sin-1", 903).await?;
    fra.shell.until("causeway cluster voters fra-1,nyc-1,sin-1 && causeway cluster backup saved --without-key", 0, "").await?;
    let old_pins = fra.pins().await?;
    nyc.stop().await?;
    nyc.shell.run("mv node old", 0, "").await?;

    nyc.exits(&format!("{join} --region nyc"), 1, "node nyc-1 of region nyc has this address").await?;
    nyc.exits(&format!("{join} --region ams --yes"), 2, "omit --region").await?;
    nyc.exits(&format!("{join} --dry-run"), 0, "would replace it").await?;
    let ticket = Ticket::parse(Kind::Join, &word(&join, "cwj1:")?)?;
    let wanted = Use { host: own_loopback().to_string(), region_code: "nyc".to_owned(), ..Use::default() };
    let (derp_port, clock_us) = (nyc.ports.derp.into(), unix_us(SystemTime::now()));
    let unconfirmed = Join { wanted: Some(wanted), clock_us, derp_port, redeem: true, will_approve: true, ..Join::default() };
    let of_0_6_0 = Join { will_approve: false, ..unconfirmed.clone() };
    let answer = ask(&ticket, fra.ports.derp, request::Kind::Join(of_0_6_0)).await?;
    ensure!(answer.error.contains("install 0.7.0") && answer.offer.is_none(), "{answer:?}");
    let answer = ask(&ticket, fra.ports.derp, request::Kind::Join(unconfirmed)).await?;
    ensure!(answer.error.starts_with("the fleet has node nyc-1"), "{answer:?}");
    // The token is redeemed, but the node cannot bind its metrics port.
    let occupant = TcpListener::bind((own_loopback(), nyc.ports.metrics))?;
    nyc.exits(&format!("{join} --yes"), 1, "This machine is as it was").await?;
    drop(occupant);
    ensure!(fra.pins().await? == old_pins);

    // The old node returns before any successor has run, and stays a member.
    nyc.shell.run("rm -r node; mv old node", 0, "").await?;
    ensure!(nyc.joins(&join, "nyc-1", 902).await?.contains("in the fleet already"));
    fra.shell.until("causeway status", 0, "3 of 3 relays").await?;
    nyc.wipe("node").await?;

    let printed = nyc.joins(&format!("{join} --yes"), "nyc-1", 902).await?;
    ensure!(printed.contains("the policy's [nodes.nyc-1]") && !printed.contains("node evict"), "{printed}");
    let pins = fra.pins().await?;
    ensure!(pins != old_pins && pins.lines().count() == 3, "{pins}");
    fra.shell.until("causeway status", 0, "3 of 3 relays").await?;
    fra.shell.until("causeway budget -o json | tee said | grep 'inherited_bytes\": *[1-9]'; cat said", 0, "7000000000").await?;
    // Only a voter can do that.
    nyc.join_command().await?;
    fra.shell.run("causeway cluster restore saved --node nyc-1", 0, "").await?;
    fra.shell.until(PINS, 0, &old_pins).await?;
    tokio::try_join!(fra.stop(), nyc.stop(), sin.stop()).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_runs_or_has_a_lease_stays_and_only_its_own_server_inherits() -> anyhow::Result<()> {
    let (mut fra, mut nyc, join) = two_servers().await?;
    Server::at(nyc.ports)?.exits(&format!("{join} --yes"), 1, "which is running").await?;
    fra.shell.run("causeway node drain nyc-1", 0, "is drained").await?;
    nyc.wipe("node").await?;
    let refusal = nyc.exits(&format!("{join} --yes"), 1, "is in maintenance").await?;
    fra.shell.run(refusal.split('`').nth(1).context("no remedy")?, 0, "").await?;
    fra.shell.until("causeway status", 0, "matches nothing (nodes.nyc-1").await?;

    let other = Server::new()?;
    other.exits(&format!("{join} --region nyc --dry-run"), 0, "nyc-2").await?;
    other.exits(&format!("{join} --region ams --dry-run"), 0, "id = 903").await?;
    other.exits(&format!("{join} --region nyc --name nyc-1 --dry-run"), 0, "usage of the former nyc-1").await?;
    let join = format!("{join} --region nyc");
    nyc.joins(&join, "nyc-1", 902).await?;
    fra.shell.until("causeway status >said; ! grep 'matches nothing' said", 0, "").await?;

    // It is stopped, so it does not learn of its eviction.
    nyc.stop().await?;
    fra.shell.until("causeway node evict nyc-1", 0, "").await?;
    ensure!(!nyc.joins(&join, "nyc-1", 902).await?.contains("in the fleet already"));
    tokio::try_join!(fra.stop(), nyc.stop()).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_policy_survives_a_repeated_init_on_the_only_voter() -> anyhow::Result<()> {
    let (mut fra, mut nyc, _) = two_servers().await?;
    let join = fra.join_command().await?;
    fra.wipe("node").await?;
    let recover = "run `causeway raft recover --accept-loss` on node `nyc-1`";
    nyc.shell.until("causeway status", 1, recover).await?;
    nyc.shell.until("causeway token join", 4, "run `causeway raft recover` here").await?;
    fra.exits(&format!("{join} --yes --timeout 1s"), 4, recover).await?;

    fra.start(INIT).await?;
    nyc.shell.until("causeway status", 1, "change no key").await?;
    nyc.shell.until("causeway raft recover", 1, "Stop the new node there").await?;
    fra.stop().await?;
    nyc.shell.until("causeway raft recover --accept-loss", 0, "").await?;
    fra.joins(&format!("{} --accept-loss", nyc.join_command().await?), "fra-1", 901).await?;
    fra.shell.until("causeway status; causeway policy get", 0, LIMIT).await?;
    tokio::try_join!(fra.stop(), nyc.stop()).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_remedy_works_for_a_node_that_starts_without_its_data() -> anyhow::Result<()> {
    for (voters, remedy) in [(2, "raft recover --accept-loss"), (1, "node evict")] {
        let (mut fra, mut nyc, join) = two_servers().await?;
        if voters == 2 {
            let mut sin = Server::new()?;
            sin.start(&format!("{join} --region sin")).await?;
            fra.shell.until("causeway cluster voters fra-1,nyc-1,sin-1", 0, "").await?;
            fra.shell.until("causeway node leave sin-1", 0, "").await?;
        }
        nyc.wipe("node/data").await?;
        let _empty = nyc.shell.command("exec causewayd --config node/causewayd.toml")?.stdout(Stdio::null()).spawn()?;
        let advised = format!("causeway status | grep 'another node has its name' | grep -o 'causeway {remedy}[^`]*'");
        fra.shell.until(&fra.shell.until(&advised, 0, remedy).await?, 0, "").await?;
        nyc.shell.until("causeway status", 1, "needs a token").await?;
        nyc.shell.run(&answering(REJOIN, &fra.token().await?), 0, "joined the fleet").await?;
        nyc.shell.until("causeway status; causeway policy get", 0, LIMIT).await?;
        fra.stop().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_server_returns_only_with_a_token() -> anyhow::Result<()> {
    let (mut fra, nyc) = (Server::new()?, Server::new()?);
    let printed = fra.start(INIT).await?;
    let mut commands = printed.lines().filter(|line| line.trim().starts_with("causeway "));
    ensure!(commands.all(|line| !line.contains("cwj1:") && !line.contains("cwl1:")), "{printed}");
    let join = format!("causeway join --region nyc {}", nyc.ports.options());
    nyc.shell.run(&join, 2, "no token").await?;
    let first_token = word(&printed, "cwj1:")?;
    let (mut node, _) = nyc.shell.start(&answering(&join, &first_token), VERIFIED).await?;
    fra.shell.run(&format!("causeway token revoke {first_token}; causeway cluster access"), 0, "needs a token").await?;

    for way_back in ["rm -r node/data", "touch node/data/identity/rejoin"] {
        fra.shell.run("causeway node evict nyc-1 --even-if-alive", 0, "").await?;
        tokio::time::timeout(DEADLINE, node.wait()).await??;
        nyc.shell.run(way_back, 0, "").await?;
        let (outside, _) = nyc.shell.start("causewayd --config node/causewayd.toml", "serving").await?;
        nyc.shell.until("causeway status", 1, "needs a token").await?;
        nyc.shell.run("causeway node leave nyc-1", 4, "in no fleet").await?;
        nyc.shell.run(&answering(REJOIN, &first_token), 1, "revoked").await?;
        fra.shell.run("causeway node ls | grep -E '^nyc-1 .* (learner|voter) '", 1, "").await?;
        nyc.shell.stop(outside).await?;
        let printed;
        (node, printed) = nyc.shell.start(&answering(&join, &fra.token().await?), "foreground").await?;
        ensure!(printed.contains("has joined the fleet again") && printed.contains(VERIFIED), "{printed}");
    }
    nyc.shell.stop(node).await?;
    fra.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_server_without_its_data_loses_the_split() -> anyhow::Result<()> {
    let (mut fra, mut nyc, _) = two_servers().await?;
    fra.shell.until("causeway cluster voters nyc-1", 0, "").await?;
    fra.wipe("node/data").await?;
    nyc.shell.until("causeway node evict fra-1", 0, "").await?;
    let _empty = fra.shell.command("exec causewayd --config node/causewayd.toml")?.stdout(Stdio::null()).spawn()?;
    for server in [&fra, &nyc] {
        server.shell.until("causeway status", 1, "`causeway node rejoin --accept-loss` on node `fra-1`").await?;
    }
    nyc.shell.run("causeway node rejoin --accept-loss", 1, "the other fleet is empty").await?;
    fra.shell.run("causeway node rejoin --accept-loss", 1, REJOIN).await?;
    fra.shell.run(&answering(REJOIN, &nyc.token().await?), 0, "joined the fleet").await?;
    fra.shell.until("causeway status; causeway policy get", 0, LIMIT).await?;
    nyc.stop().await
}

#[test]
fn a_server_is_recognised_under_its_name_and_its_address_but_not_from_elsewhere() -> anyhow::Result<()> {
    with_dns(async |[fra, nyc], dns| {
        point(dns, "nyc.test.", "10.90.2.2").await;
        let (_first, printed) = fra.start("beside causeway init 10.90.1.2 --open --dir node", "foreground").await?;
        let join = format!("beside causeway join {} --self-signed --yes --dir joined", word(&printed, "cwj1:")?);
        for host in ["nyc.test --dynamic-dns", "", "nyc.test"] {
            let (node, printed) = nyc.start(&format!("{join} {host}"), "foreground").await?;
            ensure!(printed.contains("nyc-1 runs at") && !printed.contains("node evict"), "{printed}");
            nyc.stop(node).await?;
            nyc.run("rm -r joined", 0, "").await?;
        }
        let elsewhere = format!("{join} nyc.test --set advertise.derp_port=443");
        fra.run(&elsewhere, 1, "cannot reach this machine").await?;
        fra.run(&format!("{elsewhere} --set advertise.mesh=10.90.1.2:7444"), 1, "cannot verify").await.map(drop)
    })
}
