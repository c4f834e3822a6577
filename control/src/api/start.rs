//! Starts the control plane: creates its components, connects them and spawns their tasks.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::{BootId, Epoch, NodeId};
use causeway_rpc::v1;
use futures::future::BoxFuture;
use rand::RngCore;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use crate::Handles;
use crate::api::admin::Admin;
use crate::api::admin::secrets::Secrets;
use crate::api::derpmap::keeper::keep_map_listing;
use crate::api::derpmap::serve::{MapFile, ServedMap};
use crate::api::metrics::ControlMetrics;
use crate::api::restart_marker;
use crate::api::status::Status;
use crate::api::status::log_outages;
use crate::base::config::{Config, Deps};
use crate::base::discovery::{DiscoveryMetrics, sources};
use crate::base::epoch::EpochCounter;
use crate::base::identity::{FleetCa, FleetTrust, MeshTls, NodeKey};
use crate::base::level::TooNew;
use crate::base::peers::PeerChannels;
use crate::base::refusals::CallsRefused;
use crate::base::task::spawn;
use crate::fleet::data_dir::{DataDir, NODE_KEY_FILE, belongs_to_node, is_marked_evicted, raft_storage};
use crate::fleet::directory::Directory;
use crate::fleet::error::{Fatal, StartError};
use crate::fleet::records::record::TX3;
use crate::fleet::{self, Fleet, FleetService, Incarnation, Own, PeerService, Starting};
use crate::presence::{OwnerLog, PresenceView};
use crate::raft::Consensus;
use crate::raft::fleet_state::check_record;
use crate::watch::followers::follow_all;
use crate::watch::{Follower, WatchMetrics, WatchService};

/// Checks that the node called `name` could use a data directory. Changes nothing, and is safe while the node runs.
///
/// # Errors
/// The errors that the node's start would return.
pub fn check_data_dir(path: &Path, name: &str) -> Result<(), StartError> {
    // `belongs_to_node` returns whether this node has used the directory before, and fails if another node has. There is nothing more to
    // check in an unused directory, or if a pending rejoin will discard the fleet's state.
    if belongs_to_node(path, name)? && fleet::rejoin::requested(path)?.is_none() {
        refuse_evicted(path)?;
        let key = path.join(NODE_KEY_FILE);
        if key.exists() {
            NodeKey::load_or_create(&key)?;
        }
        EpochCounter::last(&path.join(Epoch::FILE))?;
        raft_storage(path).refuse_newer()?;
    }
    Ok(())
}

/// If the node of this data directory would have to start without Raft, returns the reason and the remedy. Changes nothing.
#[must_use]
pub fn check_raft_files(path: &Path) -> Option<String> {
    let key = Some(path.join(NODE_KEY_FILE)).filter(|key| key.exists())?;
    let (own, storage) = (NodeKey::load_or_create(&key).ok()?.identity().node_id, raft_storage(path));
    let error = storage.check().and_then(|()| Ok(storage.check_space()?)).err()?;
    Some(format!("once started, this node {}", storage.diagnose(own, &error)))
}

fn refuse_evicted(data_dir: &Path) -> Result<(), StartError> {
    if is_marked_evicted(data_dir) { Err(StartError::Evicted) } else { Ok(()) }
}

/// Starts the control plane.
#[derive(Debug)]
pub struct ControlPlane;

impl ControlPlane {
    /// Opens the data directory, loads the node's identity, looks for the fleet, and starts everything on `deps.tracker`.
    ///
    /// Waits about a second at most for peers, and not for Raft. The caller serves [`Handles::routes`] on the mesh port next.
    ///
    /// # Errors
    /// [`StartError`]: the message says what to do.
    pub async fn start(config: Config, deps: Deps) -> Result<Handles, StartError> {
        Self::start_boxed(config, deps).await
    }

