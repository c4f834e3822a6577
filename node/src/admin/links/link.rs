//! Interprets the record of one `causeway link`: derives its state, its health findings, and the operator's next step.
//!
//! "Link" in this file means that process, which delivers the DERP map to a control server (Headscale or Tailscale).

use std::sync::Arc;
use std::time::Duration;

use causeway_proto::checks::{Code, Finding};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::network::{DEFAULT_NETWORK, NetworkId};
use causeway_rpc::health::{LinkState as State, Served, Server};
use causeway_rpc::wire::monitor::MapLink;
use causeway_rpc::wire::tokens::{ControlServer, Delivery, MapChange};

use super::entries::FleetEntries;
use super::failover::{Relay, first_in_a_region, missing_substitute, names};
use super::records::Record;

/// How long a changed map may take to be served after the link's next poll. This allows for the limit on how often
/// `causeway link --manage` restarts Headscale.
const DELIVERY_TIME: Duration = Duration::from_secs(120);

const NOT_RESTARTED: &str = "Headscale does not serve the current map: restart it (`systemctl restart headscale`) with the link's \
    file in `derp.paths`, or let `causeway link --manage` do that";

#[derive(Debug, Clone)]
pub(crate) struct Network {
    pub(crate) id: NetworkId,
    /// The network's key, which is also the instance name of the link's service.
    pub(super) key: String,
    pub(crate) name: String,
}

/// How the control server's map relates to the fleet's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Current,
    /// A change is being delivered, and needs no operator action.
    Updating,
    NotWritten,
    NotServed,
    Unknown,
}

/// A snapshot of one `causeway link`.
#[derive(Debug, Clone)]
pub(crate) struct Link {
    pub(crate) network: Network,
    /// True unless the link is known to have stopped.
    pub(crate) is_alive: bool,
    pub(crate) server: ControlServer,
    /// The map that the link has written. This and `served` are `None` if unknown. For a stopped link, they are the last that it
    /// reported.
    pub(crate) written: Option<Arc<DerpMap>>,
    pub(crate) served: Option<Arc<DerpMap>>,
    pub(crate) has_problems: bool,
    token: String,
    state: State,
    progress: Progress,
    record: Record,
}

