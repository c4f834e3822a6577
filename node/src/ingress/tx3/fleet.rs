//! Connects initiators to targets that are registered on other nodes (`tx3.md` section 5.1).

use std::io;

use causeway_control::{Alpn, PeerStream};
use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKey, Rank};
use causeway_proto::tx3::mesh::{Answer, CALL_LEN, Call};
use causeway_proto::tx3::opening::OPENING_LEN;
use causeway_proto::tx3::{CertDigest, Token};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::access::Port;
use crate::dataplane::mesh::streams::OpenError;
use crate::server::protocol::claims::Fleet;

/// The mesh protocol that forwards an initiator: a [`Call`], and one byte for the initiator's port.
pub(super) const HANDOVER: Alpn = Alpn("causeway-tx3-call/1");

/// The mesh protocol that forwards a target's connection to the node that issued its token. The request is the token and one
/// byte, which is 1 if the stream is resumable.
pub(super) const CLAIM: Alpn = Alpn("causeway-tx3-claim/1");

const PORT_LISTENER: u8 = 0;
const PORT_DERP: u8 = 1;

/// Why an initiator was not spliced to a target on another node.
#[derive(Debug)]
pub(super) enum HandoverError {
    /// The node does not answer.
    Unreachable(OpenError),
    /// The stream failed or was closed: the initiator was refused, or the target did not accept it.
    Ended(io::Error),
    /// The target is no longer registered there.
    Stale,
}

/// The key under which a target is claimed.
pub(super) const fn key(target: &CertDigest) -> ClaimKey {
    ClaimKey::certificate(*target.as_bytes())
}

/// Forwards an initiator that arrived on `port` to the node of the claim `holder`. Returns a stream to the target once the target
/// has accepted.
pub(super) async fn hand_over(fleet: &Fleet, call: &Call, port: Port, holder: Rank) -> Result<PeerStream, HandoverError> {
    let mut request = call.to_bytes().to_vec();
    request.push(if port == Port::Listener { PORT_LISTENER } else { PORT_DERP });
    let mut stream = fleet.streams.open(holder.node, HANDOVER).await.map_err(HandoverError::Unreachable)?;
    let asked = async {
        stream.write_all(&request).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    match Answer::from_byte(asked.await.map_err(HandoverError::Ended)?) {
        Some(Answer::Joined) => Ok(stream),
        Some(Answer::Unknown) => {
            fleet.view.hide(key(&call.target), holder);
            Err(HandoverError::Stale)
        }
        None => Err(HandoverError::Ended(io::ErrorKind::InvalidData.into())),
    }
}

/// Reads another node's request to connect an initiator.
pub(super) async fn read_call(stream: &mut PeerStream) -> Option<(Call, Port)> {
    let mut call = [0; CALL_LEN];
    stream.read_exact(&mut call).await.ok()?;
    let port = if stream.read_u8().await.ok()? == PORT_LISTENER { Port::Listener } else { Port::Derp };
    Some((Call::from_bytes(&call)?, port))
}

/// Opens a stream to the initiator that waits for `token` at `node`.
pub(super) async fn forward_claim(fleet: &Fleet, node: NodeId, token: &Token, is_resumable: bool) -> Option<PeerStream> {
    let mut stream = fleet.streams.open(node, CLAIM).await.ok()?;
    stream.write_all(&[&token.expose_bytes()[..], &[is_resumable.into()]].concat()).await.ok()?;
    stream.flush().await.ok().map(|()| stream)
}

/// Reads what [`forward_claim`] sends.
pub(super) async fn read_claim(stream: &mut PeerStream) -> io::Result<(Token, bool)> {
    let mut token = [0; OPENING_LEN];
    stream.read_exact(&mut token).await?;
    Ok((Token::from_bytes(token), stream.read_u8().await? != 0))
}

/// Answers a node that forwards an initiator.
pub(super) async fn answer(stream: &mut PeerStream, answer: Answer) -> io::Result<()> {
    stream.write_all(&[answer as u8]).await?;
    stream.flush().await
}