    /// Boxes the startup future so that it is compiled only in this crate. An `async fn` is compiled into each crate that awaits
    /// it, and this one pulls in all of Raft and gRPC.
    #[inline(never)]
    fn start_boxed(config: Config, deps: Deps) -> BoxFuture<'static, Result<Handles, StartError>> {
        Box::pin(Self::start_parts(config, deps))
    }

    async fn start_parts(config: Config, deps: Deps) -> Result<Handles, StartError> {
        let dir = DataDir::open(&config.data_dir, &config.name)?;
        let rejoin_through = fleet::rejoin::prepare(&dir)?;
        refuse_evicted(dir.path())?;
        let key = NodeKey::load_or_create(&dir.node_key_file())?;
        let mut counter = EpochCounter::next(dir.epoch_file())?;
        // Failing to persist the epoch is not fatal here: Raft reports the error, and does not start until the write succeeds.
        let is_epoch_stored = counter.ensure_stored().is_ok();
        let mut own = describe_ourselves(&config, &key, &counter)?;
        // If this node had already switched to the next mesh key before the restart, keep using it: peers that have finished the
        // rotation refuse the old key.
        let trust = match &config.mesh_key_next {
            Some(next) if dir.is_next_key_in_use(FleetCa::derive(next).fingerprint()) => {
                FleetTrust::new(next, Some(&config.mesh_key))
            }
            next => FleetTrust::new(&config.mesh_key, next.as_ref()),
        };
        let mesh_tls = Arc::new(MeshTls::new(trust, key));
        let directory = Arc::new(Directory::new(own.record.clone()));
        let peers = PeerChannels::new(Arc::clone(&mesh_tls), directory.subscribe(), deps.tracing);

        let discovery = DiscoveryMetrics::default();
        let mut sources = sources(&config.seeds, &discovery, &deps.tracker, &deps.cancel).await;
        let mut seeds: BTreeSet<String> = sources.iter_mut().flat_map(|source| source.seeds()).collect();
        seeds.remove(&own.record.mesh_addr);
        let storage = raft_storage(dir.path());
        let starting = Starting {
            seeds: &seeds,
            own: &own,
            is_new: !storage.has_log(),
            clock: &deps.clock,
            peers: &peers,
            directory: &directory,
        };
        let has_marker = restart_marker::take(dir.path(), own.epoch).unwrap_or(false);
        let is_quick_restart = has_marker && is_epoch_stored && !starting.is_new && config.mesh_key_next.is_none();
        let mut answers = if is_quick_restart { Default::default() } else { starting.ask_seeds().await? };
        // If the seeds reject the current mesh key and a next key is configured, the fleet may have finished a key rotation
        // without this node's key file being replaced. Retry with the next key.
        if let Some(next) = config.mesh_key_next.as_ref().filter(|_| answers.refuse_our_key()) {
            mesh_tls.set_trust(FleetTrust::new(next, Some(&config.mesh_key)));
            answers = starting.ask_seeds().await?;
        }
        // A new node refuses to start if every seed refused it and one of them has a different mesh key.
        starting.judge(&answers)?;
        // Also query the members from the last checkpoint that are not seeds. They may have seen a higher epoch of this node than
        // its disk holds, or show that its clock is wrong.
        if !is_quick_restart && (!is_epoch_stored || !answers.are_conclusive()) {
            let members = storage.checkpoint(own.id()).unwrap_or_default().fleet.nodes;
            let others = members.into_values().filter(|node| node.node_id != own.id().0).map(|node| node.mesh_addr);
            let unasked = others.filter(|address| !seeds.contains(address) && *address != own.record.mesh_addr).collect();
            answers.extend(Starting { seeds: &unasked, ..starting }.ask_seeds().await?);
        }
        if let Some(seen) = answers.highest.filter(|seen| seen.boot_id != own.boot_id) {
            // A peer has seen another process of this node, so make sure that the new epoch is higher than that one's. A write
            // error can be ignored: the epoch is still raised in memory, and Raft does not start until it is stored.
            drop(counter.pass(seen.epoch));
            own.epoch = counter.epoch();
        }

        let (id, region) = (own.id(), own.record.region.as_ref().map_or(0, |region| region.id));
        let view = Arc::new(PresenceView::new(id, causeway_proto::id::RegionId(region)));
        // Correct the clock before the log is replayed and the first client arrives, because the hybrid clock that timestamps
        // claims never moves backwards.
        let clocks = answers.peer_clocks();
        view.clock().synchronise(crate::watch::micros((deps.clock)()), clocks.correction_us());
        let owner_log = OwnerLog::new(id, own.epoch, own.boot_id, Arc::clone(&view));
        let (tracker, cancel) = (&deps.tracker, &deps.cancel);
        let sender = v1::RaftSender { epoch: own.epoch.0, boot_id: own.boot_id.0.to_vec().into() };
        let consensus = Consensus::open(
            storage,
            counter,
            !seeds.is_empty(),
            id,
            sender,
            config.profile,
            Arc::clone(&view),
            peers.clone(),
            tracker,
            cancel,
        )
        .await?;
        let served_map = ServedMap::new(MapFile::new(dir.derp_map_file()), &own.record, config.standalone);
        let fleet = Arc::new(Fleet::new(own, &deps, dir, consensus, Arc::clone(&directory), peers, view, owner_log, &config));
        if answers.show_eviction(&fleet) {
            return Err(StartError::Evicted);
        }
        fleet.joining.restrict_to(rejoin_through);

        let metrics = ControlMetrics {
            watch: WatchMetrics::default(),
            calls_refused: CallsRefused::default(),
            discovery,
            fleet: Arc::clone(&fleet),
        };
        let follower = follower(&fleet, &metrics.watch, &deps).with_clocks(clocks);
        let derp_map = start_tasks(&fleet, &config, sources, &mesh_tls, follower, served_map, &deps);
        Ok(handles(fleet, mesh_tls, metrics, derp_map, &deps))
    }
}

