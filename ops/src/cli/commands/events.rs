//! `causeway events`: lists or follows the fleet's event log.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use causeway_proto::time::whole_us;
use causeway_rpc::wire::monitor::{Event, EventPage, ListEventsRequest};
use tokio::time::sleep;

use crate::base::failure::Failure;
use crate::base::output::{Output, Table, count, note, one_line, timestamp};
use crate::base::poll::{Polled, poll};
use crate::base::signals::interrupted;
use crate::cli::args::EventsArgs;
use crate::client::connection::Settings;
use crate::client::monitor::FleetClient;

const TABLE_ROWS: u32 = 100;
/// How long a node may hold a request while there are no new events.
const WAIT_MS: u32 = 25_000;
/// The pause between requests, which keeps them below the request limit of the operator port.
const PAUSE: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn run(args: &EventsArgs, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let client = FleetClient::connect(settings).await?;
    let since = args.since.and_then(|age| SystemTime::now().duration_since(UNIX_EPOCH).ok()?.checked_sub(age));
    let since_us = whole_us(since.unwrap_or_default());
    let request = ListEventsRequest { since_us, limit: output.limit(args.limit, TABLE_ROWS), ..ListEventsRequest::default() };
    if !args.follow {
        return list(&client, request, output).await;
    }
    let stop = interrupted()?;
    tokio::select! {
        result = follow(&client, request, output) => result,
        () = stop.cancelled() => Ok(()),
        () = stdout_closed() => Ok(()),
    }
}

async fn list(client: &FleetClient, request: ListEventsRequest, output: &mut Output<'_>) -> Result<(), Failure> {
    let limit = request.limit;
    // One extra event shows whether the limit has left any out.
    let events = client.events(ListEventsRequest { limit: if limit == 0 { 0 } else { limit + 1 }, ..request }).await?.events;
    let is_truncated = limit > 0 && events.len() > limit as usize;
    output.list(&events[usize::from(is_truncated)..], |events| {
        Table::of(["TIME (UTC)", "SEVERITY", "NODE", "EVENT", "MESSAGE"], events, cells)
    })?;
    if is_truncated {
        note(&format!("older events are left out by --limit {}: `--limit 0` lists all", count(limit.into())));
    }
    Ok(())
}

/// Prints events as they occur. Errors are retried, except a failed first request, a failed write to the output, or an operator
/// certificate that is no longer valid.
async fn follow(client: &FleetClient, request: ListEventsRequest, output: &mut Output<'_>) -> Result<(), Failure> {
    let since_us = request.since_us;
    let mut page = client.events(request).await?;
    loop {
        for event in &page.events {
            output.event(event, || {
                let [time, severity, node, what, message] = cells(event);
                format!("{time}  {severity:<11}  {node:<8}  {what:<26}  {message}")
            })?;
        }
        if page.events.iter().any(|event| matches!(event.kind.as_str(), "started" | "member")) {
            client.discover().await;
        }
        sleep(PAUSE).await;
        page = next_page(client, ListEventsRequest { after: page.cursor, since_us, limit: 0, wait_ms: WAIT_MS }).await?;
    }
}

async fn next_page(client: &FleetClient, mut request: ListEventsRequest) -> Result<EventPage, Failure> {
    let mut has_failed = false;
    poll(RETRY_PAUSE, async || {
        let failure = match client.events(request.clone()).await {
            Ok(page) => {
                if has_failed {
                    note("reconnected");
                }
                return Ok(Polled::Done(page));
            }
            Err(failure) if failure.is_unauthorised() => return Err(failure),
            Err(failure) => failure,
        };
        // Retry without long polling, so that the reconnection is reported at once instead of at the next event.
        (has_failed, request.wait_ms) = (true, 0);
        Ok(Polled::pending().noting(format!("{}; retrying", one_line(&failure.to_string()))))
    })
    .await
}

fn cells(event: &Event) -> [String; 5] {
    let node = if event.node.is_empty() { "-" } else { &event.node };
    let what = format!("{} {}", event.kind, event.code);
    let by = if event.operator.is_empty() { String::new() } else { format!(" (by {})", event.operator) };
    [&timestamp(event.at_us), &event.severity, node, &what, &format!("{}{by}", event.message)].map(|cell| one_line(cell.trim()))
}

/// Completes when the reader of a pipe has exited. A failed write shows that too, but the next event may be days away.
async fn stdout_closed() {
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsFd;

        use tokio::io::Interest;
        use tokio::net::unix::pipe::Sender;

        // The checked constructor would make standard output non-blocking.
        if let Ok(stdout) = std::io::stdout().as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked)
            && stdout.ready(Interest::ERROR).await.is_ok()
        {
            return;
        }
    }
    std::future::pending().await
}
