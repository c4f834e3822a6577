//! What a record means: a link's state, its findings, and the step to take.

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding};
use causeway_proto::derpmap::{DerpMap, Node};
use causeway_proto::network::{DEFAULT_NETWORK, NetworkId};
use causeway_rpc::wire::monitor::MapLink;
use causeway_rpc::wire::tokens::{ControlServer, Delivery};

use super::entries::relays;
use super::leads_to;
use super::records::Record;

/// How long a change may take after the link's next poll. That covers the manager's limit on restarts.
const DELIVERY_TIME: Duration = Duration::from_secs(120);

#[derive(Debug, Clone)]
pub(crate) struct Network {
    pub(crate) id: NetworkId,
    /// Names the link's service.
    pub(super) key: String,
    pub(crate) name: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Alive,
    Dead,
    /// It was run once.
    Finished,
    /// It is silent, but this node might not notice its requests.
    Unknown,
}

/// How the control server's map relates to the fleet's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Current,
    /// A change is on its way, and needs no help.
    Updating,
    NotWritten,
    NotServed,
    Unknown,
}

/// One link at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) network: Network,
    /// It is not known to have stopped.
    pub(crate) is_alive: bool,
    pub(crate) server: ControlServer,
    /// `None` if unknown, as is `served`. Those of a link that has stopped are the last that it reported.
    pub(crate) written: Option<Arc<DerpMap>>,
    pub(crate) served: Option<Arc<DerpMap>>,
    pub(crate) has_problems: bool,
    token: String,
    state: State,
    progress: Progress,
    record: Record,
}

impl Link {
    /// `None` if the token was only tried out.
    pub(super) fn new(token: String, network: Network, mut record: Record, fleet_map: &DerpMap) -> Option<Self> {
        let state = state_of(&record)?;
        if state == State::Unknown {
            record.report = Arc::default();
        }
        let is_alive = matches!(state, State::Alive | State::Unknown);
        Some(Self {
            network,
            is_alive,
            server: record.report.message.server(),
            written: record.report.written.clone(),
            served: record.report.served.clone(),
            has_problems: !record.report.message.problems.is_empty(),
            token,
            state,
            progress: progress_of(&record, is_alive, fleet_map),
            record,
        })
    }

    /// Whether the control server has an earlier map that the link cannot identify.
    pub(crate) fn serves_unknown_map(&self) -> bool {
        self.served.is_none() && self.record.report.message.delivery() == Delivery::Behind
    }

    /// A machine runs one link for each network, so a later token from the same address ends a silent one.
    pub(super) fn replaces(&self, old: &Self) -> bool {
        self.network.id == old.network.id
            && self.record.contact.address == old.record.contact.address
            && (self.record.polls() || self.record.has_report())
            && old.record.is_silent()
            && self.record.contact.silent_ms < old.record.contact.silent_ms
    }

    pub(super) fn other_region_ids(&self) -> &[u64] {
        &self.record.report.message.other_region_ids
    }

    /// Like [`Self::next_step`], for a region that may be new.
    pub(super) fn next_step_for(&self, region_id: u64) -> String {
        let is_written = self.written.as_ref().is_some_and(|map| map.regions.keys().any(|id| id.0 == region_id));
        if is_written || !self.other_region_ids().contains(&region_id) {
            return self.next_step();
        }
        format!(
            "another map has region {region_id}, and the link does not replace its servers: remove the region there, or set a free \
             `id` under `[region]` in causewayd.toml and restart the node; then {}",
            self.next_step()
        )
    }

    /// What makes this network's clients get the fleet's current map, as an imperative clause.
    pub(crate) fn next_step(&self) -> String {
        let service = self.service();
        let address = &self.record.contact.address;
        match (self.state, self.server) {
            (State::Dead, _) => {
                let name = &self.network.name;
                let option = if name == DEFAULT_NETWORK { String::new() } else { format!(" --network {name}") };
                format!(
                    "check `systemctl status {service}` on {address}; if it cannot reach the fleet, run `causeway link` there with \
                     a new token from `causeway token link{option}`"
                )
            }
            (State::Finished, _) => format!("publish the map again on {address}, or let `causeway link` keep it current"),
            (_, ControlServer::Headscale) => {
                let condition = if self.record.has_report() { "" } else { "unless the network uses Tailscale, " };
                format!(
                    "{condition}restart Headscale (`systemctl restart headscale`) once {service} has written the map, which takes \
                     up to a minute; `causeway link --manage` automates that"
                )
            }
            _ if self.has_problems || matches!(self.progress, Progress::NotWritten | Progress::NotServed) => {
                format!("fix what `causeway status` reports about {service}, which then delivers the map")
            }
            _ => format!("wait for {service} to deliver the map, which usually takes under a minute"),
        }
    }