fn describe_ourselves(config: &Config, key: &NodeKey, counter: &EpochCounter) -> Result<Own, StartError> {
    let identity = key.identity();
    let mut boot_id = BootId::default();
    rand::rng().fill_bytes(&mut boot_id.0);
    let mut record = config.record.clone();
    record.node_id = identity.node_id.0;
    record.public_key = identity.public_key.to_vec().into();
    record.name.clone_from(&config.name);
    record.voter_eligible = config.voter_eligible;
    check_record(&record).map_err(|expected| StartError::Config { field: "record", expected: expected.to_owned() })?;
    Ok(Own { identity, record, epoch: counter.epoch(), boot_id })
}

fn follower(fleet: &Arc<Fleet>, metrics: &WatchMetrics, deps: &Deps) -> Follower {
    let (view, usability, receiver) = (Arc::clone(&fleet.view), Arc::clone(&fleet.usability), Arc::clone(fleet));
    Follower::new(view, usability, Arc::new(fleet.peers.clone()), Arc::clone(&deps.clock), metrics.clone())
        .with_levels(Arc::clone(&fleet.levels))
        .with_reports(move |report, clock_us| receiver.take_streamed_report(report, clock_us))
}

fn start_tasks(
    fleet: &Arc<Fleet>,
    config: &Config,
    sources: Vec<Box<dyn crate::base::discovery::Discovery>>,
    mesh_tls: &Arc<MeshTls>,
    follower: Follower,
    served_map: ServedMap,
    deps: &Deps,
) -> watch::Receiver<Option<Arc<DerpMap>>> {
    let (tracker, cancel) = (&deps.tracker, &deps.cancel);
    let nodes = fleet.directory.subscribe();
    spawn(tracker, follow_all(Arc::new(follower), Arc::clone(&fleet.view), nodes, tracker.clone(), cancel.clone()));
    spawn(tracker, follow_state(Arc::clone(fleet), Arc::clone(mesh_tls), cancel.clone()));
    spawn(tracker, sweep_presence(Arc::clone(&fleet.view), cancel.clone()));
    spawn(tracker, stop_when_superseded(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::meet_and_join(Arc::clone(fleet), sources, cancel.clone()));
    spawn(tracker, fleet::send_heartbeats(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::drive_fences(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::keep_members(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::keep_leases(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::exchange_reports(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::propose_own_log(Arc::clone(fleet), deps.tracing, cancel.clone()));
    spawn(tracker, fleet::keep_leader_connected(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::change_mesh_keys(Arc::clone(fleet), Arc::clone(mesh_tls), cancel.clone()));
    spawn(tracker, fleet::keep_records_readable(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, fleet::allow_all_spaces(Arc::clone(fleet), cancel.clone()));
    spawn(tracker, log_outages(Status { fleet: Arc::clone(fleet) }, cancel.clone()));
    if config.standalone {
        spawn(tracker, fleet::keep_standalone_formed(Arc::clone(fleet), cancel.clone()));
    }
    spawn(tracker, keep_map_listing(Arc::clone(fleet), cancel.clone()));
    let derp_map = served_map.subscribe();
    spawn(tracker, served_map.follow(fleet.consensus.machine().subscribe(), cancel.clone()));
    derp_map
}

fn handles(
    fleet: Arc<Fleet>,
    mesh_tls: Arc<MeshTls>,
    metrics: ControlMetrics,
    derp_map: watch::Receiver<Option<Arc<DerpMap>>>,
    deps: &Deps,
) -> Handles {
    let watch_service = WatchService::new(
        fleet.owner_log.clone(),
        Arc::clone(&fleet.view),
        Arc::clone(&fleet.usability),
        Arc::clone(&deps.clock),
        metrics.watch.clone(),
        deps.cancel.clone(),
        fleet.ticker,
    );
    let refused = metrics.calls_refused.clone();
    let known = Arc::clone(&fleet);
    let is_newest = Arc::new(move |node, epoch, boot_id| known.incarnations.is_newest(node, Incarnation { epoch, boot_id }));
    let reader = Arc::clone(&fleet);
    let check_reader = move |request: tonic::Request<()>| reader.check_presence_reader(&request).map(|()| request);
    let routes = Routes::new(FleetService::new(Arc::clone(&fleet), refused.clone()).into_server())
        .add_service(fleet.consensus.service(refused, is_newest, deps.cancel.clone()).into_server())
        .add_service(PeerService::server(Arc::clone(&fleet)))
        .add_service(InterceptedService::new(watch_service.into_server(), check_reader));
    Handles {
        identity: fleet.own.identity,
        epoch: fleet.own.epoch,
        boot_id: fleet.own.boot_id,
        view: Arc::clone(&fleet.view),
        owner_log: fleet.owner_log.clone(),
        nodes: fleet.directory.subscribe(),
        derp_map,
        mesh_tls,
        mesh_keys: fleet.rotation.keys().clone(),
        usability: Arc::clone(&fleet.usability),
        peers: fleet.peers.clone(),
        routes,
        status: Status { fleet: Arc::clone(&fleet) },
        admin: Admin { fleet: Arc::clone(&fleet), signed: None },
        tx3_identities: Secrets::new(Arc::clone(&fleet), TX3),
        metrics,
        fatal: fleet.fatal.subscribe(),
    }
}

/// Propagates the applied Raft state to the node set and to the TLS configuration.
async fn follow_state(fleet: Arc<Fleet>, mesh_tls: Arc<MeshTls>, cancel: tokio_util::sync::CancellationToken) {
    let mut changes = fleet.consensus.machine().subscribe();
    changes.mark_changed();
    while let Some(Ok(())) = cancel.run_until_cancelled(changes.changed()).await {
        let view = Arc::clone(&changes.borrow_and_update());
        let evicted: BTreeSet<NodeId> =
            view.fleet.evicted.keys().copied().filter(|node| view.fleet.is_evicted_by_name(*node)).collect();
        if evicted.contains(&fleet.own.id()) {
            fleet.encounter(fleet.own.id(), fleet::Presented::Eviction);
        }
        if let Err(too_new) = TooNew::check(view.fleet.level()) {
            fleet.fatal.raise(too_new.into());
        }
        mesh_tls.set_evicted(evicted);
        fleet.directory.update(view);
    }
}

/// Runs `PresenceView::sweep` on a blocking thread whenever the view has work for it.
async fn sweep_presence(view: Arc<PresenceView>, cancel: tokio_util::sync::CancellationToken) {
    while cancel.run_until_cancelled(view.sweep_needed()).await.is_some() {
        let view = Arc::clone(&view);
        if crate::base::platform::blocking(move || view.sweep()).await.is_err() {
            return;
        }
    }
}

/// Stops the process when the presence view shows a higher epoch for this node's ID, which means that another process has taken
/// over its identity.
async fn stop_when_superseded(fleet: Arc<Fleet>, cancel: tokio_util::sync::CancellationToken) {
    let mut superseded = fleet.view.superseded();
    let seen = cancel.run_until_cancelled(superseded.wait_for(Option::is_some)).await;
    if let Some(Ok(seen)) = seen
        && let Some(theirs) = *seen
    {
        fleet.fatal.raise(Fatal::OwnEpochSuperseded { ours: fleet.own.epoch, theirs });
    }
}
