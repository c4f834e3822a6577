//! Answers enrolment status requests on a node that has the mesh key. An operator who proves knowledge of that key learns which
//! nonce the node was enrolled with.

use std::net::SocketAddr;
use std::sync::Arc;

use causeway_client::enrolment::{Channel, server_config};
use causeway_control::MeshKeys;
use causeway_proto::enrolment::{Incarnation, Message, Prover, Refusal};
use rustls::ServerConfig;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::StartHandshake;

use super::{EXCHANGES_MAX, Failed, in_time, refuse};
use crate::server::listener::refusal::RefusalReason;

/// Answers enrolment status requests.
#[derive(Debug)]
pub(crate) struct EnrolmentResponder {
    /// The node's name.
    name: String,
    /// Identifies the nonce with which the node was enrolled. Zero if there was none.
    incarnation: Incarnation,
    keys: MeshKeys,
    tls: Arc<ServerConfig>,
    slots: Semaphore,
}

impl EnrolmentResponder {
    /// Creates the responder of the node called `name`.
    ///
    /// # Errors
    /// Fails if the ephemeral certificate cannot be generated.
    pub(crate) fn new(name: &str, incarnation: Incarnation, keys: MeshKeys) -> std::io::Result<Self> {
        let slots = Semaphore::new(EXCHANGES_MAX);
        Ok(Self { name: name.to_owned(), incarnation, keys, tls: server_config()?, slots })
    }

    /// Serves a client that has no fleet certificate.
    ///
    /// # Errors
    /// Returns the reason why the exchange failed.
    pub(crate) async fn serve(&self, begun: StartHandshake<TcpStream>, remote: SocketAddr) -> Result<(), RefusalReason> {
        let Ok(_slot) = self.slots.try_acquire() else { return Err(RefusalReason::HandshakeQueue) };
        let exchange = async {
            let mut channel = Channel::new(begun.into_stream(Arc::clone(&self.tls)).await?)?;
            self.answer(&mut channel).await?;
            channel.close().await;
            Ok(())
        };
        in_time(exchange).await.map_err(|error| {
            tracing::debug!(%remote, %error, "enrolment status request failed");
            error.reason()
        })
    }

    async fn answer(&self, channel: &mut Channel) -> Result<(), Failed> {
        let prover = Prover { binding: channel.binding(), name: &self.name };
        let Message::Offer { key: proof, .. } = channel.receive().await? else { return Err(Failed::OutOfTurn) };
        let (key, next) = self.keys.given();
        let Some(key) = std::iter::once(key).chain(next).find(|key| prover.holder(key) == proof) else {
            return refuse(channel, Refusal::Unproven).await;
        };
        let (incarnation, proof) = (self.incarnation, prover.enrolled(&key, self.incarnation));
        Ok(channel.send(&Message::Enrolled { incarnation, proof }).await?)
    }
}
