//! The address from which each peer last connected. A node that restarts at a new address, as a pod does, is reached there until
//! DNS caches have expired.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use causeway_proto::id::NodeId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::presence::OWNERS_MAX;

/// How long the advertised address is tried alone, before the fallback address is tried too. It covers the TCP and TLS handshakes
/// at an RTT of 400 ms.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Sources {
    addresses: Mutex<BTreeMap<NodeId, IpAddr>>,
    recorded: Notify,
}

impl Sources {
    /// Records that `node` has authenticated a connection from `source`.
    pub(super) fn record(&self, node: NodeId, source: IpAddr) {
        let mut sources = self.addresses.lock();
        if sources.len() >= OWNERS_MAX && !sources.contains_key(&node) {
            sources.pop_first();
        }
        sources.insert(node, source.to_canonical());
        drop(sources);
        self.recorded.notify_waiters();
    }

    /// The address from which `node` connects, if it differs from the advertised IP address of the same family. The node has then
    /// moved, or is behind a NAT.
    pub(crate) fn other_than(&self, node: NodeId, advertised: &str) -> Option<IpAddr> {
        let advertised = advertised.parse::<SocketAddr>().ok()?.ip();
        let source = *self.addresses.lock().get(&node)?;
        (source != advertised && source.is_ipv4() == advertised.is_ipv4() && !source.is_loopback()).then_some(source)
    }

    fn fallback(&self, node: NodeId, addr: &str) -> Option<SocketAddr> {
        let (_, port) = addr.rsplit_once(':').filter(|_| addr.parse::<SocketAddr>().is_err())?;
        Some(SocketAddr::new(*self.addresses.lock().get(&node)?, port.parse().ok()?))
    }

    /// Waits until the fallback address differs from `tried`.
    async fn moved(&self, node: NodeId, addr: &str, tried: SocketAddr) {
        loop {
            let recorded = self.recorded.notified();
            if self.fallback(node, addr) != Some(tried) {
                return;
            }
            recorded.await;
        }
    }

    pub(super) async fn dial<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        node: Option<NodeId>,
        addr: &str,
        connect: impl Fn(String) -> F,
    ) -> Result<T, E> {
        let mut advertised = pin!(connect(addr.to_owned()));
        let fallback = async {
            let node = node?;
            loop {
                let source = self.fallback(node, addr)?;
                tokio::select! {
                    biased;
                    result = connect(source.to_string()) => return result.ok(),
                    // Restart with the new address, because a dial to the old one would hang until it times out.
                    () = self.moved(node, addr, source) => {}
                }
            }
        };
        match timeout(HEAD_START, &mut advertised).await {
            Ok(Ok(connected)) => Ok(connected),
            // Limit the time for the fallback, so that an address that does not answer does not delay the error about a dead
            // node.
            Ok(Err(error)) => timeout(HEAD_START, fallback).await.ok().flatten().ok_or(error),
            Err(_) => tokio::select! {
                biased;
                result = advertised => result,
                Some(connected) = fallback => Ok(connected),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_source_address_stands_in_for_a_name_that_fails_or_hangs() {
        let sources = Sources::default();
        sources.record(NodeId(1), "::ffff:127.0.0.9".parse().expect("an address"));
        let connect = |addr: String| async move {
            match &*addr {
                "current:7443" | "127.0.0.9:7443" => Ok(addr),
                "silent:7443" => std::future::pending().await,
                _ => Err(addr),
            }
        };
        for (node, addr, expected) in [
            (1, "current:7443", Ok("current:7443")),
            (1, "stale:7443", Ok("127.0.0.9:7443")),
            (1, "silent:7443", Ok("127.0.0.9:7443")),
            (1, "stale:1", Err("stale:1")),
            (1, "127.0.0.8:7443", Err("127.0.0.8:7443")),
            (2, "stale:7443", Err("stale:7443")),
        ] {
            assert_eq!(sources.dial(Some(NodeId(node)), addr, connect).await.as_deref().map_err(String::as_str), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_dial_in_progress_follows_a_node_to_its_new_address() {
        let sources = Sources::default();
        sources.record(NodeId(1), IpAddr::from([127, 0, 0, 8]));
        let connect =
            |addr: String| async move { if addr == "127.0.0.9:7443" { Ok::<_, ()>(addr) } else { std::future::pending().await } };
        let mut dial = pin!(sources.dial(Some(NodeId(1)), "stale:7443", connect));
        assert!(timeout(2 * HEAD_START, &mut dial).await.is_err());
        sources.record(NodeId(1), IpAddr::from([127, 0, 0, 9]));
        assert_eq!(timeout(Duration::ZERO, dial).await, Ok(Ok("127.0.0.9:7443".to_owned())));
    }
}
