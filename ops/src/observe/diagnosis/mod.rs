//! Why a client cannot connect, or is slow: the answers of `causeway client get` and of the console (`troubleshooting.md`).

mod answer;
mod connecting;
mod displacement;
mod speed;

use std::time::Duration;

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::monitor::{Client, ListClientsRequest, Refusal};
use serde::Serialize;

use self::answer::Answer;
use self::connecting::Evidence;
use crate::base::failure::Failure;
use crate::base::values::ClientArg;
use crate::client::machines::{self, Identity, LastSeen, Login, Unanswered};
use crate::client::monitor::{FleetClient, ROWS_MAX};

/// The connection is measured only if `--timeout` exceeds this. With a shorter one, measuring could make the call time out.
const MEASUREMENT_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(crate) struct Diagnosis {
    pub(crate) key: String,
    #[serde(flatten)]
    pub(crate) identity: Identity,
    /// The most important first. Never empty.
    pub(crate) answers: Vec<Answer>,
    /// The client's connections, starting with the one to its home region.
    pub(crate) connections: Vec<Client>,
    /// Where the client was last seen. Set only if there are no connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_seen: Option<LastSeen>,
    /// The refusal at each node that refused the client's latest login.
    pub(crate) refusals: Vec<Refusal>,
    pub(crate) unanswered: Vec<Unanswered>,
}

impl Diagnosis {
    pub(crate) async fn of(client: &FleetClient, typed: &ClientArg) -> Result<Self, Failure> {
        let key = resolve(client, typed).await?;
        let request = ListClientsRequest { measure: client.timeout() > MEASUREMENT_TIME_MAX, ..exactly(key.to_text()) };
        let history = |operator| async move { Ok(machines::history(&operator, Bytes::copy_from_slice(key.as_bytes())).await) };
        let (page, refused, history, health) = tokio::try_join!(
            client.clients(request),
            client.refusals(exactly(key.to_text())),
            client.call(history),
            client.health()
        )?;
        let refusals = refused.refusals;
        let unanswered: Vec<_> = page.unanswered.into_iter().map(Unanswered::from).collect();
        let mut connections = page.clients;
        connections.sort_by_key(|connection| !connection.home);
        let (identity, last_seen) = match connections.first() {
            Some(first) => {
                (Identity { name: first.name.clone(), user: first.user.clone(), network: first.network.clone() }, None)
            }
            None => (history.identity.unwrap_or_default(), history.last_seen),
        };

        let evidence = Evidence {
            network: &identity.network,
            is_connected: !connections.is_empty(),
            login: &history.login,
            last_seen: last_seen.as_ref(),
            refusals: &refusals,
            unanswered: &unanswered,
            health: &health,
        };
        let mut answers = evidence.obstacles();
        if !matches!(history.login, Login::ExpiredIn(_)) {
            answers.extend(speed::causes(&connections));
            answers.extend(connections.iter().filter_map(|connection| displacement::answer(connection, &health)));
        }
        if answers.is_empty() {
            answers.push(speed::no_cause(&connections));
        }
        answers.extend(evidence.doubt_about_login());
        Ok(Self { key: key.to_text(), identity, answers, connections, last_seen, refusals, unanswered })
    }

    /// Whether any node has a record of the key.
    pub(crate) fn is_known(&self) -> bool {
        self.identity != Identity::default() || !self.connections.is_empty() || !self.refusals.is_empty()
    }
}

fn exactly(search: String) -> ListClientsRequest {
    ListClientsRequest { search, exact: true, limit: ROWS_MAX, ..ListClientsRequest::default() }
}

async fn resolve(client: &FleetClient, typed: &ClientArg) -> Result<NodePublic, Failure> {
    match (client.call(|operator| async move { machines::resolve(&operator, typed.clone()).await }).await, typed) {
        (Ok(key), _) if key.space.is_none() => Ok(key.key.0),
        (Ok(_), _) => Err(Failure::Usage("only DERP clients can be shown: expected a machine name or a node key".to_owned())),
        (Err(Failure::NotFound(why)), ClientArg::Name(name)) => {
            let (page, health) = tokio::try_join!(client.clients(exactly(name.clone())), client.health())?;
            let unanswered: Vec<_> = page.unanswered.into_iter().map(Unanswered::from).collect();
            Err(absence(format!("{why}. {}", connecting::unknown_name(&health.map_links)), &unanswered))
        }
        (Err(failure), _) => Err(failure),
    }
}

/// The error for a client that was not found. It is reported as absent only if every node has answered.
pub(crate) fn absence(why: String, unanswered: &[Unanswered]) -> Failure {
    Unanswered::list(unanswered).map_or(Failure::NotFound(why), |nodes| {
        Failure::Unreachable(format!("the client may be connected to a node that did not answer: {nodes}"))
    })
}
