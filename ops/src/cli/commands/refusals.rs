//! `causeway client refusals`: lists the DERP clients that the fleet has recently refused, with the reasons.

use causeway_rpc::wire::monitor::RefusalPage;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, count, note, one_line, short_key, timestamp};
use crate::client::connection::Settings;
use crate::client::listing;
use crate::client::machines::{Unanswered, check_complete};
use crate::client::monitor::FleetClient;

const TABLE_ROWS: u32 = 50;

pub(super) async fn list(limit: Option<u32>, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let page = listing::refusals(&FleetClient::connect(settings).await?, output.limit(limit, TABLE_ROWS)).await?;
    output.one(&page, || text(&page))?;
    if page.total > page.refusals.len() as u64 {
        note(&format!("showing {} of {}: `--limit 0` lists all", page.refusals.len(), count(page.total)));
    }
    check_complete(&page.unanswered.into_iter().map(Unanswered::from).collect::<Vec<_>>())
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
