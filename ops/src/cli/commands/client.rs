//! `causeway client get`.

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::monitor::{self, ClientPage, ListClientsRequest};
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, byte_rate, bytes, count, microseconds, note, one_line, timestamp};
use crate::base::values::ClientArg;
use crate::client::connection::Settings;
use crate::client::machines::{self, History, Identity, LastSeen, Unanswered};
use crate::client::monitor::{FleetClient, drop_cause};

#[derive(Serialize)]
struct ClientView {
    key: String,
    #[serde(flatten)]
    identity: Identity,
    /// The one to its home region first.
    connections: Vec<monitor::Client>,
    /// Only if there are no connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen: Option<LastSeen>,
    /// At each node that refused its latest login.
    refusals: Vec<monitor::Refusal>,
    unanswered: Vec<Unanswered>,
}

pub(super) async fn get(typed: &ClientArg, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let client = FleetClient::connect(settings).await?;
    let key = resolve(&client, typed).await?;
    let request = ListClientsRequest { search: key.to_text(), exact: true, ..ListClientsRequest::default() };
    let ((mut connections, unanswered), refused) = tokio::try_join!(search(&client, key.to_text()), client.refusals(request))?;
    let refusals = refused.unwrap_or_default().refusals;
    connections.sort_by_key(|connection| !connection.home);
    let Some(first) = connections.first() else { return explain_absence(&client, key, refusals, unanswered, output).await };
    let identity = Identity { name: first.name.clone(), user: first.user.clone(), network: first.network.clone() };
    let view = ClientView { key: key.to_text(), identity, connections, last_seen: None, refusals, unanswered };
    output.one(&view, || view.text())?;
    if let Some(nodes) = Unanswered::list(&view.unanswered) {
        note(&format!("it may also be connected to a node that did not answer: {nodes}"));
    }
    Ok(())
}

async fn resolve(client: &FleetClient, typed: &ClientArg) -> Result<NodePublic, Failure> {
    match (client.call(|operator| async move { machines::resolve(&operator, typed.clone()).await }).await, typed) {
        (Ok(key), _) if key.space.is_none() => Ok(key.key.0),
        (Ok(_), _) => Err(Failure::Usage("only DERP clients can be shown: expected a machine name or a node key".to_owned())),
        (Err(Failure::NotFound(why)), ClientArg::Name(name)) => Err(absence(why, &search(client, name.clone()).await?.1)),
        (Err(failure), _) => Err(failure),
    }
}

async fn search(client: &FleetClient, search: String) -> Result<(Vec<monitor::Client>, Vec<Unanswered>), Failure> {
    let request = ListClientsRequest { search, exact: true, ..ListClientsRequest::default() };
    let ClientPage { clients, unanswered, .. } = client.clients(request).await?;
    Ok((clients, unanswered.into_iter().map(Unanswered::from).collect()))
}

/// Prints what the nodes remember of a client without connections, and fails.
async fn explain_absence(
    client: &FleetClient,
    key: NodePublic,
    refusals: Vec<monitor::Refusal>,
    unanswered: Vec<Unanswered>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let history = |operator| async move { Ok(machines::history(&operator, Bytes::copy_from_slice(key.as_bytes())).await) };
    let History { identity, last_seen, .. } = client.call(history).await?;
    let refused = refusals.first().map(|refusal| one_line(&format!(": {} refused it ({})", refusal.node, refusal.reason)));
    let failure = absence(format!("{} is not connected{}", key.to_text(), refused.unwrap_or_default()), &unanswered);
    if let Some(identity) = identity.or_else(|| (!refusals.is_empty()).then(Identity::default)) {
        let view = ClientView { key: key.to_text(), identity, connections: Vec::new(), last_seen, refusals, unanswered };
        output.one(&view, || view.text())?;
    }
    Err(failure)
}

/// A client is absent only if every node says so.
fn absence(why: String, unanswered: &[Unanswered]) -> Failure {
    Unanswered::list(unanswered).map_or(Failure::NotFound(why), |nodes| {
        Failure::Unreachable(format!("the client may be connected to a node that did not answer: {nodes}"))
    })
}

impl ClientView {
    fn text(&self) -> String {
        let title = one_line(format!("{}  {}", self.key, self.identity.text()).trim_end());
        let seen = self.connections.is_empty().then(|| LastSeen::describe(self.last_seen.as_ref()) + "\n");
        let sections = self.connections.iter().map(describe).chain(self.refusals.iter().map(describe_refusal));
        format!("{title}\n{}{}", seen.unwrap_or_default(), sections.map(|section| format!("\n{section}")).collect::<String>())
    }
}

fn describe_refusal(refusal: &monitor::Refusal) -> String {
    let network = if refusal.network.is_empty() { String::new() } else { format!(" (network {})", refusal.network) };
    let mut table = Table::properties();
    table
        .property("refused by", one_line(&format!("{}{network}", refusal.node)))
        .property("reason", one_line(&format!("{} ({})", refusal.cause, refusal.reason)))
        .property("address", one_line(&refusal.remote))
        .property("attempts", format!("{} since {} UTC", count(refusal.attempts), timestamp(refusal.first_us)))
        .property("latest", format!("{} UTC", timestamp(refusal.last_us)));
    table.to_string()
}

fn describe(connection: &monitor::Client) -> String {
    let traffic = |rate, total| format!("{}, {} in total", byte_rate(rate), bytes(total));
    let rtt = if connection.rtt_us == 0 { "not measured yet".to_owned() } else { microseconds(connection.rtt_us.into()) };
    let mut table = Table::properties();
    table
        .property("node", one_line(&connection.node) + if connection.home { " (home)" } else { "" })
        .property("address", one_line(&connection.remote))
        .property("software", one_line(&connection.software))
        .property("connected", format!("{} UTC", timestamp(connection.connected_us)))
        .property("RTT", rtt)
        .property(
            "queue delay",
            format!("{}, {} queued", microseconds(connection.queue_delay_us.into()), bytes(connection.queued_bytes)),
        )
        .property("sent", traffic(connection.sent_bytes_per_second, connection.sent_bytes))
        .property("received", traffic(connection.received_bytes_per_second, connection.received_bytes));

    let mut drops: Vec<_> = [("to it", &connection.drops_to), ("from it", &connection.drops_from)]
        .into_iter()
        .flat_map(|(direction, drops)| drops.iter().map(move |(reason, &packets)| (packets, direction, reason)))
        .filter(|&(packets, ..)| packets > 0)
        .collect();
    drops.sort_unstable_by(|a, b| b.cmp(a));
    if drops.is_empty() {
        table.property("dropped", "none");
    }
    for (packets, direction, reason) in drops {
        table.property("dropped", format!("{} {direction}: {} ({})", count(packets), drop_cause(reason), one_line(reason)));
    }
    table.to_string()
}
