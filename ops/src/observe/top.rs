//! `causeway top`: fetches snapshots, which [`text`] describes and [`screen`] draws.

mod screen;
mod terminal;
mod text;

use std::convert::Infallible;
use std::time::Duration;

use anyhow::Context;
use causeway_rpc::wire::monitor::{ClientPage, Fleet};
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use self::terminal::{FullScreen, Input};
use crate::base::failure::Failure;
use crate::base::output::{Format, Output};
use crate::base::signals::interrupted;
use crate::client::connection::Settings;
use crate::client::listing;
use crate::client::monitor::FleetClient;

/// Nodes sample their traffic this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The screen is redrawn at least this often, to keep the displayed age of stale data current.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);
const CLIENTS_PRINTED: u32 = 10;
const CLIENTS_ON_SCREEN: u32 = 50;

#[derive(Debug, Serialize)]
struct Snapshot {
    #[serde(flatten)]
    fleet: Fleet,
    busiest: ClientPage,
}

impl Snapshot {
    async fn fetch(client: &FleetClient, limit: u32) -> Result<Self, Failure> {
        let (fleet, busiest) = tokio::try_join!(client.fleet(true), listing::clients(client, limit))?;
        Ok(Self { fleet, busiest })
    }
}

#[derive(Debug)]
struct Latest {
    snapshot: Snapshot,
    received: Instant,
    /// Why the last refresh failed.
    error: Option<String>,
}

impl Latest {
    fn new(snapshot: Snapshot) -> Self {
        Self { snapshot, received: Instant::now(), error: None }
    }
}

pub(crate) async fn run(once: bool, limit: Option<u32>, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let client = FleetClient::connect(settings).await?;
    if once || output.format() != Format::Table || !FullScreen::is_available() {
        let snapshot = Snapshot::fetch(&client, output.limit(limit, CLIENTS_PRINTED)).await?;
        return Ok(output.one(&snapshot, || text::plain(&snapshot))?);
    }
    let (sender, latest) = watch::channel(Latest::new(Snapshot::fetch(&client, CLIENTS_ON_SCREEN).await?));
    // Install the signal handler before changing the terminal's mode, so that a signal always restores the terminal.
    let stop = interrupted()?;
    let mut terminal = FullScreen::enter().context("failed to set up the terminal; use --once")?;
    tokio::select! {
        biased;
        () = stop.cancelled() => Ok(()),
        result = show(&mut terminal, latest) => result,
        never = refresh(&client, &sender) => match never {},
    }
}

async fn refresh(client: &FleetClient, latest: &watch::Sender<Latest>) -> Infallible {
    let mut ticks = interval_at(Instant::now() + REFRESH_INTERVAL, REFRESH_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let fetched = Snapshot::fetch(client, CLIENTS_ON_SCREEN).await;
        latest.send_modify(|latest| match fetched {
            Ok(snapshot) => *latest = Latest::new(snapshot),
            Err(failure) => latest.error = Some(failure.to_string()),
        });
    }
}

async fn show(terminal: &mut FullScreen, mut latest: watch::Receiver<Latest>) -> Result<(), Failure> {
    loop {
        terminal.draw(|frame| {
            let latest = latest.borrow_and_update();
            screen::draw(frame, &latest, latest.received.elapsed());
        })?;
        tokio::select! {
            input = terminal.input() => if input == Input::Quit {
                return Ok(());
            },
            _ = latest.changed() => {}
            () = sleep(REDRAW_INTERVAL) => {}
        }
    }
}