    /// What to do when the link's clients belong to another network. A token never gains rights in one by itself.
    pub(crate) fn steps_to_move(&self) -> String {
        let key = &self.network.key;
        let (before, after) = match self.server {
            ControlServer::Headscale => ("", format!(", replace {key}.yaml with the new file in Headscale's `derp.paths`")),
            ControlServer::ManagedHeadscale => ("`causeway link --unmanage` and ", " and --manage".to_owned()),
            ControlServer::Tailscale => ("", " and --tailscale".to_owned()),
        };
        format!(
            "Machine names and map reports reach no other network until the link is moved: on {}, run {before}`systemctl disable \
             --now {}`, then `causeway link` with a token from `causeway token link --network NAME`{after}, and finally run \
             `causeway token revoke {}` on the fleet",
            self.record.contact.address,
            self.service(),
            self.token
        )
    }

    fn service(&self) -> String {
        format!("causeway-link@{}", self.network.key)
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let finding = |code: Code, text: &str| code.of_fleet(format!("network `{}`: {text}", self.network.name));
        if !self.is_alive {
            let (code, fault) = match (self.state, self.progress) {
                (State::Dead, _) => (Code::MapLinkDead, "its link has stopped fetching the map"),
                (_, Progress::NotWritten) => (Code::MapBehind, "the map has changed since it was published"),
                _ => return Vec::new(),
            };
            let ending = format!("If that link is no longer needed, run `causeway token revoke {}`", self.token);
            return vec![finding(code, &format!("{fault}: {}. {ending}", self.next_step()))];
        }
        let problems = self.record.report.message.problems.iter();
        let problems = problems.map(|problem| finding(Code::MapLinkProblem, &format!("its link reports: {problem}")));
        problems.chain(self.lag().map(|lag| finding(Code::MapBehind, &lag))).collect()
    }

    /// Why a running link is behind, unless one of its problems explains that.
    fn lag(&self) -> Option<String> {
        let see_log = format!("see `journalctl -u 'causeway-*@{}'` on {}", self.network.key, self.record.contact.address);
        match self.progress {
            Progress::NotServed if self.server == ControlServer::Headscale => Some(
                "Headscale does not serve the current map: restart it (`systemctl restart headscale`) with the link's file in \
                 `derp.paths`, or let `causeway link --manage` do that"
                    .to_owned(),
            ),
            _ if self.has_problems => None,
            Progress::NotServed => Some(format!("its control server does not serve the current map: {see_log}")),
            Progress::NotWritten => Some(format!("its link has not written the fleet's current map: {see_log}")),
            Progress::Current | Progress::Updating | Progress::Unknown => None,
        }
    }

    /// Whether the control server is known to have none of the entries `in_service`.
    fn has_no_working_entry(&self, in_service: &[Node]) -> bool {
        let works = |map: &DerpMap| relays(map).any(|held| in_service.iter().any(|current| leads_to(held, current)));
        match (&self.served, &self.written) {
            // It may have read the written map since the last report.
            (Some(served), Some(written)) if !self.is_alive => !works(served) && !works(written),
            (Some(map), _) | (None, Some(map)) => !works(map),
            (None, None) => false,
        }
    }

    pub(crate) fn summary(&self, in_service: &[Node]) -> MapLink {
        let server = match self.server {
            _ if !self.record.has_report() => "unknown",
            ControlServer::Headscale => "headscale",
            ControlServer::ManagedHeadscale => "managed_headscale",
            ControlServer::Tailscale => "tailscale",
        };
        let state = match self.state {
            State::Alive => "alive",
            State::Dead => "dead",
            State::Finished => "finished",
            State::Unknown => "unknown",
        };
        let served = match self.progress {
            Progress::Current => "current",
            Progress::Updating => "updating",
            Progress::NotWritten | Progress::NotServed => "behind",
            Progress::Unknown => "unknown",
        };
        MapLink {
            network: self.network.name.clone(),
            token: self.token.clone(),
            address: self.record.contact.address.clone(),
            server: server.to_owned(),
            state: state.to_owned(),
            served: served.to_owned(),
            failover: self.record.report.message.failover,
            no_working_entry: self.has_no_working_entry(in_service),
            fetched_at_us: self.record.contact.at_us,
            next_step: self.next_step(),
        }
    }
}

fn state_of(record: &Record) -> Option<State> {
    if !record.is_silent() {
        Some(State::Alive)
    } else if record.is_dead() {
        Some(State::Dead)
    } else if record.polls() {
        Some(State::Unknown)
    } else if record.has_report() {
        Some(State::Finished)
    } else {
        None
    }
}

fn progress_of(record: &Record, is_alive: bool, fleet_map: &DerpMap) -> Progress {
    let is_outdated = record.has_written_other_than(fleet_map);
    if !is_alive {
        return if is_outdated { Progress::NotWritten } else { Progress::Unknown };
    }
    let report = &record.report.message;
    let is_overdue = record.behind_for > Duration::from_millis(record.interval_ms()) + DELIVERY_TIME;
    match report.delivery() {
        // Nothing but the operator makes this Headscale read the map soon.
        Delivery::Behind if is_overdue || report.server() == ControlServer::Headscale => Progress::NotServed,
        Delivery::Behind => Progress::Updating,
        _ if is_outdated && is_overdue => Progress::NotWritten,
        _ if is_outdated => Progress::Updating,
        Delivery::Current => Progress::Current,
        Delivery::Unknown => Progress::Unknown,
    }
}
