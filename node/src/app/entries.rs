//! After the node's address, port or certificate has changed, keeps serving its previous DERP map entries until clients have the
//! current one (`addresses.md`).

mod expiry;
pub(super) mod file;
mod kept;
mod moved;
mod own_port;
mod ports;
mod previous;
mod served;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::probe::is_own_address;
use causeway_control::{Admin, Handles, NodeSet, Status, derp_map_entry, set_derp_map_entry};
use causeway_proto::checks::{Code, Finding};
use causeway_proto::derpmap::Node;
use causeway_rpc::v1;
use futures::FutureExt;
use futures::future::OptionFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::host::DerpListener;
use super::listeners::Bound;
use super::settings::Config;
use super::{doors, reach};
use crate::admin::links::Links;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::health::Health;
use crate::ingress::derp::probed_ports::ProbedPorts;
use crate::ingress::stun;
use crate::server::certificates::selection::Offer;
use crate::server::certificates::{Fault, ServerCertificate};
use crate::server::protocol::context::NodeContext;
use expiry::Demand;
use file::{Content, File, PREVIOUS_MAX};
use kept::Kept;
use own_port::{Observation, OwnPort, Verifier};
use ports::Ports;
use previous::Previous;
use served::{Served, Stage};

const TICK: Duration = Duration::from_secs(1);
/// The check interval while there is no previous entry.
const IDLE_TICK: Duration = Duration::from_secs(5);
/// How long an entry counts as new. This is longer than `init` and `join` take to undo a change that fails.
const NEW_FOR: Duration = Duration::from_secs(600);

pub(super) struct Entries {
    file: File,
    /// The entry that the configuration describes.
    current: Served,
    /// The previous entries, newest first.
    previous: Vec<Previous>,
    /// Whether `current` cannot be published yet: since startup, it has been waiting for its certificate or for the test of its
    /// proxy.
    is_pending: bool,
    /// The previous entry that is published while `current` is pending.
    interim: Option<Served>,
    /// Whether a restored backup has replaced the keys of `current` with those that clients know.
    is_provisional: bool,
    ports: Ports,
    /// The old ports from a change by `causeway init` or `causeway join`. They stay open even if no `causeway link` reports that
    /// clients need them.
    confirmed: Kept,
    verifier: Verifier,
    certificate: Arc<ServerCertificate>,
    findings: watch::Sender<Vec<Finding>>,
}

impl Entries {
    /// Loads the previous entries and binds their ports. Writes nothing.
    ///
    /// An old port is bound only if `causeway init` or `causeway join` changed it, or if `causeway link` reports that clients
    /// need it. If the entry in `record` has no certificate yet, a previous entry is substituted.
    ///
    /// Returns `None` if the node has no stable DERP map entry of its own.
    pub(super) fn load(
        config: &Config,
        bound: &Bound,
        certificate: &Arc<ServerCertificate>,
        record: &mut v1::NodeRecord,
        cancel: &CancellationToken,
    ) -> Option<Self> {
        let has_random_port = config.derp.listen.port() == 0 && config.advertise.derp_port.is_none();
        if has_random_port || bound.derp_listener != DerpListener::Node || config.advertise.stun_only {
            return None;
        }
        let mut current = configured(config, bound, certificate, derp_map_entry(record)?);
        let (file, stored) = File::open(&config.node.data_dir);
        let is_pending = is_pending(&current, certificate, &file);
        let confirmed = confirmed_ports(&stored, &current, &file);
        if let Some(last_run) = &stored.current {
            current.keep_verification(last_run);
        }
        let mut previous: Vec<Served> = stored.current.into_iter().flat_map(Served::split).chain(stored.previous).collect();
        for served in &mut previous {
            served.certificate.preserve();
            current.own_addresses.extend(&served.own_addresses & &current.addresses());
        }
        if previous.is_empty() {
            // An earlier release may have served this entry without recording it, so assume that clients have it.
            current.stage = Stage::Established;
        } else if let Some(index) = previous.iter().position(|served| current.covers(&served.entry)) {
            current.stage = if previous[index].stage == Stage::Established { Stage::Established } else { Stage::New };
            for newer in previous[..index].iter_mut().filter(|newer| newer.stage == Stage::New) {
                newer.stage = Stage::Undone;
            }
        }
        previous.retain(|served| is_pending || !current.covers(&served.entry));
        previous.truncate(PREVIOUS_MAX);
        let links = if previous.is_empty() { Vec::new() } else { Links::last_reported(&config.node.data_dir) };
        let held = previous.iter().filter(|served| Demand::of(served, &current, &links, false) == Demand::Held);
        let kept = Kept::of(held, &current).union(&confirmed);
        for served in &mut previous {
            kept.release_others(served, &current);
        }
        let ports = Ports::bind(&mut previous, &current, doors::stun(config), cancel);
        let mut entries = Self {
            file,
            current,
            previous: previous.into_iter().map(Previous::new).collect(),
            is_pending,
            interim: None,
            is_provisional: false,
            ports,
            confirmed,
            verifier: Verifier::default(),
            certificate: Arc::clone(certificate),
            findings: watch::Sender::default(),
        };
        entries.update_offers();
        entries.findings.send_replace(Vec::from_iter(entries.postponement()));
        if let Some(interim) = &entries.interim {
            set_derp_map_entry(record, &interim.entry);
        }
        Some(entries)
    }

