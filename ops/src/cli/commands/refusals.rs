//! `causeway client refusals`: lists the DERP clients that the fleet has recently refused, with the reasons.

use causeway_rpc::wire::monitor::{ListClientsRequest, RefusalPage};

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, count, note, one_line, short_key, timestamp};
use crate::client::connection::Settings;
use crate::client::machines::Unanswered;
use crate::client::monitor::FleetClient;

pub(super) async fn list(limit: u32, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let client = FleetClient::connect(settings).await?;
    let page = client.refusals(ListClientsRequest { limit, ..ListClientsRequest::default() }).await?;
    let page =
        page.ok_or_else(|| anyhow::anyhow!("this node's release keeps no refusals: upgrade it, or connect to another node"))?;
    output.one(&page, || text(&page))?;
    if page.total > page.refusals.len() as u64 {
        note(&format!(
            "showing {} of {}: raise --limit, or run `causeway client get KEY`",
            page.refusals.len(),
            count(page.total)
        ));
    }
    let unanswered: Vec<_> = page.unanswered.into_iter().map(Unanswered::from).collect();
    if let Some(nodes) = Unanswered::list(&unanswered) {
        note(&format!("the refusals of these nodes are missing: {nodes}"));
    }
    Ok(())
}

fn text(page: &RefusalPage) -> String {
    if page.refusals.is_empty() {
        return "No refused logins in the last hour.".to_owned();
    }
    let mut table = Table::new(["KEY", "NAME", "NODE", "NETWORK", "ADDRESS", "ATTEMPTS", "LAST (UTC)", "REASON"]);
    for refusal in &page.refusals {
        let (key, attempts, last) = (short_key(&refusal.key), count(refusal.attempts), timestamp(refusal.last_us));
        let cells = [&key, &refusal.name, &refusal.node, &refusal.network, &refusal.remote, &attempts, &last, &refusal.reason];
        table.row(cells.map(|cell| one_line(cell)));
    }
    let causes: std::collections::BTreeSet<String> =
        page.refusals.iter().map(|refusal| one_line(&format!("{}: {}", refusal.reason, refusal.cause)) + "\n").collect();
    format!("{table}\n{}", String::from_iter(causes))
}
