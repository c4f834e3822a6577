//! Sends numbered packets between pairs of clients, to detect losses while their nodes are disturbed.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use causeway_proto::key::NodePublic;
use futures::future::{try_join, try_join_all};
use tokio_util::sync::CancellationToken;

use crate::client::TestClient;
use crate::cluster::Cluster;

/// The interval between two packets of a pair.
const PAUSE: Duration = Duration::from_millis(5);
/// How long to wait for late packets after the last one.
const LATE: Duration = Duration::from_secs(1);

/// Sending clients, each paired with a receiving one.
#[derive(Debug)]
pub struct Pairs {
    talkers: Vec<TestClient>,
    listeners: Vec<TestClient>,
}

/// The delivery results of one pair.
#[derive(Debug)]
pub struct Heard {
    /// How many were sent.
    pub sent: u32,
    /// The numbers of the packets that arrived. None arrived twice.
    pub numbers: BTreeSet<u32>,
}

impl Heard {
    /// The numbers of the packets that did not arrive.
    #[must_use]
    pub fn lost(&self) -> Vec<u32> {
        (0..self.sent).filter(|number| !self.numbers.contains(number)).collect()
    }
}

impl Pairs {
    /// Logs in pairs, each at the given sender's and receiver's nodes, and waits until all nodes know them.
    ///
    /// # Errors
    /// A login fails.
    pub async fn connect<'a>(cluster: &Cluster, nodes: impl IntoIterator<Item = (&'a str, &'a str)>) -> anyhow::Result<Self> {
        let (mut talkers, mut listeners) = (Vec::new(), Vec::new());
        for (talker, listener) in nodes {
            talkers.push(TestClient::connect(cluster, talker).await?);
            listeners.push(TestClient::connect(cluster, listener).await?);
        }
        cluster.wait_agreed().await?;
        Ok(Self { talkers, listeners })
    }

    /// The keys of the receivers.
    #[must_use]
    pub fn listeners(&self) -> Vec<NodePublic> {
        self.listeners.iter().map(TestClient::key).collect()
    }

    /// Sends packets until `stop` is cancelled. A receiver that its node disconnects reconnects to `refuge`. Without a
    /// refuge, that is an error.
    ///
    /// # Errors
    /// A connection closes unexpectedly, or a packet is duplicated or has the wrong sender.
    pub async fn talk(self, cluster: &Cluster, refuge: Option<&str>, stop: &CancellationToken) -> anyhow::Result<Vec<Heard>> {
        let Self { talkers, listeners } = self;
        let keys: Vec<NodePublic> = listeners.iter().map(TestClient::key).collect();
        let talks = talkers.iter().zip(&keys).map(|(talker, to)| talk(talker, *to, stop));
        let listens = listeners.into_iter().zip(&talkers).map(|(client, from)| listen(cluster, client, from.key(), refuge));
        let (sent, heard) = try_join(try_join_all(talks), try_join_all(listens)).await?;
        Ok(sent.into_iter().zip(heard).map(|(sent, numbers)| Heard { sent, numbers }).collect())
    }
}

/// Sends packets until `stop` is cancelled, and then a final one with their count.
async fn talk(client: &TestClient, to: NodePublic, stop: &CancellationToken) -> anyhow::Result<u32> {
    let (mut ticks, mut sent) = (tokio::time::interval(PAUSE), 0_u32);
    while stop.run_until_cancelled(ticks.tick()).await.is_some() {
        client.send(to, &sent.to_be_bytes()).await?;
        sent += 1;
    }
    client.send(to, &u64::from(sent).to_be_bytes()).await?;
    Ok(sent)
}

/// Receives a pair's packets. Those that were held while the client moved may arrive after those sent directly to its
/// new node, and after the final one.
async fn listen(
    cluster: &Cluster,
    mut client: TestClient,
    from: NodePublic,
    refuge: Option<&str>,
) -> anyhow::Result<BTreeSet<u32>> {
    let (mut heard, mut all) = (BTreeSet::new(), None);
    while all != Some(heard.len() as u64) {
        let packet = match all {
            None => client.packet().await.map(Some),
            Some(_) => client.packet_within(LATE).await,
        };
        let (src, payload) = match (packet, refuge) {
            (Ok(Some(packet)), _) => packet,
            (Ok(None), _) => break,
            (Err(_), Some(refuge)) => {
                client = TestClient::connect_as(cluster, refuge, client.private()).await?;
                continue;
            }
            (Err(error), None) => return Err(error.context("a listener")),
        };
        ensure!(src == from, "a packet of somebody else");
        match payload.len() {
            4 => ensure!(heard.insert(u32::from_be_bytes(payload[..].try_into()?)), "a packet came twice"),
            8 => all = Some(u64::from_be_bytes(payload[..].try_into()?)),
            len => bail!("a packet of {len} bytes"),
        }
    }
    all.context("the last packet")?;
    Ok(heard)
}
