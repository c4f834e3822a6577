//! Targets and callers at different nodes (`tx3.md` section 5.1).

use std::io;

use causeway_control::{Alpn, PeerStream};
use causeway_proto::presence::{ClaimKey, Rank};
use causeway_proto::tx3::CertDigest;
use causeway_proto::tx3::mesh::{Answer, Call};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::dataplane::mesh::streams::OpenError;
use crate::server::protocol::claims::Fleet;

/// The protocol of the mesh port by which callers are handed over.
pub(super) const HANDOVER: Alpn = Alpn("causeway-tx3/1");

/// Why a caller was not joined with a target at another node.
#[derive(Debug)]
pub(super) enum HandoverError {
    /// The node does not answer.
    Unreachable(OpenError),
    /// The connection to it broke, or it ended it: the caller is refused there, or his target did not come.
    Ended(io::Error),
    /// The target is not there any more.
    Stale,
}

/// What a target is claimed by.
pub(super) const fn key(target: &CertDigest) -> ClaimKey {
    ClaimKey::certificate(*target.as_bytes())
}

/// Asks the node of `holder` for the target, and waits until that has come. What is written to the stream then, the target reads.
pub(super) async fn hand_over(fleet: &Fleet, call: &Call, holder: Rank) -> Result<PeerStream, HandoverError> {
    let mut stream = fleet.streams.open(holder.node, HANDOVER).await.map_err(HandoverError::Unreachable)?;
    let asked = async {
        stream.write_all(&call.to_bytes()).await?;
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

/// Answers a node that hands a caller over.
pub(super) async fn answer(stream: &mut PeerStream, answer: Answer) -> io::Result<()> {
    stream.write_all(&[answer as u8]).await?;
    stream.flush().await
}