    pub(super) fn report_to(&self, health: &Health) {
        health.add_job(&self.file.saving);
        let findings = self.findings.subscribe();
        health.add_findings(move || findings.borrow().clone());
    }

    /// Reports the port at which clients can bypass the node's proxy. This must precede the first health report, because
    /// `causeway link` removes that port from the map if the node reports none.
    pub(super) fn announce_own_port(&self, status: &Status) {
        // Until the proxy has passed its test, the record holds a previous entry.
        let own = self.current.own_port.as_ref().filter(|_| self.interim.is_none());
        status.update_relay_facts(|facts| facts.second_entry = own.map(|own| own.as_second_entry(&self.current.entry)));
    }

    /// Starts serving the previous entries. The DERP listener must be open, and no ACME order may have been placed yet.
    pub(super) fn start(mut self, control: &Handles, links: Links, keys_restored: CancellationToken, node: &NodeContext) {
        self.save();
        self.ports.serve(node);
        let probed = node.handles.get().unwrap_or_default();
        let run = self.run(control.admin.clone(), control.status.clone(), control.nodes.clone(), links, keys_restored, probed);
        node.tasks.spawn_on(&node.control, node.tasks.cancel.clone().run_until_cancelled_owned(run).map(drop));
    }

    async fn run(
        mut self,
        admin: Admin,
        status: Status,
        mut nodes: watch::Receiver<Arc<NodeSet>>,
        links: Links,
        keys_restored: CancellationToken,
        probed: ProbedPorts,
    ) {
        let started = Instant::now();
        loop {
            let Some(record) = nodes.borrow_and_update().get(status.own()).map(|own| own.record.clone()) else { return };
            if self.file.notice_deletion() {
                self.previous.clear();
                self.current.own_addresses.clear();
            }
            let was_postponed = self.interim.is_some();
            if !was_postponed && let Some(relay) = &record.relay {
                // The pin changes whenever the certificate's file does, so take it from the node's record.
                self.current.entry.cert_name.clone_from(&relay.cert_name);
            }
            if let (Some(own), Some(pin)) = (&mut self.current.own_port, self.certificate.pin()) {
                own.pin = pin;
            }
            self.is_pending = self.is_pending && is_pending(&self.current, &self.certificate, &self.file);
            if started.elapsed() >= NEW_FOR {
                self.current.stage = Stage::Established;
            }
            self.expire(&links);
            self.update_offers();
            if was_postponed || self.interim.is_some() {
                admin.set_entry(&self.interim.as_ref().unwrap_or(&self.current).entry);
            }
            self.ports.retain(&self.previous.iter().map(|previous| &previous.served).collect::<Vec<_>>(), &self.current);
            self.save();

            self.announce_own_port(&status);
            let has_mesh_address = record.mesh_addr.parse().is_ok_and(|mesh: SocketAddr| is_own_address(mesh.ip()));
            status.set_addresses(&self.working_entries(), has_mesh_address);
            let moved = moved::finding(&self.current).await;
            let unreached = self.current.own_port.as_ref().and_then(|own| self.verifier.finding(own));
            self.findings.send_replace(moved.into_iter().chain(unreached).chain(self.entry_findings(&links)).collect());
            let is_idle = self.previous.is_empty() && !self.is_pending;
            let login = OptionFuture::from(self.current.own_port.as_ref().map(|own| probed.next_login(own.port)));
            let waiting_since = Instant::now();
            let mut has_login = false;
            tokio::select! {
                Some(()) = login => has_login = true,
                () = status.tick(if is_idle { IDLE_TICK } else { TICK }) => {}
                Ok(()) = nodes.changed(), if is_idle => {}
                () = keys_restored.cancelled(), if !self.is_provisional => self.is_provisional = true,
            }
            // Cap the elapsed time: a longer wait means that the process was suspended.
            self.verify_own_port(has_login, waiting_since.elapsed().min(IDLE_TICK), &status);
        }
    }

    fn verify_own_port(&mut self, has_login: bool, step: Duration, status: &Status) {
        let Some(own) = &mut self.current.own_port else { return };
        let observation = if self.interim.is_some() {
            // The node probes its own published entry, which may have the same port, so a login proves nothing here.
            Observation::Untested
        } else if has_login {
            Observation::Login
        } else {
            Observation::without_login(status)
        };
        self.verifier.observe(own, observation, step);
    }

