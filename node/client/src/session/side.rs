//! A session's second connection, the side connection. It carries no payload, so a failure is reported at once however much data
//! is queued.
//!
//! The target (the peer that is registered at a relay) also sends the list of the fleet's relays on it.

use std::future::pending;
use std::io;
use std::time::Duration;

use causeway_proto::tx3::relay_list;
use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::time::{sleep, timeout};

use super::retry::{ATTEMPT_TIMEOUT, BACKOFF, retry};
use super::state::{Abort, Session};
use crate::channel::Channel;
use crate::channel::frames::PeerReset;
use crate::tx3::{Address, Peer, Stream};

/// The ALPN name of a side connection.
pub const SIDE_ALPN: &str = "causeway-side/1";
/// The ALPN name of a connection that only checks whether a target runs.
pub const PROBE_ALPN: &str = "causeway-probe";

/// Side connections that a target keeps open for one session. They count against the relay's limit of streams.
const SIDES_MAX: usize = 16;
/// How long a finished command waits for the list of relays.
const RELAYS_TIMEOUT: Duration = Duration::from_secs(1);
const BUFFER_LEN: usize = 4096;

impl Session {
    /// Keeps a side connection open to the target at `address` until the session fails. Sends `greeting` first on each new
    /// connection.
    pub async fn dial_side(&self, peer: &Peer, address: &Address, greeting: &[u8]) {
        let _settles = self.has_relays.clone().drop_guard();
        loop {
            let attempt = || peer.connect_offering(address, &[SIDE_ALPN], ATTEMPT_TIMEOUT);
            let mut stream = tokio::select! {
                biased;
                _ = self.aborted() => return,
                Ok(stream) = retry(attempt, |_| Duration::MAX) => stream,
            };
            if stream.service() != Some(SIDE_ALPN) {
                return;
            }
            // A write error is ignored here, because the next read reports the failure.
            drop(stream.write_all(greeting).await.and(stream.flush().await));
            match self
                .run_side(stream, |messages| self.learn_relays(messages, peer))
                .await
                .map_err(|error| PeerReset::reason(&error))
            {
                Ok(()) => return,
                Err(Some(reason)) => return self.abort(Abort::ByPeer(reason)),
                Err(None) => sleep(BACKOFF.delay()).await,
            }
        }
    }

    /// Waits briefly until [`Self::dial_side`] has learned the relays, so that even a short session learns them.
    pub async fn wait_for_relays(&self) {
        drop(timeout(RELAYS_TIMEOUT, self.has_relays.cancelled()).await);
    }

    /// Serves a side connection that the target `peer` has accepted. If the initiator aborts the session, returns its reason.
    pub async fn serve_side(&self, stream: Stream, peer: &Peer) -> Option<String> {
        let keeps_open = self.sides.len() < SIDES_MAX;
        PeerReset::reason(&self.run_side(stream, |messages| list_relays(messages, peer, keeps_open)).await.err()?)
    }

    async fn run_side<F: Future<Output = io::Result<()>>>(
        &self,
        stream: Stream,
        exchange: impl FnOnce(DuplexStream) -> F,
    ) -> io::Result<()> {
        let (_counted, (messages, forwarded)) = (self.sides.token(), duplex(BUFFER_LEN));
        let (input, output) = split(forwarded);
        let exchange = async {
            drop(exchange(messages).await);
            pending().await
        };
        let abort = self.aborted_here().inspect(|_| self.is_reported.cancel());
        tokio::select! {
            ended = Channel::Supervised(stream).forward_until(input, output, abort) => ended,
            never = exchange => never,
        }
    }

    async fn learn_relays(&self, mut messages: DuplexStream, peer: &Peer) -> io::Result<()> {
        loop {
            let mut list = vec![0; messages.read_u16().await?.into()];
            messages.read_exact(&mut list).await?;
            peer.relays().inspect(|relays| relays.set_fleet(relay_list::decode(&list)));
            self.has_relays.cancel();
        }
    }
}

async fn list_relays(mut messages: DuplexStream, peer: &Peer, keeps_open: bool) -> io::Result<()> {
    let Some(mut learned) = peer.relays().map(crate::tx3::Relays::subscribe) else { return pending().await };
    loop {
        let list = relay_list::encode(&learned.borrow_and_update().fleet);
        messages.write_u16(list.len() as u16).await?;
        messages.write_all(list.as_bytes()).await?;
        if !keeps_open || learned.changed().await.is_err() {
            return Ok(());
        }
    }
}
