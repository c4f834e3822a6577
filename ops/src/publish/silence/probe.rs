//! Probes one node: with STUN, which costs about 100 bytes, and with HTTPS from time to time or if that gets no answer.

use std::net::IpAddr;
use std::time::Duration;

use causeway_client::probe::{self, Status};
use causeway_client::{Endpoint, MapError};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::Node;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use crate::observe::doctor;
use crate::publish::verify::server;

const STUN_TIMEOUT: Duration = Duration::from_millis(700);
pub(super) const HTTPS_TIMEOUT: Duration = Duration::from_secs(3);
/// Between HTTPS probes of a node that answers only those. A handshake costs several kilobytes.
const HTTPS_PERIOD: Duration = Duration::from_secs(4);
/// STUN stands in for HTTPS for this long. A firewall may drop only TCP.
const HTTPS_PERIOD_WITH_STUN: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reply {
    Answered,
    /// Clients move on by themselves, or the probe could not be made.
    Refused,
    /// This includes a wrong pin, and an error from the node's reverse proxy: a client tries no other entry once a port has accepted it.
    None,
}

pub(super) struct Target {
    pub(super) entry: Node,
    pub(super) server: Endpoint,
    /// Empty if the name must be resolved again.
    addresses: Vec<IpAddr>,
    /// `None` unless the latest HTTPS probe was answered.
    https_answered_at: Option<Instant>,
    has_stun: bool,
}

impl Target {
    /// `None` unless the entry is a relay.
    pub(super) fn new(entry: &Node) -> Option<Self> {
        Some(Self {
            entry: entry.clone(),
            server: server(entry)?,
            addresses: Vec::new(),
            https_answered_at: None,
            has_stun: false,
        })
    }

    pub(super) async fn probe(&mut self) -> Reply {
        if let Some(at) = self.https_answered_at
            && at.elapsed() < HTTPS_PERIOD_WITH_STUN
        {
            let had_stun = self.has_stun;
            self.has_stun = timeout(STUN_TIMEOUT, self.answers_stun()).await == Ok(true);
            if self.has_stun || (!had_stun && at.elapsed() < HTTPS_PERIOD) {
                return Reply::Answered;
            }
        }
        self.addresses.clear();
        let reply = timeout(HTTPS_TIMEOUT, self.probe_https()).await.unwrap_or(Reply::None);
        self.https_answered_at = (reply == Reply::Answered).then(Instant::now);
        reply
    }

    async fn answers_stun(&mut self) -> bool {
        if self.addresses.is_empty() {
            (_, self.addresses) = probe::resolve(&self.entry).await;
        }
        let checks: FuturesUnordered<_> =
            self.addresses.chunks(1).map(|address| probe::check_stun(address, self.entry.stun_port())).collect();
        checks.any(async |families| families.iter().any(|check| matches!(check.status, Status::Ok | Status::Warning))).await
    }

    async fn probe_https(&self) -> Reply {
        let Ok(client) = doctor::client(None) else { return Reply::Refused };
        // Clients may trust a CA that this machine does not, but they all reject a wrong pin.
        let (client, server) = if probe::needs_trusted_ca(&self.server) {
            probe::without_verification(&client, &self.server)
        } else {
            (client, self.server.clone())
        };
        match probe::get(&client, &server, "/derp/probe", &server.name).await {
            Ok((..500, _)) => Reply::Answered,
            Err(MapError::Connect { source, .. }) => match probe::classify(&source, &server) {
                Code::PortRefused | Code::DnsNoAddress | Code::HttpsProxyFailed => Reply::Refused,
                _ => Reply::None,
            },
            _ => Reply::None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use sha2::{Digest, Sha256};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_wrong_pin_is_no_reply_unlike_an_unknown_ca() -> anyhow::Result<()> {
        let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(vec![own.cert.der().clone()], own.signing_key.into())?;
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let entry =
            Node { host_name: "127.0.0.1".to_owned(), derp_port: listener.local_addr()?.port().into(), ..Node::default() };
        let pin = |der: &[u8]| format!("sha256-raw:{:x}", Sha256::digest(der));
        for (cert_name, expected) in
            [(pin(own.cert.der()), Reply::Answered), (pin(b"lost"), Reply::None), (String::new(), Reply::Answered)]
        {
            let target = Target::new(&Node { cert_name, ..entry.clone() }).expect("a relay");
            let serve = async {
                let mut stream = acceptor.accept(listener.accept().await?.0).await?;
                stream.read_u8().await?;
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await?;
                stream.shutdown().await.map(|()| stream)
            };
            assert_eq!(tokio::join!(target.probe_https(), serve).0, expected);
        }
        Ok(())
    }
}
