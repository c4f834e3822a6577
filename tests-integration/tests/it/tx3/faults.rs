//! Streams while nodes, the leader, the quorum and a region are lost: those of the others go on, and no byte is lost, doubled or told to another
//! target.

use causeway_client::tx3::{CertDigest, Event, Identity, Peer, Stream};
use causeway_rpc::v1::GetRaftStatusRequest;
use causeway_tests_integration::cluster::wait_for;
use futures::future::join_all;
use tokio_util::sync::CancellationToken;

use super::regions::relay;
use super::*;

/// Where the targets are; these are the voters.
const HOLDERS: [&str; 3] = ["a-1", "b-1", "c-1"];
/// Where their callers come in.
const DOORS: [&str; 3] = ["a-2", "b-2", "c-2"];
/// Questions of each caller before and after a loss.
const CALM: u64 = 100;

/// A target that answers each number with its digest and the number.
async fn oracle(cluster: &Cluster, holder: &str, tasks: &TaskTracker) -> anyhow::Result<CertDigest> {
    let mut inbound = Peer::new(Identity::generate()?)?.bind(&relay(cluster, holder)?).await?;
    let digest = inbound.address().digest.context("its digest")?;
    let callers = tasks.clone();
    tasks.spawn(async move {
        loop {
            let Event::Incoming(caller) = inbound.recv().await else { continue };
            callers.spawn(async move {
                let mut stream = caller.accept().await?;
                loop {
                    let asked = stream.read_u64().await?;
                    stream.write_all(&[digest.as_bytes(), &asked.to_be_bytes()[..]].concat()).await?;
                    stream.flush().await?;
                }
                #[expect(unreachable_code, reason = "it says what errors there are")]
                anyhow::Ok(())
            });
        }
    });
    Ok(digest)
}

/// A caller that asks a target one number after the other.
struct Conversation {
    door: &'static str,
    holder: &'static str,
    target: CertDigest,
    stream: Stream,
    asked: u64,
}

impl Conversation {
    async fn start(cluster: &Cluster, door: &'static str, (holder, target): (&'static str, CertDigest)) -> anyhow::Result<Self> {
        let (caller, address) = (Peer::new(Identity::generate()?)?, relay(cluster, door)?.with_digest(target));
        let connected = async || Ok(caller.connect(&address).await.ok());
        let stream = wait_for(&format!("{holder}'s target to be reached through {door}"), DEADLINE, connected).await?;
        Ok(Self { door, holder, target, stream, asked: 0 })
    }

    /// `false` if the stream has ended.
    async fn ask(&mut self) -> anyhow::Result<bool> {
        let mut answer = [0; 40];
        let exchange = async {
            self.stream.write_u64(self.asked).await?;
            self.stream.flush().await?;
            self.stream.read_exact(&mut answer).await
        };
        let is_answered = timeout(DEADLINE, exchange).await.with_context(|| format!("{self} stands still"))?.is_ok();
        if is_answered {
            let expected = [self.target.as_bytes(), &self.asked.to_be_bytes()[..]].concat();
            ensure!(answer[..] == expected, "{self} hears {answer:?} for question {}", self.asked);
            self.asked += 1;
        }
        Ok(is_answered)
    }

    /// Goes on until `calm` is there, and some questions longer. `false` if the stream has ended.
    async fn go_on(&mut self, calm: &CancellationToken) -> anyhow::Result<bool> {
        let mut left = CALM;
        while left > 0 {
            if !self.ask().await? {
                return Ok(false);
            }
            left -= u64::from(calm.is_cancelled());
        }
        Ok(true)
    }
}

impl std::fmt::Display for Conversation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the stream through {} to {}", self.door, self.holder)
    }
}

/// Lets all talk while nodes are lost. Only streams through these end.
async fn talk_through(
    all: &mut Vec<Conversation>,
    lost: &[&str],
    loss: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let calm = CancellationToken::new();
    let talk = join_all(all.iter_mut().map(|conversation| conversation.go_on(&calm)));
    let (ended, loss) = tokio::join!(talk, async {
        let lost = loss.await;
        calm.cancel();
        lost
    });
    loss?;
    for (conversation, goes_on) in all.iter().zip(ended) {
        let touched = lost.iter().any(|node| *node == conversation.door || *node == conversation.holder);
        ensure!(goes_on? != touched, "{conversation} after the loss of {lost:?}: {touched}");
    }
    all.retain(|conversation| !lost.iter().any(|node| *node == conversation.door || *node == conversation.holder));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_go_on_while_a_region_the_leader_and_the_quorum_are_lost() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 2, &["tx3.listen=127.0.0.1:0"]).await?;
    let tasks = TaskTracker::new();
    let mut targets = Vec::new();
    for holder in HOLDERS {
        targets.push((holder, oracle(&cluster, holder, &tasks).await?));
    }
    let mut all = Vec::new();
    for (door, target) in DOORS.iter().flat_map(|door| targets.iter().map(move |target| (door, target))) {
        all.push(Conversation::start(&cluster, door, *target).await?);
    }

    let status = cluster.operator("a-2").await?.get_raft_status(GetRaftStatusRequest {}).await?.into_inner();
    let leads = |name: &&str| u64::from_str_radix(&cluster.node(name).node_id, 16) == Ok(status.leader);
    let leader = *HOLDERS.iter().find(|name| leads(name)).context("a leader")?;
    let sibling = DOORS[HOLDERS.iter().position(|name| *name == leader).context("its region")?];
    talk_through(&mut all, &[leader], cluster.kill(leader)).await?;
    talk_through(&mut all, &[sibling], cluster.kill(sibling)).await?;

    // The second voter: nobody leads any more. Who is left is still found.
    let [second, third] = [1, 2].map(|step| HOLDERS.iter().position(|name| *name == leader).map(|at| HOLDERS[(at + step) % 3]));
    let (second, third) = second.zip(third).context("two voters are left")?;
    talk_through(&mut all, &[second], cluster.kill(second)).await?;
    ensure!(all.len() == 2, "{} streams are left", all.len());
    let found = *targets.iter().find(|(holder, _)| *holder == third).context("the last target")?;
    for door in DOORS.iter().filter(|door| **door != sibling) {
        let mut late = Conversation::start(&cluster, door, found).await?;
        ensure!(late.ask().await?, "{late} ends at once");
        all.push(late);
    }

    // All targets come back by themselves.
    talk_through(&mut all, &[], async {
        for node in [leader, sibling, second] {
            cluster.start_node(node).await?;
        }
        cluster.wait_healthy(third, DEADLINE).await
    })
    .await?;
    for (door, target) in DOORS.iter().flat_map(|door| targets.iter().map(move |target| (door, target))) {
        ensure!(Conversation::start(&cluster, door, *target).await?.ask().await?);
    }
    drop(all);
    cluster.finish(&[HOLDERS, DOORS].concat(), &Expected::default()).await
}
