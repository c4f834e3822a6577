//! Implements `causeway connect`: forwards standard input and output, or a local port, to a service that `causeway expose`
//! offers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use causeway_client::TaskTracker;
use causeway_client::session::{CLOSE_TIMEOUT, Limits};
use causeway_client::tunnel::{Channel, Connector, OpenError};
use causeway_client::turbo::Stream;
use causeway_client::tx3::{ConnectError, Identity, Peer, Place};
use causeway_proto::text::with_causes;
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use tokio::time::timeout;

use super::byte_stream::{self, Remote};
use super::invitation::resumable;
use super::pasted;
use super::relays::remembered;
use super::target::failed;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::client::connection::Settings;

pub(crate) async fn run(
    address: &str,
    listen: Option<SocketAddr>,
    relays: Vec<Place>,
    settings: &Settings,
) -> Result<(), Failure> {
    let address = pasted::read(Some(address), "address", |text| Ticket::parse(Kind::Address, text)).await?;
    let options = resumable(remembered(&address, relays, settings))?;
    let peer = Peer::new(Identity::generate().map_err(anyhow::Error::new)?).map_err(|error| failed(&error))?;
    let tasks = TaskTracker::new();
    // Behind a listener, a new connection waits for as long as the session tries to resume.
    let limit = if listen.is_some() { Duration::MAX } else { settings.timeout };
    let connector = Connector::new(peer.with_options(options), address, Limits::at_first(settings.timeout), note, &tasks);
    let done = tokio::select! {
        done = byte_stream::run(Service { connector: &connector, limit }, listen) => done,
        never = connector.follow_relays(), if listen.is_some() => never,
    };
    drop(connector);
    tasks.close();
    drop(timeout(CLOSE_TIMEOUT, tasks.wait()).await);
    done
}

struct Service<'a> {
    connector: &'a Connector,
    limit: Duration,
}

impl Remote for Service<'_> {
    type Stream = Stream;

    async fn open(&self) -> Result<Channel<Stream>, Failure> {
        let late =
            || self.connector.failure().unwrap_or_else(|| OpenError::Other("the service did not respond in time".to_owned()));
        let opened = timeout(self.limit, self.connector.open()).await.unwrap_or_else(|_| Err(late()));
        opened.map_err(|error| match &error {
            OpenError::Connect(cause) if matches!(**cause, ConnectError::Closed { .. }) => {
                Failure::Unreachable(format!("{error}: check that `causeway expose` is running"))
            }
            OpenError::Connect(cause) if matches!(**cause, ConnectError::CutOff { .. }) => {
                Failure::Unreachable(format!("{error}: if `causeway expose` is running, name another relay with --relay"))
            }
            OpenError::Connect(cause) => match (failed(cause), &**cause) {
                (failure, ConnectError::Dial { .. } | ConnectError::Resolve { .. } | ConnectError::Timeout(_)) => {
                    Failure::Unreachable(format!("{failure}: if that relay is down or was replaced, name another with --relay"))
                }
                (failure, _) => failure,
            },
            OpenError::Ended(_) => Failure::Failed(error.into()),
            OpenError::ServiceDown | OpenError::Other(_) => Failure::Unreachable(error.to_string()),
        })
    }

    fn explain(&self, error: &io::Error, _: bool) -> String {
        let cause = self.connector.failure().map(|cause| format!(": {}", with_causes(&cause)));
        format!("{error}{}", cause.unwrap_or_default())
    }

    async fn close(&self, failure: Option<&str>) {
        self.connector.close(failure).await;
    }
}