impl Link {
    /// `None` if the token was used only for a dry run.
    pub(super) fn new(token: String, network: Network, mut record: Record, fleet: &FleetEntries) -> Option<Self> {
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
            progress: progress_of(&record, is_alive, fleet),
            record,
        })
    }

    /// The link's latest map changes and Headscale restarts, oldest first.
    pub(crate) fn changes(&self) -> &[MapChange] {
        &self.record.report.message.changes
    }

    /// Whether the control server has an earlier map that the link cannot identify.
    pub(crate) fn serves_unknown_map(&self) -> bool {
        self.served.is_none() && self.record.report.message.delivery() == Delivery::Behind
    }

    /// Whether this link supersedes `old`. A machine runs one link per network, so a later token from the same address replaces
    /// one that is silent or was used only for a dry run.
    pub(super) fn replaces(&self, old: &Self) -> bool {
        self.network.id == old.network.id
            && self.record.contact.address == old.record.contact.address
            && (self.record.polls() || self.record.has_report())
            && (old.record.is_silent() || !(old.record.polls() || old.record.has_report()))
            && self.record.contact.silent_ms < old.record.contact.silent_ms
    }

    pub(super) fn other_region_ids(&self) -> &[u64] {
        &self.record.report.message.other_region_ids
    }

    /// Like [`Self::next_step`], but first reports a conflict if `region_id` is new and another of the control server's maps uses
    /// it.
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

    /// The operator's next step to get the fleet's current map to this network's clients, as an imperative clause.
    pub(crate) fn next_step(&self) -> String {
        let service = self.service();
        let address = &self.record.contact.address;
        match (self.state, self.server) {
            (State::Dead, _) => {
                let name = &self.network.name;
                let option = if name == DEFAULT_NETWORK { String::new() } else { format!(" --network {name}") };
                format!(
                    "check `systemctl status {service}` on {address}, or its container's log; if it cannot reach the fleet, \
                     run `causeway link` there with a new token from `causeway token link{option}`"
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
            _ => "wait for its link to deliver the map, which usually takes under a minute".to_owned(),
        }
    }

    /// Instructions for moving the link when its clients now belong to another network. A token never gains rights in another
    /// network automatically.
    pub(crate) fn steps_to_move(&self) -> String {
        let key = &self.network.key;
        let (before, after) = match self.server {
            ControlServer::Headscale => ("", format!(", replace {key}.yaml with the new file in Headscale's `derp.paths`")),
            ControlServer::ManagedHeadscale => ("`causeway link --unmanage` and ", " and --manage".to_owned()),
            ControlServer::HeadscalePolicy => ("", " and --policy".to_owned()),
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

    /// The link's findings, given the `relays` in service. All findings are warnings, so that one network's map stops no drain or
    /// rollout.
    pub(crate) fn findings(&self, relays: &[Relay]) -> Vec<Finding> {
        let finding = |code: Code, text: &str| code.of_fleet(format!("network `{}`: {text}", self.network.name));
        // If no relay is in service, the nodes' findings say why, and no map would help.
        let is_cut_off = !relays.is_empty() && self.has_no_working_entry(relays);
        let mut findings = Vec::from_iter(is_cut_off.then(|| finding(Code::MapWithoutRelay, &self.lack_of_relays())));
        if self.is_alive {
            let report = &self.record.report.message;
            let problems = report.problems.iter().chain(&report.warnings);
            findings.extend(problems.map(|problem| finding(Code::MapLinkProblem, &format!("its link reports: {problem}"))));
            findings.extend(self.lag().filter(|_| !is_cut_off).map(|lag| finding(Code::MapBehind, &lag)));
            return findings;
        }
        let (code, fault) = match (self.state, self.progress) {
            (State::Dead, _) => (Code::MapLinkDead, "its link has stopped fetching the map"),
            (_, Progress::NotWritten) => (Code::MapBehind, "the map has changed since it was published"),
            _ => return findings,
        };
        let ending = format!("If that link is no longer needed, run `causeway token revoke {}`", self.token);
        findings.push(finding(code, &format!("{fault}: {}. {ending}", self.next_step())));
        findings
    }

    fn lack_of_relays(&self) -> String {
        let effect = if self.other_region_ids().is_empty() { "" } else { ", and depend on the map's other regions" };
        let step = match (self.server, self.progress) {
            (ControlServer::Headscale, Progress::NotServed) => NOT_RESTARTED.to_owned(),
            _ => self.next_step(),
        };
        format!("its clients have no working relay of the fleet in their map{effect}; {step}")
    }

    /// Why a running link is behind, unless one of its problems explains that.
    fn lag(&self) -> Option<String> {
        let see_log = format!("see `journalctl -u 'causeway-*@{}'` on {}", self.network.key, self.record.contact.address);
        match self.progress {
            Progress::NotServed if self.server == ControlServer::Headscale => Some(NOT_RESTARTED.to_owned()),
            _ if self.has_problems => None,
            Progress::NotServed => Some(format!("its control server does not serve the current map: {see_log}")),
            Progress::NotWritten => Some(format!("its link has not written the fleet's current map: {see_log}")),
            Progress::Current | Progress::Updating | Progress::Unknown => None,
        }
    }

    /// Whether the control server is known to list none of `relays`.
    fn has_no_working_entry(&self, relays: &[Relay]) -> bool {
        let works = |map: &DerpMap| map.regions.values().any(|region| relays.iter().any(|relay| relay.is_in(region)));
        match (&self.served, &self.written) {
            // The control server may have read the written map since the last report.
            (Some(served), Some(written)) if !self.is_alive || !self.record.polls() => !works(served) && !works(written),
            (Some(map), _) | (None, Some(map)) => !works(map),
            (None, None) => false,
        }
    }

    /// Why no new map would reach clients within seconds, with the remedy.
    fn failover_obstacle(&self) -> Option<String> {
        let (report, address) = (&self.record.report.message, &self.record.contact.address);
        if !self.record.polls() {
            return Some(format!("no link keeps its map current: run `causeway link` on {address}"));
        }
        if self.record.is_late() {
            return Some(format!("its link is not reporting: check `systemctl status {}` on {address}", self.service()));
        }
        if !self.record.has_report() {
            return Some(format!("its link sends no reports: upgrade Causeway on {address}"));
        }
        if self.server == ControlServer::Headscale {
            return Some(format!(
                "nothing gives Headscale a new map when a relay fails: run `causeway link --manage` on {address}, or with Headscale 0.30 `causeway link --policy`"
            ));
        }
        if let Some(obstacle) = report.failover_obstacle.as_ref().filter(|why| !why.is_empty()) {
            return Some(obstacle.clone());
        }
        if !report.failover {
            return Some(format!("its link publishes no failover map: run `causeway link --failover` on {address}"));
        }
        (self.progress == Progress::NotServed).then(|| format!("new maps do not reach its clients: {}", self.next_step()))
    }

    /// Why the failure of a single server would now leave clients waiting, with the remedy.
    fn no_failover_because(&self, relays: &[Relay]) -> Option<String> {
        if let Some(obstacle) = self.failover_obstacle() {
            return Some(obstacle);
        }
        let Some(served) = &self.served else {
            return Some(format!("the served map is unknown at the moment: if that lasts, see the log of {}", self.service()));
        };
        if self.has_no_working_entry(relays) {
            return Some("the served map has no working relay".to_owned());
        }
        let gap = missing_substitute(served, relays);
        let contact = &self.record.contact;
        let beside = names(first_in_a_region(served, relays).filter(|relay| relay.is_beside(contact.host, &contact.address)));
        if beside.is_empty() {
            return gap;
        }
        let (sender, senders) = match self.server {
            ControlServer::Tailscale => ("the link", "the link"),
            ControlServer::HeadscalePolicy => ("the link", "the link and Headscale"),
            _ => ("Headscale", "Headscale"),
        };
        let shared = format!(
            "{sender} runs on the server of {beside}: if that loses power, nothing can send a new map, and its clients wait up \
             to two minutes. To avoid that, run {senders} on a server without a relay, or add a second node to that region"
        );
        Some(match gap {
            Some(gap) => format!("{gap}. Also, {shared}"),
            None if relays.iter().all(|relay| relay.is_beside(contact.host, &contact.address)) => shared,
            None => format!("{shared}. The clients of the other relays do fail over"),
        })
    }

    /// The link's summary for operators, given the `relays` in service.
    pub(crate) fn summary(&self, relays: &[Relay]) -> MapLink {
        let no_failover_because = self.no_failover_because(relays);
        let server = match self.server {
            _ if !self.record.has_report() => Server::Unknown,
            ControlServer::Headscale => Server::Headscale,
            ControlServer::ManagedHeadscale => Server::ManagedHeadscale,
            ControlServer::HeadscalePolicy => Server::HeadscalePolicy,
            ControlServer::Tailscale => Server::Tailscale,
        };
        let state =
            if self.state == State::Alive && self.record.polls() && self.record.is_late() { State::Unknown } else { self.state };
        let served = match self.progress {
            Progress::Current => Served::Current,
            Progress::Updating => Served::Updating,
            Progress::NotWritten | Progress::NotServed => Served::Behind,
            Progress::Unknown => Served::Unknown,
        };
        let latest = |is_restart: bool| self.changes().iter().rfind(|change| change.is_restart == is_restart);
        MapLink {
            network: self.network.name.clone(),
            token: self.token.clone(),
            address: self.record.contact.address.clone(),
            server: server.into(),
            state: state.into(),
            served: served.into(),
            failover: no_failover_because.is_none(),
            failover_map: self.record.report.message.failover,
            no_failover_because: no_failover_because.unwrap_or_default(),
            no_working_entry: self.has_no_working_entry(relays),
            fetched_at_us: self.record.contact.at_us,
            next_step: self.next_step(),
            silent: if self.state == State::Alive { self.record.report.message.silent.clone() } else { Vec::new() },
            changed_at_us: latest(false).map_or(0, |change| change.at_us),
            change: latest(false).map(|change| change.text.clone()).unwrap_or_default(),
            restarted_at_us: latest(true).map_or(0, |restart| restart.at_us),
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

fn progress_of(record: &Record, is_alive: bool, fleet: &FleetEntries) -> Progress {
    let is_outdated = record.has_written_other_than(fleet);
    if !is_alive {
        return if is_outdated { Progress::NotWritten } else { Progress::Unknown };
    }
    let report = &record.report.message;
    let is_overdue = record.behind_for > Duration::from_millis(record.interval_ms()) + DELIVERY_TIME;
    match report.delivery() {
        // This Headscale will not reread the map soon unless the operator acts.
        Delivery::Behind if is_overdue || report.server() == ControlServer::Headscale => Progress::NotServed,
        Delivery::Behind => Progress::Updating,
        _ if is_outdated && is_overdue => Progress::NotWritten,
        _ if is_outdated => Progress::Updating,
        Delivery::Current => Progress::Current,
        Delivery::Unknown => Progress::Unknown,
    }
}