    fn expire(&mut self, links: &Links) {
        if self.is_pending {
            return;
        }
        let current = &self.current;
        self.previous.retain_mut(|previous| {
            let is_needed = !current.covers(&previous.served.entry) && previous.advance(TICK, current, links);
            if !is_needed {
                tracing::info!(entry = %previous.served, "retired a previous entry of the DERP map");
            }
            is_needed
        });
        let held = self.previous.iter().filter(|previous| previous.is_reported()).map(|previous| &previous.served);
        let kept = Kept::of(held, current).union(&self.confirmed);
        for previous in &mut self.previous {
            kept.release_others(&mut previous.served, current);
        }
    }

    /// Checks which previous entries still work, and passes their certificates to the listener.
    fn update_offers(&mut self) {
        let current = &mut self.current;
        current.own_addresses.extend(current.addresses().into_iter().filter(|address| is_own_address(*address)));
        let mut offers = Vec::new();
        self.interim = None;
        for previous in &mut self.previous {
            previous.obstacle = None;
            match previous.offer(current, &self.ports, &self.certificate) {
                Ok(Some(offer)) => {
                    if self.is_pending && offers.is_empty() {
                        self.interim = Some(previous.served.clone());
                    }
                    offers.push(offer);
                }
                Ok(None) => {}
                Err(obstacle) => previous.obstacle = Some(obstacle),
            }
        }
        if !offers.is_empty()
            && !self.is_pending
            && let Some(listener) = current.derp
        {
            let host_name = current.entry.host_name.clone();
            let addresses = Vec::from_iter(current.own_addresses.clone());
            offers
                .insert(0, Offer { host_name, port: listener.port(), addresses, certificate: None, is_dialled: Arc::default() });
        }
        self.certificate.set_offers(offers);
    }

    fn save(&mut self) {
        let current = (!self.is_pending && !self.is_provisional).then(|| self.current.clone());
        let previous: Vec<Served> = self.previous.iter().map(|previous| previous.served.clone()).collect();
        self.confirmed = self.confirmed.intersection(&Kept::of(&previous, &self.current));
        self.file.save(current, previous, self.confirmed.clone());
    }

    /// The working entries other than the one in the node's record. The checks of whether a client's map leads to this node
    /// accept these too.
    fn working_entries(&self) -> Vec<Node> {
        let works = |previous: &&Previous| previous.obstacle.is_none() && !previous.depends_on_forwarding(&self.current);
        let previous = self.previous.iter().filter(works).map(|previous| previous.served.entry.clone());
        previous.chain(self.current.own_port_entry()).collect()
    }

    fn entry_findings(&self, links: &Links) -> Vec<Finding> {
        if self.is_pending {
            return Vec::from_iter(self.postponement());
        }
        let finding = |previous: &Previous| {
            previous.finding(&self.current, &self.ports, &self.confirmed, &self.file.path, !links.all().is_empty())
        };
        self.previous.iter().filter_map(finding).collect()
    }

    fn postponement(&self) -> Option<Finding> {
        let interim = self.interim.as_ref()?;
        let fault = if self.file.is_proxy_on_trial() {
            "its proxy has not passed yet: see the output of `causeway init` or `causeway join`".to_owned()
        } else {
            Fault::Pending { problem: self.certificate.order_problem() }.to_string()
        };
        Some(Code::EntryPostponed.of_fleet(format!(
            "clients keep using its former address ({interim}) instead of the new one ({}), because {fault}",
            self.current
        )))
    }
}

/// The old ports from a change by `causeway init` or `causeway join`, at this start or an earlier one.
fn confirmed_ports(stored: &Content, current: &Served, file: &File) -> Kept {
    // Release 0.4.0 did not record who changed a port. After an upgrade, treat the old ports that it kept open as confirmed,
    // because clients may depend on them.
    let unrecorded = || Kept::of(&stored.previous, current).difference(&Kept::of(&stored.current, current));
    let earlier = stored.confirmed.clone().unwrap_or_else(unrecorded);
    let last_run = stored.current.as_ref().or(stored.previous.first()).filter(|_| file.is_port_change_confirmed());
    earlier.union(&Kept::of(&last_run.cloned().map(Served::split).unwrap_or_default(), current))
}

fn is_pending(current: &Served, certificate: &ServerCertificate, file: &File) -> bool {
    certificate.awaits_order(&current.entry.host_name, wall_clock()) || (current.has_proxy && file.is_proxy_on_trial())
}

fn configured(config: &Config, bound: &Bound, certificate: &ServerCertificate, entry: Node) -> Served {
    // A random port is not worth keeping.
    let has_random_stun = config.stun.is_some_and(|stun| stun.listen.port() == 0);
    Served {
        derp: Some(bound.derp),
        stun: if has_random_stun || entry.stun_port().is_none() { None } else { bound.get(stun::NAME) },
        entry,
        has_proxy: reach::has_terminating_proxy(config),
        certificate: certificate.origin(),
        own_addresses: BTreeSet::new(),
        idle_hours: 0,
        stage: Stage::New,
        own_port: certificate.pin().filter(|_| config.own_port).map(|pin| OwnPort {
            port: bound.derp.port(),
            pin,
            is_verified: false,
        }),
    }
}
