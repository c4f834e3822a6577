//! Checks whether a DERP map entry from before a configuration change still works, and reports its state to the operator.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use causeway_proto::checks::{Code, Finding};

use super::expiry::{Demand, Expiry, IDLE_HOURS_MAX, MARGIN};
use super::kept::Kept;
use super::ports::Ports;
use super::served::{Served, Stage};
use crate::admin::links::Links;
use crate::base::lifecycle::clock::wall_clock;
use crate::server::certificates::ServerCertificate;
use crate::server::certificates::previous::is_pinned;
use crate::server::certificates::selection::Offer;

/// Why clients that have an entry in their map cannot connect.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("this machine no longer has the address {0}")]
    AddressLost(IpAddr),
    #[error("`derp.listen` no longer includes its address")]
    ListenerNarrowed,
    #[error("the node no longer listens on its port")]
    PortUnavailable,
    #[error("its certificate was deleted or replaced, or has expired")]
    NoCertificate,
    #[error("a proxy with another certificate now has its port")]
    ProxyAdded,
    #[error("the node no longer listens for its proxy")]
    ProxyRemoved,
}

impl Obstacle {
    /// Whether the obstacle also keeps `causeway link` from connecting. A certificate problem does not, because the link does
    /// not verify the entry's certificate.
    const fn stops_links(&self) -> bool {
        !matches!(self, Self::NoCertificate | Self::ProxyAdded)
    }
}

pub(super) struct Previous {
    pub(super) served: Served,
    expiry: Expiry,
    /// The time since `causeway link` last reported that clients hold this entry, or since the node started.
    unreported_for: Duration,
    is_dialled: Arc<AtomicBool>,
    pub(super) obstacle: Option<Obstacle>,
}

impl Previous {
    pub(super) fn new(served: Served) -> Self {
        Self { served, expiry: Expiry::default(), unreported_for: Duration::ZERO, is_dialled: Arc::default(), obstacle: None }
    }

    /// Returns whether the entry is still needed after `step`.
    pub(super) fn advance(&mut self, step: Duration, current: &Served, links: &Links) -> bool {
        let mut demand = Demand::of(&self.served, current, &links.all(), links.cover_every_network());
        self.unreported_for = if demand == Demand::Held { Duration::ZERO } else { self.unreported_for + step };
        if demand == Demand::Held || self.is_dialled.load(Ordering::Relaxed) {
            self.served.stage = Stage::Established;
        } else if self.served.stage == Stage::Undone {
            demand = Demand::Replaced;
        }
        self.expiry.advance(demand, step, &mut self.served.idle_hours)
    }

    /// Whether `causeway link` has reported that clients hold this entry recently enough to keep its ports open.
    pub(super) fn is_reported(&self) -> bool {
        self.unreported_for < MARGIN
    }

    /// The certificate to serve for this entry. `None` if a proxy presents the certificate.
    pub(super) fn offer(
        &self,
        current: &Served,
        ports: &Ports,
        certificate: &ServerCertificate,
    ) -> Result<Option<Offer>, Obstacle> {
        let served = &self.served;
        // Only losing the first address breaks the entry: IPv4 sorts first, and nearly every client has IPv4.
        if let Some(lost) = served.lost_address()
            && served.addresses().first() == Some(&lost)
        {
            return Err(Obstacle::AddressLost(lost));
        }
        if served.is_proxied() {
            return if current.has_proxy { Ok(None) } else { Err(Obstacle::ProxyRemoved) };
        }
        if self.has_port_of_proxy(current) {
            return if is_pinned(&served.entry) { Err(Obstacle::ProxyAdded) } else { Ok(None) };
        }
        let certificate =
            certificate.for_entry(&served.entry, &served.certificate, wall_clock()).ok_or(Obstacle::NoCertificate)?;
        let listener = served.derp_listener(current).filter(|address| ports.derp.listens_at(*address));
        let listener = listener.ok_or(Obstacle::PortUnavailable)?;
        let addresses = Vec::from_iter(served.own_addresses.clone());
        let is_direct = Some(listener.port()) == served.entry.derp_port();
        if is_direct && !listener.ip().is_unspecified() && !addresses.is_empty() && !addresses.contains(&listener.ip()) {
            return Err(Obstacle::ListenerNarrowed);
        }
        let host_name = served.entry.host_name.clone();
        Ok(Some(Offer {
            host_name,
            port: listener.port(),
            addresses,
            certificate: Some(certificate),
            is_dialled: Arc::clone(&self.is_dialled),
        }))
    }

    fn has_port_of_proxy(&self, current: &Served) -> bool {
        current.is_proxied() && self.served.entry.derp_port == current.entry.derp_port
    }

    /// Whether the entry depends on a proxy or a NAT, which may have changed too.
    pub(super) fn depends_on_forwarding(&self, current: &Served) -> bool {
        let served = &self.served;
        served.is_proxied()
            || self.has_port_of_proxy(current)
            || (served.is_forwarded() && served.entry.derp_port != current.entry.derp_port)
            || served.addresses().difference(&current.addresses()).any(|address| !served.own_addresses.contains(address))
    }

    /// The health finding about this entry. If a `causeway link` exists, its own findings explain how to deliver the new map.
    /// `confirmed` has the old ports from a change by `init` or `join`, which stay open without a report from that link.
    pub(super) fn finding(
        &self,
        current: &Served,
        ports: &Ports,
        confirmed: &Kept,
        file: &Path,
        is_linked: bool,
    ) -> Option<Finding> {
        let served = &self.served;
        let end = match self.expiry.demand {
            Demand::Held => "until clients have the new one".to_owned(),
            Demand::Unknown if confirmed.lacks_derp_of(served, current) => {
                format!("for up to {} more minutes, because no link reports that clients hold it", MARGIN.as_secs() / 60)
            }
            Demand::Unknown => format!("for up to {} more hours", IDLE_HOURS_MAX.saturating_sub(served.idle_hours)),
            Demand::Replaced => return None,
        };
        let file = file.display();
        let step = if is_linked { "" } else { " Give the control server the new map (`causeway derpmap`)." };
        if let Some(obstacle) = &self.obstacle {
            let step = if is_linked && obstacle.stops_links() {
                " If a link knows no other way to the fleet, run `causeway link` again with a token from `causeway token link`."
            } else {
                step
            };
            return Some(Code::PreviousEntryLost.of_fleet(format!(
                "its former address ({served}) cannot be served, because {obstacle}. Clients that hold it need the new \
                 map.{step} To dismiss this, delete {file} on that server"
            )));
        }
        let has_lost_stun = served.entry.stun_port().is_some()
            && !served.stun_listener(current).is_some_and(|address| ports.stun.listens_at(address));
        let stun = if has_lost_stun { " without STUN" } else { "" };
        let condition =
            if self.depends_on_forwarding(current) { ", provided that the proxy or NAT still forwards it" } else { "" };
        Some(Code::PreviousEntryServed.of_fleet(format!(
            "it also serves its former address ({served}){stun} {end}{condition}.{step} To stop that now, delete {file} on that server"
        )))
    }
}
