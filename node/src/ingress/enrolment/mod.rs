//! How a machine gets the mesh key, on the mesh port (`enrolment.md`): [`waiting`] is the machine, [`responder`] a node that has the key.

pub mod config;
pub mod responder;
pub mod waiting;

use std::io;
use std::time::Duration;

use causeway_client::enrolment::Channel;
use causeway_proto::enrolment::{Message, Refusal};

use crate::server::listener::refusal::RefusalReason;

/// All that two sides have to say, an fsync and a decision of the fleet included.
const EXCHANGE_TIME: Duration = Duration::from_secs(10);

/// Exchanges at the same time: strangers may begin one, and get no further.
const EXCHANGES_MAX: usize = 16;

/// Why an exchange came to nothing.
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

/// Tells the other side why it gets no further.
async fn refuse(channel: &mut Channel, refusal: Refusal) -> Result<(), Failed> {
    channel.send(&Message::Refused(refusal)).await?;
    Err(Failed::Refused(refusal))
}

/// Lets an exchange take so long at most.
async fn in_time(exchange: impl Future<Output = Result<(), Failed>>) -> Result<(), Failed> {
    tokio::time::timeout(EXCHANGE_TIME, exchange).await.unwrap_or(Err(Failed::Timeout))
}
