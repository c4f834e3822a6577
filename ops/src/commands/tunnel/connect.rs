//! `causeway connect`.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use causeway_client::TaskTracker;
use causeway_client::tunnel::{Channel, Connector, OpenError};
use causeway_client::turbo::Stream;
use causeway_client::tx3::{ConnectError, Identity, Peer};
use causeway_proto::text::with_causes;
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use tokio::time::timeout;

use super::invitation::resumable;
use crate::commands::byte_stream::{self, Remote};
use crate::commands::target::failed;
use crate::connection::Settings;
use crate::failure::Failure;
use crate::text;

/// How long the session's last packets may take to arrive.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(6);

pub(crate) async fn run(address: &str, listen: Option<SocketAddr>, settings: &Settings) -> Result<(), Failure> {
    let address = match address.strip_prefix('@') {
        Some(file) => text::read(Path::new(file)).map_err(|error| Failure::Usage(format!("{file}: {error}")))?,
        None => address.to_owned(),
    };
    let address = Ticket::parse(Kind::Address, &address).map_err(|error| Failure::Usage(error.to_string()))?;
    let peer = Peer::new(Identity::generate().map_err(anyhow::Error::new)?).map_err(|error| failed(&error))?;
    let tasks = TaskTracker::new();
    // Behind a listener, a new connection waits for as long as the session tries to resume.
    let limit = if listen.is_some() { Duration::MAX } else { settings.timeout };
    let service = Service { connector: Connector::new(peer.with_options(resumable()?), address, &tasks), limit };
    let done = byte_stream::run(service, listen).await;
    tasks.close();
    drop(timeout(CLOSE_TIMEOUT, tasks.wait()).await);
    done
}

struct Service {
    connector: Connector,
    limit: Duration,
}

impl Remote for Service {
    type Stream = Stream;

    async fn open(&self) -> Result<Channel<Stream>, Failure> {
        let late =
            || self.connector.failure().unwrap_or_else(|| OpenError::Other("the service did not respond in time".to_owned()));
        let opened = timeout(self.limit, self.connector.open()).await.unwrap_or_else(|_| Err(late()));
        opened.map_err(|error| match &error {
            OpenError::Connect(cause) if matches!(**cause, ConnectError::Closed { .. }) => {
                Failure::Unreachable(format!("{error}: check that `causeway expose` is running"))
            }
            OpenError::Connect(cause) => failed(cause),
            OpenError::WrongSecret => Failure::Failed(error.into()),
            OpenError::ServiceDown | OpenError::Other(_) => Failure::Unreachable(error.to_string()),
        })
    }

    fn explain(&self, error: &io::Error, _: bool) -> String {
        let cause = self.connector.failure().map(|cause| format!(": {}", with_causes(&cause)));
        format!("{error}{}", cause.unwrap_or_default())
    }
}
