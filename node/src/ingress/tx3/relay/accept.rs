//! Accepts connections from the tx3 listener and from the DERP port, and classifies them by their first bytes (`tx3.md` section
//! 3.1).

use std::net::SocketAddr;
use std::sync::Arc;

use causeway_control::PeerStream;
use causeway_proto::tunnel::{CONDITION_HEADER, RELAY_DIGEST_HEADER, RESUMABLE_QUERY};
use causeway_proto::tx3::mesh::Call;
use causeway_proto::tx3::opening::OPENING_LEN;
use causeway_proto::tx3::{CertDigest, Opening, Token};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::super::access::Port;
use super::super::fleet::{forward_claim, read_claim};
use super::super::metrics::Refused;
use super::super::rules::issuer;
use super::super::splice::Leg;
use super::{Connection, OPENING_DEADLINE, Relay};
use crate::base::lifecycle::descriptors::Descriptor;
use crate::dataplane::transport::Transport;
use crate::dataplane::transport::tolerate_outages;
use crate::server::listener::acceptor::Admitted;
use crate::server::protocol::websocket::{Upgrade, WebSocketService};

impl Relay {
    /// Accepts a plain TCP socket. The access rules of `port` apply to it.
    pub(in super::super) fn take(self: &Arc<Self>, port: Port, socket: std::net::TcpStream, remote: SocketAddr) {
        let (relay, metrics) = (Arc::clone(self), self.metrics.clone());
        let serve = move |socket, remote, admitted: Admitted| async move {
            let permit = admitted.into_permit(remote).await?;
            relay.sort(Connection { io: Transport::Plain(socket), permit, port, is_resumable: false }, remote).await
        };
        self.acceptor.accept(socket, remote, serve, move |why| metrics.refused(why));
    }

    /// Accepts a target's connection that another node forwards here because this node issued its token.
    pub(in super::super) fn take_claim(self: &Arc<Self>, mut stream: PeerStream) {
        let relay = Arc::clone(self);
        self.tasks.spawn_on(&self.acceptor.control, async move {
            let joined = match timeout(OPENING_DEADLINE, read_claim(&mut stream)).await {
                Ok(Ok((token, is_resumable))) => relay.join(&token, Leg::Layered(Box::new(stream)), is_resumable, None),
                _ => Err(Refused::Silent),
            };
            if let Err(why) = joined {
                relay.metrics.refused(why);
            }
        });
    }

    async fn sort(self: &Arc<Self>, mut connection: Connection, remote: SocketAddr) -> Result<(), Refused> {
        let by = Instant::now() + OPENING_DEADLINE;
        let mut first = [0; OPENING_LEN];
        timeout_at(by, connection.io.read_exact(&mut first)).await.map_err(|_| Refused::Silent)?.map_err(|_| Refused::Silent)?;
        let named = {
            let served = self.served.load();
            let named = served.iter().chain([&self.ephemeral]).find(|served| served.digest.as_bytes() == &first);
            named.map(|served| served.tls.clone())
        };
        let opening = self.rules.lock().opening(first, named.is_some());
        if let (Some(Opening::Control), Some(tls)) = (&opening, named) {
            // Boxed, so that the futures of other connections stay small.
            return Box::pin(self.serve_target(connection, &tls, remote, by)).await;
        }
        connection.io.socket().map_or(Ok(()), tolerate_outages).map_err(|_| Refused::Silent)?;
        match opening {
            Some(Opening::Claim(token)) => {
                connection.permit.authenticate().map_err(Refused::Limit)?;
                self.join(&token, connection.io.into(), connection.is_resumable, Some(connection.permit))
            }
            None if self.fleet.others().concat().contains(&issuer(&first)) => {
                let token = Token::from_bytes(first);
                let forwarded = Box::pin(forward_claim(&self.fleet, issuer(&first), &token, connection.is_resumable));
                let stream = timeout_at(by, forwarded).await.ok().flatten().ok_or(Refused::Unreachable)?;
                connection.permit.authenticate().map_err(Refused::Limit)?;
                self.pass_on(stream, connection);
                Ok(())
            }
            opening => {
                let is_here = matches!(opening, Some(Opening::Initiator(_)));
                let call = Call { target: CertDigest::from_bytes(first), origin: remote };
                Box::pin(self.call(&call, is_here, connection)).await
            }
        }
    }
}

impl WebSocketService for Relay {
    fn is_enabled(&self) -> bool {
        self.access.is_on_derp_port()
    }

    fn take_websocket(self: Arc<Self>, upgrade: Upgrade, client: SocketAddr, descriptor: Option<Descriptor>) {
        let (relay, metrics) = (Arc::clone(&self), self.metrics.clone());
        let serve = move |permit| async move {
            let is_resumable = upgrade.head.query == RESUMABLE_QUERY;
            let condition = relay.overview.borrow().own.to_byte();
            let header = format!("{RELAY_DIGEST_HEADER}: {}\r\n{CONDITION_HEADER}: {condition}\r\n", relay.ephemeral.digest);
            let accepted = timeout(OPENING_DEADLINE, upgrade.accept(&header)).await;
            let websocket = accepted.map_err(|_| Refused::Silent)?.map_err(|_| Refused::Silent)?;
            let io = Transport::WebSocket(Box::new(websocket.with_half_close()));
            relay.sort(Connection { io, permit, port: Port::Derp, is_resumable }, client).await
        };
        self.acceptor.take_over(client, descriptor, serve, move |why| metrics.refused(why));
    }
}
