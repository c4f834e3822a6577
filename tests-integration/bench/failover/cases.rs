//! What happens to a site, and what is timed.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use tokio::time::sleep;

use super::machine::Image;
use super::network::{CITIES, City, FRA, NYC, SIN};
use super::relays::{Link, Relay};
use super::site::Site;

/// Above the 120 s after which a client gives up a silent connection.
const OUTAGE_MAX: Duration = Duration::from_secs(150);
const CONTACT_MAX: Duration = Duration::from_secs(30);
const DELIVERY_MAX: Duration = Duration::from_secs(90);
/// Clients measure the regions, and may change their home, at least this often.
const NETCHECK_INTERVAL: Duration = Duration::from_secs(26);
/// A pause has ended once pings are answered for this long.
const STEADY: Duration = Duration::from_secs(10);
/// Clients return to a node once it has served for 30 s.
const RETURN_TIME: Duration = Duration::from_secs(35);
const POLL: Duration = Duration::from_millis(500);

/// The receiver is always in the first city, whose relay is the one that fails.
pub(super) struct Case {
    pub(super) name: &'static str,
    /// How many cities have a relay at first.
    regions: usize,
    sender: City,
    event: Event,
}

#[derive(Clone, Copy, PartialEq)]
enum Event {
    Kill,
    PowerCut,
    /// The sender's firewall drops packets to the relays of other cities.
    Firewall,
    NewRegion,
    /// A rollout to all nodes.
    Upgrade(Link),
}

pub(super) const CASES: [Case; 13] = [
    Case { name: "killed", regions: 3, sender: NYC, event: Event::Kill },
    Case { name: "killed, far", regions: 3, sender: SIN, event: Event::Kill },
    Case { name: "silent", regions: 3, sender: NYC, event: Event::PowerCut },
    Case { name: "silent, far", regions: 3, sender: SIN, event: Event::PowerCut },
    Case { name: "silent, two nodes", regions: 2, sender: NYC, event: Event::PowerCut },
    Case { name: "new region", regions: 2, sender: NYC, event: Event::NewRegion },
    Case { name: "one region", regions: 3, sender: NYC, event: Event::Firewall },
    Case { name: "one region, far", regions: 3, sender: SIN, event: Event::Firewall },
    Case { name: "upgrade one", regions: 1, sender: NYC, event: Event::Upgrade(Link::Managed) },
    Case { name: "upgrade two", regions: 2, sender: NYC, event: Event::Upgrade(Link::Managed) },
    Case { name: "upgrade three", regions: 3, sender: NYC, event: Event::Upgrade(Link::Managed) },
    Case { name: "upgrade two, plain", regions: 2, sender: NYC, event: Event::Upgrade(Link::Unmanaged) },
    Case { name: "upgrade three, plain", regions: 3, sender: NYC, event: Event::Upgrade(Link::Unmanaged) },
];

pub(super) struct Figure {
    pub(super) name: &'static str,
    pub(super) time: Duration,
    /// How long the run waits.
    pub(super) limit: Duration,
}

impl Case {
    /// `upgrade` selects all cases of that kind.
    pub(super) fn is_called(&self, name: &str) -> bool {
        self.name == name || (name == "upgrade" && self.is_upgrade())
    }

    pub(super) fn applies_to(&self, relay: Relay) -> bool {
        relay == Relay::Causeway || !self.is_upgrade()
    }

    const fn is_upgrade(&self) -> bool {
        matches!(self.event, Event::Upgrade(_))
    }

    pub(super) async fn measure(&self, image: &Image, dir: &Path, relay: Relay) -> anyhow::Result<Vec<Figure>> {
        let link = if let Event::Upgrade(link) = self.event { link } else { Link::Managed };
        let mut site = Site::start(image, dir, relay, link, &CITIES[..self.regions], self.sender).await?;
        if self.event == Event::Firewall {
            site.network.confine_client(self.sender)?;
        }
        let receiver = site.log_in(FRA).await?;
        let sender = site.log_in(self.sender).await?;
        let pings = site.ping(&sender, &receiver).await?;
        let contact = pings.first_answer(CONTACT_MAX).await;
        if self.event == Event::Firewall {
            return Ok(vec![Figure { name: "first contact", time: contact, limit: CONTACT_MAX }]);
        }
        ensure!(contact < CONTACT_MAX, "no ping is answered before the event");
        // The event must not always meet the same phase of the clients' and the link's timers.
        sleep(STEADY + NETCHECK_INTERVAL.mul_f64(rand::random())).await;
        ensure!(site.is_home(&receiver)? && site.is_home(&sender)?, "a client has left its own relay before the event");

        let longest_pause = async |name, since: Instant| {
            let steady = time(name, since, OUTAGE_MAX + STEADY, || Ok(pings.are_steady(STEADY))).await?;
            anyhow::Ok(Figure { time: pings.longest_pause(since), limit: OUTAGE_MAX, ..steady })
        };
        let began = Instant::now();
        if self.is_upgrade() {
            site.relays.upgrade(&image.next_release(), dir)?;
            let during = longest_pause("longest pause", began).await?;
            let upgraded = Instant::now();
            sleep(RETURN_TIME).await;
            ensure!(site.is_home(&receiver)? && site.is_home(&sender)?, "a client has not returned to its own relay");
            return Ok(vec![during, longest_pause("pause on the way back", upgraded).await?]);
        }
        if self.event == Event::NewRegion {
            let city = CITIES[self.regions];
            site.add_region(city).await?;
            let known = time("clients have it", began, DELIVERY_MAX, || Ok(sender.knows(city)? && receiver.knows(city)?)).await?;
            sleep(STEADY).await;
            return Ok(vec![known, longest_pause("longest pause", began).await?]);
        }

        if self.event == Event::PowerCut {
            site.network.disconnect_server(FRA)?;
        }
        site.relays.kill(FRA);
        // A change of home could cause a second pause.
        sleep(NETCHECK_INTERVAL + STEADY).await;
        let outage = longest_pause("longest pause", began).await?;

        if self.event == Event::PowerCut {
            site.network.reconnect_server(FRA)?;
        }
        let restarted = Instant::now();
        site.restart(FRA)?;
        let back = time("back at its own node", restarted, OUTAGE_MAX, || site.is_home(&receiver)).await?;
        sleep(STEADY).await;
        Ok(vec![outage, back, longest_pause("pause on the way back", restarted).await?])
    }
}

/// The time from `since` until the condition holds, or the limit has passed.
async fn time(
    name: &'static str,
    since: Instant,
    limit: Duration,
    condition: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<Figure> {
    while since.elapsed() < limit && !condition()? {
        sleep(POLL).await;
    }
    Ok(Figure { name, time: since.elapsed(), limit })
}
