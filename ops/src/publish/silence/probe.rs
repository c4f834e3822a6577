//! Probes one node: with STUN, which costs about 100 bytes, and with HTTPS from time to time or if that gets no answer.

use std::net::IpAddr;
use std::time::Duration;

use causeway_client::probe::{self, Status};
use causeway_client::{ClientBuilder, Endpoint, MapError};
use causeway_proto::checks::Code;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use crate::observe::doctor;
use crate::publish::fault::Symptom;
use crate::publish::map::Entry;

const STUN_TIMEOUT: Duration = Duration::from_millis(700);
pub(super) const HTTPS_TIMEOUT: Duration = Duration::from_secs(3);
/// If an HTTPS probe takes longer than this, a second connection shows whether the port accepts any.
const TCP_PROBE_DELAY: Duration = Duration::from_millis(1_500);
/// Interval between HTTPS probes of a node that answers only those. A handshake costs several kilobytes.
const HTTPS_PERIOD: Duration = Duration::from_secs(4);
/// Interval between HTTPS probes of a node that also answers STUN. STUN alone is not enough, because a firewall may drop only
/// TCP.
const HTTPS_PERIOD_WITH_STUN: Duration = Duration::from_secs(30);

/// The result of a probe. A probe that cannot be made counts as refused.
pub(super) type Reply = Result<(), Symptom>;

pub(super) struct Target {
    pub(super) entry: Entry,
    pub(super) server: Endpoint,
    /// Empty if the name must be resolved again.
    addresses: Vec<IpAddr>,
    /// `None` unless the latest HTTPS probe was answered.
    https_answered_at: Option<Instant>,
    has_stun: bool,
    /// The number of consecutive probes without an answer.
    pub(super) misses: u32,
}

impl Target {
    /// `None` unless the entry is a relay.
    pub(super) fn new(entry: &Entry) -> Option<Self> {
        Some(Self {
            entry: entry.clone(),
            server: entry.server()?,
            addresses: Vec::new(),
            https_answered_at: None,
            has_stun: false,
            misses: u32::MAX,
        })
    }

    pub(super) async fn probe(&mut self) -> Reply {
        let reply = self.probe_cheaply().await;
        self.misses = if reply.is_ok() { 0 } else { self.misses.saturating_add(1) };
        reply
    }

    async fn probe_cheaply(&mut self) -> Reply {
        if let Some(at) = self.https_answered_at
            && at.elapsed() < HTTPS_PERIOD_WITH_STUN
        {
            let had_stun = self.has_stun;
            self.has_stun = timeout(STUN_TIMEOUT, self.answers_stun()).await == Ok(true);
            if self.has_stun || (!had_stun && at.elapsed() < HTTPS_PERIOD) {
                return Ok(());
            }
        }
        self.addresses.clear();
        let reply = self.probe_https().await;
        self.https_answered_at = reply.is_ok().then(Instant::now);
        reply
    }

    async fn answers_stun(&mut self) -> bool {
        if self.addresses.is_empty() {
            (_, self.addresses) = probe::resolve(&self.entry.node).await;
        }
        let checks: FuturesUnordered<_> =
            self.addresses.chunks(1).map(|address| probe::check_stun(address, self.entry.node.stun_port())).collect();
        checks.any(async |families| families.iter().any(|check| matches!(check.status, Status::Ok | Status::Warning))).await
    }

    async fn probe_https(&self) -> Reply {
        let Ok(client) = doctor::client(None) else { return Err(Symptom::Refusing) };
        // Skip verification against a CA, because clients may trust one that this machine does not. A pin is verified, because
        // every client rejects a wrong one.
        let (client, server) = if probe::needs_trusted_ca(&self.server) {
            probe::without_verification(&client, &self.server)
        } else {
            (client, self.server.clone())
        };
        let mut is_accepted = false;
        let request = async {
            tokio::select! {
                response = probe::get(&client, &server, "/derp", &server.name) => response,
                never = async {
                    sleep(TCP_PROBE_DELAY).await;
                    is_accepted = self.accepts_tcp(&client).await;
                    std::future::pending().await
                } => never,
            }
        };
        let response = timeout(HTTPS_TIMEOUT, request).await;
        match response {
            // A relay asks for an upgrade. A reverse proxy without its relay may send an error, a redirect, or an empty page.
            Ok(Ok((426, _))) => Ok(()),
            Ok(Err(MapError::Connect { source, .. })) => Err(match probe::classify(&source, &server) {
                Code::PortRefused | Code::DnsNoAddress | Code::HttpsProxyFailed => Symptom::Refusing,
                Code::PortUnreachable => Symptom::Silent,
                _ => Symptom::Failing,
            }),
            Err(_) if !is_accepted => Err(Symptom::Silent),
            _ => Err(Symptom::Failing),
        }
    }

    /// Whether the port accepts TCP connections. Through `HTTPS_PROXY` that cannot be tested, so the result is true: moving the
    /// entry to the end helps its clients either way.
    async fn accepts_tcp(&self, client: &ClientBuilder) -> bool {
        if probe::proxy_for(client, &self.server).is_some() {
            return true;
        }
        let (_, addresses) = probe::resolve(&self.entry.node).await;
        let checks: FuturesUnordered<_> =
            addresses.chunks(1).map(|address| probe::check_port(address, self.server.port)).collect();
        checks.any(async |check| check.status == Status::Ok).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use causeway_proto::derpmap::Node;
    use sha2::{Digest, Sha256};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_the_relays_own_answer_counts() -> anyhow::Result<()> {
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
        let (right, failing) = (pin(own.cert.der()), Err(Symptom::Failing));
        for (cert_name, status, expected) in [
            (right.as_str(), 426, Ok(())),
            ("", 426, Ok(())),
            (&pin(b"lost"), 426, failing),
            (&right, 404, failing),
            (&right, 502, failing),
            (&right, 200, failing),
        ] {
            let target = Target::new(&Entry::parse(&Node { cert_name: cert_name.to_owned(), ..entry.clone() })).expect("a relay");
            let serve = async {
                let mut stream = acceptor.accept(listener.accept().await?.0).await?;
                stream.read_u8().await?;
                stream.write_all(format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n").as_bytes()).await?;
                stream.shutdown().await.map(|()| stream)
            };
            assert_eq!(tokio::join!(target.probe_https(), serve).0, expected, "{cert_name} {status}");
        }

        // Only the kernel accepts now, as for a frozen process.
        let target = Target::new(&Entry::parse(&entry)).expect("a relay");
        assert_eq!(target.probe_https().await, failing);
        drop(listener);
        assert_eq!(target.probe_https().await, Err(Symptom::Refusing));
        Ok(())
    }
}
