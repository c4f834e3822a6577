//! The transport of `causeway-enrol/1`, the protocol that delivers the mesh key to a new machine.
//!
//! This module is internal to `causewayd` and `causeway node enrol`; applications do not need it.
//!
//! The TLS connection is unauthenticated. Each side proves its identity with messages bound to the connection, and must
//! not trust the peer or send it secrets before verifying its proof. See `docs/protocols/enrolment.md`.

use std::io;
use std::sync::Arc;

use causeway_proto::enrolment::{ALPN, Binding, Message, message};
use rustls::server::{ClientHello, NoServerSessionStorage};
use rustls::{ProtocolVersion, ServerConfig};
use rustls_pki_types::{PrivatePkcs8KeyDer, ServerName};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};
use zeroize::Zeroizing;

use crate::tls::{config_for_anybody, offers_alpn};

/// The name in every enrolment certificate. It has no meaning.
const NAME: &str = "node.causeway.internal";

/// An enrolment connection and its TLS channel binding.
#[derive(Debug)]
pub struct Channel {
    stream: TlsStream<TcpStream>,
    binding: Binding,
}

/// Creates the TLS configuration of the accepting side, with an ephemeral self-signed certificate.
///
/// # Errors
///
/// Returns an error if the certificate cannot be generated.
pub fn server_config() -> io::Result<Arc<ServerConfig>> {
    let made = rcgen::generate_simple_self_signed([NAME.to_owned()]).map_err(io::Error::other)?;
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let mut config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key.into()))
        .map_err(io::Error::other)?;
    config.alpn_protocols = vec![ALPN.into()];
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

/// Returns whether the client offers the enrolment protocol in ALPN.
#[must_use]
pub fn is_wanted(hello: &ClientHello<'_>) -> bool {
    offers_alpn(hello, ALPN.as_bytes())
}

/// Starts TLS as the client, without authenticating the server.
pub(crate) async fn handshake<Io: AsyncRead + AsyncWrite + Unpin>(io: Io) -> io::Result<TlsStream<Io>> {
    let mut config = config_for_anybody().map_err(io::Error::other)?;
    config.alpn_protocols = vec![ALPN.into()];
    let name = ServerName::try_from(NAME).map_err(io::Error::other)?;
    Ok(TlsConnector::from(Arc::new(config)).connect(name, io).await?.into())
}

pub(crate) fn binding_of<Io>(stream: &TlsStream<Io>) -> io::Result<Binding> {
    let (_, tls) = stream.get_ref();
    if tls.alpn_protocol() != Some(ALPN.as_bytes()) || tls.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the peer does not support causeway-enrol/1"));
    }
    let binding = match &stream {
        TlsStream::Client(stream) => stream.get_ref().1.export_keying_material([0; 32], Binding::EXPORTER_LABEL, None),
        TlsStream::Server(stream) => stream.get_ref().1.export_keying_material([0; 32], Binding::EXPORTER_LABEL, None),
    };
    binding.map(Binding).map_err(io::Error::other)
}

impl Channel {
    /// Connects to `HOST:PORT` without authenticating the server.
    ///
    /// # Errors
    ///
    /// Returns an error if the connection fails or the server does not support the protocol.
    pub async fn dial(address: &str) -> io::Result<Self> {
        let socket = causeway_dial::connect(address).await?;
        socket.set_nodelay(true)?;
        Self::new(handshake(socket).await?)
    }

    /// Wraps an established TLS connection, on either side.
    ///
    /// # Errors
    ///
    /// Returns an error unless the connection negotiated TLS 1.3 and the enrolment protocol.
    pub fn new(stream: impl Into<TlsStream<TcpStream>>) -> io::Result<Self> {
        let stream = stream.into();
        Ok(Self { binding: binding_of(&stream)?, stream })
    }

    /// Returns the channel binding, which ties proofs to this connection.
    #[must_use]
    pub const fn binding(&self) -> Binding {
        self.binding
    }

    /// Sends a message.
    ///
    /// # Errors
    ///
    /// Returns any I/O error of the connection.
    pub async fn send(&mut self, message: &Message) -> io::Result<()> {
        self.stream.write_all(&message.encode()).await?;
        self.stream.flush().await
    }

    /// Receives the next message.
    ///
    /// # Errors
    ///
    /// Returns any I/O error of the connection, or [`io::ErrorKind::InvalidData`] for a malformed message.
    pub async fn receive(&mut self) -> io::Result<Message> {
        let malformed = |why: message::MessageError| io::Error::new(io::ErrorKind::InvalidData, why);
        let len = usize::from(self.stream.read_u16().await?);
        if len > message::LEN_MAX {
            return Err(malformed(message::MessageError::Length));
        }
        let mut bytes = Zeroizing::new(vec![0; len]);
        self.stream.read_exact(&mut bytes).await?;
        Message::decode(&bytes).map_err(malformed)
    }

    /// Closes the connection gracefully.
    pub async fn close(mut self) {
        // An error only means that the peer has already closed.
        drop(self.stream.shutdown().await);
    }
}

#[cfg(test)]
mod tests {
    use causeway_proto::enrolment::Refusal;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;

    use super::*;

    #[tokio::test]
    async fn both_ends_know_the_same_binding_and_no_two_connections_do() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let config = server_config().expect("a certificate");
        let accept = async || {
            let (socket, _) = listener.accept().await.expect("somebody");
            Channel::new(TlsAcceptor::from(Arc::clone(&config)).accept(socket).await.expect("TLS")).expect("the protocol")
        };
        let (dialled, mut accepted) = tokio::join!(Channel::dial(&address), accept());
        let mut dialled = dialled.expect("dialled");
        assert_eq!(dialled.binding(), accepted.binding());
        dialled.send(&Message::Refused(Refusal::NotNow)).await.expect("sent");
        assert!(matches!(accepted.receive().await, Ok(Message::Refused(Refusal::NotNow))));
        dialled.close().await;
        assert!(accepted.receive().await.is_err());
        let (other, _) = tokio::join!(Channel::dial(&address), accept());
        assert_ne!(other.expect("dialled").binding(), accepted.binding());
    }
}
