//! Enrolment delivers the mesh key to a new machine over the mesh port (`enrolment.md`). [`waiting`] runs on a machine
//! that has no key yet, and [`responder`] on a node that has one.

pub(crate) mod config;
pub(crate) mod responder;
pub(crate) mod waiting;

use std::io;
use std::time::Duration;

use causeway_client::enrolment::Channel;
use causeway_proto::enrolment::{Message, Refusal};

use crate::server::listener::refusal::RefusalReason;

/// Time limit for a whole exchange, including an fsync and a decision of the fleet.
const EXCHANGE_TIME: Duration = Duration::from_secs(10);

/// Maximum concurrent exchanges. Unauthenticated clients can start one, although they cannot complete it.
const EXCHANGES_MAX: usize = 16;

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Refused(Refusal),
    #[error("unexpected message")]
    OutOfTurn,
    #[error("timed out after {} s", EXCHANGE_TIME.as_secs())]
    Timeout,
}

impl Failed {
    const fn reason(&self) -> RefusalReason {
        match self {
            Self::Io(_) => RefusalReason::Io,
            Self::Refused(refusal) => RefusalReason::Enrolment(*refusal),
            Self::OutOfTurn => RefusalReason::Protocol,
            Self::Timeout => RefusalReason::Timeout,
        }
    }
}

/// Sends a refusal to the other side, and returns it as the error.
async fn refuse(channel: &mut Channel, refusal: Refusal) -> Result<(), Failed> {
    channel.send(&Message::Refused(refusal)).await?;
    Err(Failed::Refused(refusal))
}

/// Applies the time limit to an exchange.
async fn in_time(exchange: impl Future<Output = Result<(), Failed>>) -> Result<(), Failed> {
    tokio::time::timeout(EXCHANGE_TIME, exchange).await.unwrap_or(Err(Failed::Timeout))
}
