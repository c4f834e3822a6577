//! Keeps a target's registration at a relay, and moves it to a better relay when the current one reports a fault (`tunnels.md`
//! section 4.1).

use std::time::Duration;

use causeway_proto::tx3::{Address, Notice};
use futures::future::{BoxFuture, OptionFuture};
use tokio::time::{sleep, timeout};

use super::control::{Control, RelayMessage};
use super::dial::Hop;
use super::error::{ConnectError, LostReason};
use super::peer::Peer;
use super::relays::{Relays, SEARCH_INTERVAL, SETTLE_TIME};

/// How long a new registration waits for a better relay.
const FIRST_MOVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The registration that the target had before its last move.
///
/// The old relay ends it on learning of the new one. A relay that is cut off from the fleet never learns of that, and so keeps
/// serving the addresses that list no other relay.
#[derive(Debug)]
pub(super) struct Former(Option<Box<Control>>);

impl Former {
    /// Replaces this registration with `later` if there is none yet, or if the relay of `later` is cut off from the fleet.
    pub(super) fn merge(&mut self, later: Self) {
        if self.0.is_none() || later.0.as_ref().is_some_and(|control| control.condition.is_cut_off) {
            *self = later;
        }
    }

    /// Of this registration and `current`, keeps the first whose relay is cut off from the fleet, and closes any other.
    pub(super) fn keep_cut_off(&mut self, current: Option<Box<Registered>>) {
        let current = current.map(|registered| Box::new(registered.control));
        self.0 = self.0.take().into_iter().chain(current).find(|control| control.condition.is_cut_off);
    }
}

pub(super) struct Registered {
    peer: Peer,
    relay: Address,
    control: Control,
    /// The next attempt to move.
    search: Option<BoxFuture<'static, Result<Control, ConnectError>>>,
}

impl Registered {
    pub(super) async fn new(peer: Peer, relay: Address) -> Result<(Box<Self>, Former), ConnectError> {
        let known = peer.relays().map(Relays::all).unwrap_or_default();
        let mut control = Control::register(&peer, &relay, None).await?;
        let mut former = None;
        if let Some(relays) = peer.relays() {
            // If this relay has a fault and has just listed relays that were unknown, try those now, because the caller may be
            // about to publish the relay in use.
            if !control.condition.is_good()
                && relays.all().iter().any(|place| !known.contains(place))
                && let Ok(Ok(better)) =
                    timeout(FIRST_MOVE_TIMEOUT, Control::register(&peer, &relay, Some(control.condition))).await
            {
                former = Some(Box::new(std::mem::replace(&mut control, better)));
            }
            relays.report_throttle(&control.hop.place, control.condition);
        }
        let mut registered = Box::new(Self { peer, relay, control, search: None });
        registered.plan_search(SETTLE_TIME);
        Ok((registered, Former(former)))
    }

    /// Waits for an initiator. Returns the relay's notice, and how to reach that relay. Cancel safe.
    pub(super) async fn next(&mut self, former: &mut Former) -> Result<(Hop, Notice), LostReason> {
        loop {
            tokio::select! {
                // Poll the search first: a move makes the current relay end its registration, which must not count as a loss.
                biased;
                Some(found) = OptionFuture::from(self.search.as_mut()) => match found {
                    Ok(better) => former.merge(self.move_to(better)),
                    Err(_) => self.stay(),
                },
                message = self.control.next(self.peer.relays()) => match message? {
                    RelayMessage::Notice(notice) => return Ok((self.control.hop.clone(), notice)),
                    RelayMessage::GoAway(reason) => return Err(LostReason::GoAway(reason)),
                    RelayMessage::Condition if self.control.condition.is_good() => self.stay(),
                    // Wait longer before searching, because mesh links are also missing for a while when another node starts or
                    // stops.
                    RelayMessage::Condition if self.control.condition.lacks_links => self.plan_search(SEARCH_INTERVAL),
                    RelayMessage::Condition => self.plan_search(SETTLE_TIME),
                },
                Some(message) = OptionFuture::from(former.0.as_mut().map(|former| former.next(None))) => match (message, &former.0) {
                    (Ok(RelayMessage::Notice(notice)), Some(former)) => return Ok((former.hop.clone(), notice)),
                    (Ok(RelayMessage::Condition), _) => {}
                    _ => former.0 = None,
                },
            }
        }
    }

    fn move_to(&mut self, better: Control) -> Former {
        let former = std::mem::replace(&mut self.control, better);
        if let Some(relays) = self.peer.relays() {
            relays.report_move(&former.hop.place, former.condition, &self.control.hop.place);
        }
        self.plan_search(SEARCH_INTERVAL);
        Former(Some(Box::new(former)))
    }

    fn stay(&mut self) {
        if let Some(relays) = self.peer.relays() {
            relays.report(&self.control.hop.place, self.control.condition);
        }
        self.plan_search(SEARCH_INTERVAL);
    }

    fn plan_search(&mut self, delay: Duration) {
        let condition = self.control.condition;
        if condition.is_good() || !self.control.has_status {
            self.search = None;
            return;
        }
        let peer = self.peer.clone();
        let relay = self.relay.clone();
        let pause = sleep(delay.mul_f64(rand::random_range(1.0..1.5)));
        self.search = Some(Box::pin(async move {
            pause.await;
            Control::register(&peer, &relay, Some(condition)).await
        }));
    }
}
