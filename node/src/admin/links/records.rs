//! Stores the latest request and report of each link token, and merges two nodes' copies of them. Does no I/O.
//!
//! A link here is a `causeway link` process, which polls the fleet and publishes its DERP map. It is not a mesh connection.
//!
//! A revision is a wall-clock time, but always above the previous one, so clocks need not agree. A link's silence is measured in
//! node uptime, so an outage of the fleet does not count against a link.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_proto::network::clean_name;
use causeway_rpc::wire::peer::{LinkContact, LinkRecord, LinkRecords};
use causeway_rpc::wire::tokens::{Delivery, Host, MapReport};

use super::entries::FleetEntries;
use super::report::Report;

pub(super) const FORMAT: u32 = 1;
/// The most records that are accepted from other nodes: twice the number of tokens that a fleet can have.
const RECORDS_MAX: usize = 512;
/// The polling interval that is assumed for a link that reports none.
const DEFAULT_INTERVAL_MS: u32 = 30_000;
const MISSED_POLLS_MAX: u64 = 3;
/// Extra time before a link counts as late or silent. It allows for the link's timeouts at nodes that are down, and for a restart
/// of its service.
const MARGIN_MS: u64 = 20_000;

/// Whether this node would learn of a link's request.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reception {
    Full,
    /// This node is cut off, or refuses connections.
    Down,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Record {
    pub(super) contact: LinkContact,
    pub(super) report_revision: u64,
    pub(super) report: Arc<Report>,
    /// How long this node has seen the link or its control server lag.
    pub(super) behind_for: Duration,
}

impl Record {
    /// Whether the link polls regularly, so that missed polls are a fault.
    pub(super) const fn polls(&self) -> bool {
        self.contact.interval_ms > 0
    }

    pub(super) fn has_report(&self) -> bool {
        self.report.message != MapReport::default()
    }

    pub(super) fn interval_ms(&self) -> u64 {
        u64::from(if self.polls() { self.contact.interval_ms } else { DEFAULT_INTERVAL_MS })
    }

    fn silence_max_ms(&self) -> u64 {
        MISSED_POLLS_MAX * self.interval_ms() + MARGIN_MS
    }

    pub(super) fn is_silent(&self) -> bool {
        self.contact.silent_ms > self.silence_max_ms()
    }

    /// Whether the link has missed a poll. That happens long before it counts as silent.
    pub(super) fn is_late(&self) -> bool {
        self.contact.silent_ms > self.interval_ms() + MARGIN_MS
    }

    pub(super) fn is_dead(&self) -> bool {
        self.polls() && self.contact.missed_ms > self.silence_max_ms()
    }

    pub(super) fn has_written_other_than(&self, fleet: &FleetEntries) -> bool {
        let Report { written, message, .. } = &*self.report;
        !fleet.map.regions.is_empty() && written.as_ref().is_some_and(|written| !fleet.match_map(written, message.failover))
    }

    fn set_report(&mut self, report: Report) {
        if report.message != self.report.message {
            self.report_revision = self.contact.revision;
            self.report = Arc::new(report);
        }
    }

    fn merge(&mut self, other: &LinkRecord) {
        let Some(contact) = &other.contact else { return };
        let known_interval_ms = self.contact.interval_ms.max(contact.interval_ms);
        if contact.revision > self.contact.revision {
            self.contact = LinkContact { address: clean_name(&contact.address), ..*contact };
        } else if contact.revision == self.contact.revision {
            self.contact.silent_ms = self.contact.silent_ms.max(contact.silent_ms);
            self.contact.missed_ms = self.contact.missed_ms.max(contact.missed_ms);
        }
        // The latest request may have reached a node that did not know the link yet.
        if !self.polls() {
            self.contact.interval_ms = known_interval_ms;
        }
        if let Some(report) = &other.report
            && other.report_revision > self.report_revision
        {
            self.report_revision = other.report_revision;
            self.report = Arc::new(Report::sanitised(report));
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) by_token: BTreeMap<String, Record>,
    /// How many requests this process has recorded.
    pub(super) requests: u64,
}

impl Records {
    pub(super) fn record_request(
        &mut self,
        token: &str,
        address: IpAddr,
        host: Option<Host>,
        report: Option<Report>,
        now_us: u64,
    ) {
        self.requests += 1;
        let record = self.by_token.entry(token.to_owned()).or_default();
        // The random step keeps two nodes with slow clocks from choosing the same revision.
        record.contact.revision = now_us.max(record.contact.revision.saturating_add(rand::random_range(1..1 << 16)));
        if let Some(report) = report {
            // A one-off run alongside the service does not reset the service's interval.
            if report.message.interval_ms > 0 {
                record.contact.interval_ms = report.message.interval_ms;
            }
            record.set_report(report);
        }
        record.contact =
            LinkContact { at_us: now_us, address: address.to_string(), host, silent_ms: 0, missed_ms: 0, ..record.contact };
    }

    pub(super) fn advance(&mut self, step: Duration, reception: Reception, fleet: &FleetEntries) {
        let step_ms = u64::try_from(step.as_millis()).unwrap_or(u64::MAX);
        for record in self.by_token.values_mut() {
            let contact = &mut record.contact;
            contact.silent_ms = contact.silent_ms.saturating_add(step_ms);
            match reception {
                Reception::Full => contact.missed_ms = contact.missed_ms.saturating_add(step_ms),
                Reception::Down => {}
            }
            let is_behind = record.report.message.delivery() == Delivery::Behind || record.has_written_other_than(fleet);
            record.behind_for = if is_behind { record.behind_for + step } else { Duration::ZERO };
        }
    }

    pub(super) fn merge(&mut self, other: &LinkRecords) {
        for theirs in &other.records {
            if self.by_token.len() < RECORDS_MAX || self.by_token.contains_key(&theirs.token) {
                self.by_token.entry(theirs.token.clone()).or_default().merge(theirs);
            }
        }
    }

    /// The names of the relays that answer the probes of a link that still polls, each with the age of the latest report that
    /// says so.
    pub(super) fn answering(&self) -> BTreeMap<String, Duration> {
        let mut ages = BTreeMap::new();
        for record in self.by_token.values().filter(|record| record.polls() && !record.is_late()) {
            let age = Duration::from_millis(record.contact.silent_ms);
            for name in &record.report.message.answering {
                ages.entry(name.clone()).and_modify(|youngest: &mut Duration| *youngest = age.min(*youngest)).or_insert(age);
            }
        }
        ages
    }

    /// All records, without their reports.
    pub(super) fn outline(&self) -> LinkRecords {
        let outline = |(token, record): (&String, &Record)| LinkRecord {
            token: token.clone(),
            contact: Some(record.contact.clone()),
            report_revision: record.report_revision,
            report: None,
        };
        LinkRecords { format: FORMAT, records: self.by_token.iter().map(outline).collect() }
    }

    /// All records, with the reports that `other` lacks.
    pub(super) fn update_for(&self, other: &LinkRecords) -> LinkRecords {
        let mut update = self.outline();
        for (sent, record) in update.records.iter_mut().zip(self.by_token.values()) {
            let known = other.records.iter().find(|theirs| theirs.token == sent.token).map_or(0, |theirs| theirs.report_revision);
            if record.report_revision > known {
                sent.report = Some(record.report.message.clone());
            }
        }
        update
    }
}
