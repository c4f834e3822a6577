//! The connection between a node and the holder of a token for `causeway join` or `causeway link`
//! (`docs/protocols/enrolment.md`).
//!
//! It runs the enrolment protocol's TLS inside a WebSocket, so it passes through proxies and depends on no certificate.

use std::io;
use std::sync::Arc;

use causeway_proto::enrolment::{Proof, Prover, TOKEN_PATH};
use causeway_proto::tunnel::ticket::{secret_hash, token_id};
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsStream};
use zeroize::Zeroizing;

use crate::dial::Route;
use crate::enrolment::{binding_of, handshake};
use crate::transport::secure;
use crate::websocket::WebSocket;
use crate::{Endpoint, Trust};

/// The longest message before both sides are authenticated.
const GREETING_LEN_MAX: u32 = 32;
/// The longest request or response. It must fit the list of all machine names of a network.
const MESSAGE_LEN_MAX: u32 = 64 << 20;

/// A connection on which both sides have proved that they know the token.
#[derive(Debug)]
pub struct Session<Io>(TlsStream<Io>);

/// Connects to a DERP port. The secret is sent only to a node of the fleet that issued it.
///
/// # Errors
/// [`io::ErrorKind::PermissionDenied`] if the server does not know the token.
pub async fn connect(endpoint: &Endpoint, secret: &[u8]) -> io::Result<Session<impl AsyncRead + AsyncWrite + Unpin + use<>>> {
    let open = async {
        let socket = Route::default().reach(endpoint).await?.socket;
        secure(socket, &Endpoint { cert_name: String::new(), ..endpoint.clone() }, Some(&Trust::insecure_for_tests()?)).await
    };
    let tls = open.await.map_err(|error| io::Error::other(error.to_string()))?;
    Session::authenticate(WebSocket::connect(tls, &endpoint.host_header(), TOKEN_PATH).await?.0, secret).await
}

fn unknown_token() -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, "it does not know this token")
}

impl<Io: AsyncRead + AsyncWrite + Unpin> Session<Io> {
    async fn authenticate(io: Io, secret: &[u8]) -> io::Result<Self> {
        let (mut session, hash) = (Self(handshake(io).await?), secret_hash(secret));
        session.send(token_id(&hash).as_bytes()).await?;
        if session.read(GREETING_LEN_MAX).await?[..].try_into().ok().map(Proof) != Some(session.proof(&hash)?) {
            return Err(unknown_token());
        }
        session.send(secret).await?;
        Ok(session)
    }

    /// Performs the node's side of the authentication, and returns the token's secret. `hash_of` returns the hash of the secret
    /// for a token ID.
    ///
    /// # Errors
    /// [`io::ErrorKind::PermissionDenied`] if the peer has none of the tokens.
    pub async fn accept(
        io: Io,
        tls: Arc<ServerConfig>,
        hash_of: impl FnOnce(&str) -> Option<[u8; 32]>,
    ) -> io::Result<(Self, Zeroizing<Vec<u8>>)> {
        let mut session = Self(TlsAcceptor::from(tls).accept(io).await?.into());
        // An unknown ID gets a proof too, made from a random hash, so that the response does not reveal which IDs exist.
        let hash = hash_of(&String::from_utf8_lossy(&session.read(GREETING_LEN_MAX).await?)).unwrap_or_else(rand::random);
        let proof = session.proof(&hash)?;
        session.send(&proof.0).await?;
        let secret = session.read(GREETING_LEN_MAX).await?;
        if Proof(secret_hash(&secret)) == Proof(hash) { Ok((session, secret)) } else { Err(unknown_token()) }
    }

    fn proof(&self, hash: &[u8; 32]) -> io::Result<Proof> {
        Ok(Prover { binding: binding_of(&self.0)?, name: "" }.issuer(hash))
    }

    /// Sends a message.
    ///
    /// # Errors
    /// It is too long, or the connection has failed.
    pub async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let len = u32::try_from(message.len()).ok().filter(|len| *len <= MESSAGE_LEN_MAX);
        self.0.write_u32(len.ok_or_else(|| too_long(MESSAGE_LEN_MAX))?).await?;
        self.0.write_all(message).await?;
        self.0.flush().await
    }

    /// Receives a message.
    ///
    /// # Errors
    /// It is too long, or the connection has failed.
    pub async fn receive(&mut self) -> io::Result<Zeroizing<Vec<u8>>> {
        self.read(MESSAGE_LEN_MAX).await
    }

    async fn read(&mut self, len_max: u32) -> io::Result<Zeroizing<Vec<u8>>> {
        let len = self.0.read_u32().await?;
        if len > len_max {
            return Err(too_long(len_max));
        }
        let mut message = Zeroizing::new(vec![0; len as usize]);
        self.0.read_exact(&mut message).await?;
        Ok(message)
    }
}

fn too_long(len_max: u32) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a message exceeds {len_max} bytes"))
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;
    use crate::enrolment::server_config;

    const SECRET: &[u8] = b"sixteen bytes ..";

    #[tokio::test]
    async fn only_the_issuer_gets_the_secret() -> io::Result<()> {
        for (known, is_issuer) in [(Some(secret_hash(SECRET)), true), (Some([1; 32]), false), (None, false)] {
            let ((holder, node), tls) = (duplex(8192), server_config()?);
            let (holder, node) = tokio::join!(Session::authenticate(holder, SECRET), Session::accept(node, tls, |_| known));
            assert_eq!((holder.is_ok(), node.is_ok()), (is_issuer, is_issuer));
        }
        Ok(())
    }

    #[tokio::test]
    async fn a_relayed_proof_and_the_stored_hash_are_both_refused() -> io::Result<()> {
        let ((holder, front), (back, node), tls) = (duplex(8192), duplex(8192), server_config()?);
        let intercept = async {
            let mut front = Session(TlsAcceptor::from(server_config()?).accept(front).await?.into());
            let mut back = Session(handshake(back).await?);
            back.send(&front.receive().await?).await?;
            front.send(&back.receive().await?).await?;
            back.send(&secret_hash(SECRET)).await
        };
        let node = Session::accept(node, tls, |_| Some(secret_hash(SECRET)));
        let (holder, node, intercepted) = tokio::join!(Session::authenticate(holder, SECRET), node, intercept);
        for error in [holder.err(), node.err()] {
            assert_eq!(error.map(|error| error.kind()), Some(io::ErrorKind::PermissionDenied));
        }
        intercepted
    }
}
