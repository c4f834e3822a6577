//! `causeway client get`: explains why a DERP client cannot connect or is slow, and shows its connections.

use causeway_rpc::wire::monitor;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, byte_rate, bytes, count, microseconds, note, one_line, timestamp};
use crate::base::values::ClientArg;
use crate::client::connection::Settings;
use crate::client::machines::{LastSeen, Unanswered};
use crate::client::monitor::{FleetClient, drop_cause};
use crate::observe::diagnosis::{Diagnosis, absence};

pub(super) async fn get(typed: &ClientArg, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let diagnosis = Diagnosis::of(&FleetClient::connect(settings).await?, typed).await?;
    let Diagnosis { key, connections, refusals, unanswered, .. } = &diagnosis;
    if !diagnosis.is_known() {
        return Err(absence(format!("{key} is not connected\n{}", answers(&diagnosis).trim_end()), unanswered));
    }
    output.one(&diagnosis, || text(&diagnosis))?;
    if connections.is_empty() {
        let refused = refusals.first().map(|refusal| one_line(&format!(": {} refused it ({})", refusal.node, refusal.reason)));
        return Err(absence(format!("{key} is not connected{}", refused.unwrap_or_default()), unanswered));
    }
    if let Some(nodes) = Unanswered::list(unanswered) {
        note(&format!("it may also be connected to a node that did not answer: {nodes}"));
    }
    Ok(())
}

fn answers(diagnosis: &Diagnosis) -> String {
    diagnosis.answers.iter().map(|answer| format!("{}\n  {}\n", answer.message, answer.next_step)).collect()
}

fn text(diagnosis: &Diagnosis) -> String {
    let title = one_line(format!("{}  {}", diagnosis.key, diagnosis.identity.text()).trim_end());
    let mut sections = vec![title + "\n", answers(diagnosis)];
    if diagnosis.connections.is_empty() {
        sections.push(LastSeen::describe(diagnosis.last_seen.as_ref()) + "\n");
    }
    sections.extend(diagnosis.connections.iter().map(describe));
    sections.extend(diagnosis.refusals.iter().map(describe_refusal));
    sections.join("\n")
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
    let rtt = match connection.measurement.as_ref().and_then(|measured| measured.pings) {
        Some(pings) if pings.answered > 0 => microseconds(pings.median_us.into()),
        Some(pings) => format!("no answer within {}", microseconds(pings.median_us.into())),
        _ if connection.rtt_us == 0 => "not measured yet".to_owned(),
        _ => microseconds(connection.rtt_us.into()),
    };
    let mut table = Table::properties();
    table.property("node", one_line(&connection.node) + if connection.home { " (home)" } else { "" });
    if let Some(displacement) = &connection.displacement {
        table.property("substitute for", one_line(&displacement.from_node));
    }
    table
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
