//! Registers keys at a quicpipe relay and returns the raw socket, for tests that examine single datagrams rather than QUIC.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use causeway_client::Trust;
use causeway_client::quicpipe::quinn::crypto::rustls::QuicClientConfig;
use causeway_client::quicpipe::quinn::{ClientConfig, Endpoint, TokioRuntime};
use causeway_client::quicpipe::socket::{Batch, Inbox, Port};
use causeway_client::quicpipe::{Ids, PeerKey};
use causeway_proto::quicpipe::registration::{PATH, Registration};
use http::Request;
use http::header::AUTHORIZATION;
use tokio::time::timeout;

/// The number of connection IDs that our library requests: 8 for each of 8 connections.
const IDS: u32 = 64;
/// The time limit for the requests on one connection.
const DEADLINE: Duration = Duration::from_secs(15);
/// RFC 9114, section 8.1.
const H3_NO_ERROR: u32 = 0x100;

/// A relay, as seen by a registering peer.
#[derive(Debug)]
pub struct Relay {
    /// The relay's address.
    pub at: SocketAddr,
    name: String,
    client: ClientConfig,
}

impl Relay {
    /// The relay at this address, whose certificate covers `name`.
    ///
    /// # Errors
    /// The TLS library refuses the settings.
    pub fn new(at: SocketAddr, name: &str, trust: &Trust) -> anyhow::Result<Self> {
        let mut tls = trust.client_config().as_ref().clone();
        tls.alpn_protocols = vec![b"h3".to_vec()];
        let client = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
        Ok(Self { at, name: name.to_owned(), client })
    }

    /// Registers these keys with a token, and returns their socket.
    ///
    /// # Errors
    /// The relay does not answer, or refuses.
    pub async fn register(&self, token: &str, socket: UdpSocket, keys: &[PeerKey]) -> anyhow::Result<Arc<Port>> {
        let port = Arc::new(Port::new(socket)?);
        let inbox = Arc::new(Inbox::new(Arc::clone(&port)));
        let endpoint = Endpoint::new_with_abstract_socket(
            Ids::for_relay().endpoint(),
            None,
            Arc::<Inbox>::clone(&inbox),
            Arc::new(TokioRuntime),
        )?;
        // No task reads the socket any more once this returns.
        tokio::select! {
            asked = timeout(DEADLINE, self.ask(&endpoint, token, keys)) => asked.context("the node does not answer")??,
            failed = read(&port, &inbox) => bail!(failed),
        }
        Ok(port)
    }

    async fn ask(&self, endpoint: &Endpoint, token: &str, keys: &[PeerKey]) -> anyhow::Result<()> {
        let connection = endpoint.connect_with(self.client.clone(), self.at, &self.name)?.await?;
        let (mut driver, mut requests) = h3::client::new(h3_quinn::Connection::new(connection.clone())).await?;
        let register = async {
            for key in keys {
                let request =
                    Request::post(format!("https://{}{PATH}", self.at)).header(AUTHORIZATION, format!("Bearer {token}"));
                let mut stream = requests.send_request(request.body(())?).await?;
                stream.send_data(Bytes::from(Registration::new(key.clone(), IDS).to_json())).await?;
                stream.finish().await?;
                let status = stream.recv_response().await?.status();
                ensure!(status.is_success(), "the node refuses: {status}");
            }
            Ok(())
        };
        tokio::select! {
            registered = register => registered?,
            closed = driver.wait_idle() => bail!("the node closed the connection: {closed}"),
        }
        connection.close(H3_NO_ERROR.into(), b"");
        Ok(())
    }
}

/// Passes received datagrams to an endpoint, until reading fails.
async fn read(port: &Port, to: &Inbox) -> std::io::Error {
    let mut batch = Batch::default();
    loop {
        if let Err(error) = port.receive(&mut batch).await {
            return error;
        }
        for run in batch.runs() {
            to.put(&run);
        }
    }
}
