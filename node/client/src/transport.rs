//! The byte stream to a server: TCP or a proxy's tunnel, with TLS on it.

use causeway_proto::derp::meta_cert::MetaCert;
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either as Stream;

use crate::endpoint::Endpoint;
use crate::error::ConnectError;
use crate::tls::{self, Trust};

/// Size of the read buffer below rustls, which alone would read 4 KiB at a time.
const SOCKET_READ_LEN: usize = 32 * 1024;

/// A TCP connection to a server or proxy, or a TLS connection to a proxy.
pub(crate) type Socket = Stream<TcpStream, Box<TlsStream<TcpStream>>>;

/// A stream to a server: plain, or with TLS.
pub(crate) type Transport = Stream<Socket, Box<TlsStream<BufReader<Socket>>>>;

/// Starts TLS unless the endpoint is plain; without `trust`, the system's roots apply. Also returns the server's MetaCert, if
/// it presented one over TLS 1.3.
pub(crate) async fn open(
    socket: Socket,
    endpoint: &Endpoint,
    trust: Option<&Trust>,
) -> Result<(Transport, Option<MetaCert>), ConnectError> {
    if endpoint.plain {
        return Ok((Stream::Left(socket), None));
    }
    let stream = BufReader::with_capacity(SOCKET_READ_LEN, socket);
    let tls = secure(stream, endpoint, trust).await?;
    let session = tls.get_ref().1;
    // Only TLS 1.3 hides the certificates from intermediaries (`derp.md` section 4.3).
    let meta = match session.protocol_version() {
        Some(rustls::ProtocolVersion::TLSv1_3) => session.peer_certificates().and_then(tls::find_meta_cert),
        _ => None,
    };
    Ok((Stream::Right(Box::new(tls)), meta))
}

/// Performs the TLS handshake, and verifies the certificate as `endpoint` specifies.
pub(crate) async fn secure<S>(stream: S, endpoint: &Endpoint, trust: Option<&Trust>) -> Result<TlsStream<S>, ConnectError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let trust = match trust {
        Some(trust) => trust.clone(),
        None => Trust::default_for(&endpoint.cert_name)?,
    };
    let config = trust.config_for(&endpoint.name, &endpoint.cert_name, endpoint.insecure_for_tests)?;
    let server_name = tls::server_name(&endpoint.host_name)?;
    let tls = TlsConnector::from(config).connect(server_name, stream).await;
    tls.map_err(|source| ConnectError::Tls { server_name: endpoint.host_name.clone(), source })
}
