//! Waits for the mesh key on a new machine, and accepts it from a client that proves knowledge of
//! the machine's nonce.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use causeway_client::enrolment::{Channel, server_config};
use causeway_control::Newcomer;
use causeway_proto::enrolment::{Message, Nonce, Prover, Refusal};
use causeway_proto::key::MeshKey;
use parking_lot::Mutex;
use rustls::ServerConfig;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{EXCHANGES_MAX, Failed, in_time, refuse};
use crate::base::lifecycle::runtimes::adopt;
use crate::base::lifecycle::tasks::Tasks;
use crate::server::listener::MESH;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::refusal::RefusalReason;
use crate::server::listener::tcp::Listener;

/// A machine that waits for enrolment. Its mesh port serves nothing else meanwhile.
#[derive(Debug)]
pub(crate) struct Waiting {
    name: String,
    nonce: Nonce,
    tls: Arc<ServerConfig>,
    slots: Arc<Semaphore>,
    metrics: IngressMetrics,
    /// Stores the mesh key in the data directory. It is dropped after enrolment, because the node then needs that directory.
    newcomer: Mutex<Option<Newcomer>>,
    enrolled: CancellationToken,
}

impl Waiting {
    /// Creates the state of a waiting machine called `name`.
    ///
    /// # Errors
    /// Fails if the ephemeral certificate cannot be generated.
    pub(crate) fn new(name: &str, nonce: Nonce, newcomer: Newcomer, metrics: IngressMetrics) -> std::io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            name: name.to_owned(),
            nonce,
            tls: server_config()?,
            slots: Arc::new(Semaphore::new(EXCHANGES_MAX)),
            metrics,
            newcomer: Mutex::new(Some(newcomer)),
            enrolled: CancellationToken::new(),
        }))
    }

    /// Returns once the mesh key is on this machine's disk.
    pub(crate) async fn until_enrolled(self: &Arc<Self>, listener: Listener, runtime: &Handle, tasks: &Tasks) {
        let take = |socket, remote| self.take(socket, remote, runtime, tasks);
        listener.run(self.enrolled.clone(), self.metrics.accept(MESH), take).await;
    }

    fn take(self: &Arc<Self>, socket: TcpStream, remote: SocketAddr, runtime: &Handle, tasks: &Tasks) {
        let Ok(slot) = Arc::clone(&self.slots).try_acquire_owned() else {
            return self.metrics.refused(MESH, RefusalReason::HandshakeQueue);
        };
        let Ok(socket) = adopt(runtime, socket) else {
            return self.metrics.refused(MESH, RefusalReason::Reactor);
        };
        let machine = Arc::clone(self);
        tasks.spawn_on(runtime, async move {
            let exchange = async {
                let stream = TlsAcceptor::from(Arc::clone(&machine.tls)).accept(socket).await?;
                let mut channel = Channel::new(stream)?;
                machine.answer(&mut channel).await?;
                channel.close().await;
                Ok(())
            };
            match in_time(exchange).await {
                Ok(()) => tracing::info!(%remote, "enrolled: received the mesh key"),
                Err(error) => {
                    machine.metrics.refused(MESH, error.reason());
                    log_refused(remote, &error);
                }
            }
            drop(slot);
        });
    }

    async fn answer(&self, channel: &mut Channel) -> Result<(), Failed> {
        let prover = Prover { binding: channel.binding(), name: &self.name };
        let Message::Offer { nonce, .. } = channel.receive().await? else { return Err(Failed::OutOfTurn) };
        if nonce != prover.operator(&self.nonce) {
            return refuse(channel, Refusal::Unproven).await;
        }
        channel.send(&Message::Waiting(prover.machine(&self.nonce))).await?;
        let Message::Keys(key, next) = channel.receive().await? else { return Err(Failed::OutOfTurn) };
        if !self.keep(&key, next.as_ref()) {
            return refuse(channel, Refusal::NotNow).await;
        }
        channel.send(&Message::Kept).await?;
        Ok(())
    }

    /// Stores the mesh keys. Returns false if that fails or the machine is already enrolled.
    fn keep(&self, key: &MeshKey, next: Option<&MeshKey>) -> bool {
        let mut waiting = self.newcomer.lock();
        let Some(newcomer) = waiting.as_ref() else { return false };
        if let Err(error) = newcomer.keep(self.nonce.incarnation(), key, next) {
            tracing::error!(%error, "failed to store the mesh key");
            return false;
        }
        *waiting = None;
        self.enrolled.cancel();
        true
    }
}

/// Warns only about refusals, which indicate an operator's mistake or an attack. Any stray
/// connection can cause the other errors.
fn log_refused(remote: SocketAddr, error: &Failed) {
    match error {
        Failed::Refused(_) => tracing::warn!(%remote, %error, "refused an enrolment attempt"),
        _ => tracing::debug!(%remote, %error, "connection closed without enrolment"),
    }
}
