//! The quicpipe listener: binds the sockets, starts the relay's tasks, and handles reloads and
//! drains.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use causeway_client::quicpipe::socket::{Inbox, Port};
use causeway_proto::presence::KeySpace;
use futures::future::BoxFuture;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::NAME;
use super::admin::QuicpipeAdmin;
use super::claims::Claims;
use super::config::Quicpipe;
use super::fleet::Fleet;
use super::forwarder::{self, Forwarder};
use super::grants::Grants;
use super::http3::{Registrar, endpoint};
use super::links::{Links, MESH};
use super::metrics::QuicpipeMetrics;
use super::registrations::Registrations;
use super::tls::Tls;
use super::xdp::Xdp;
use crate::base::lifecycle::job::Job;
use crate::dataplane::limits::connections::{ConnectionGate, ConnectionLimits};
use crate::server::listener::addresses::reached_at;
use crate::server::listener::tcp::BindError;
use crate::server::protocol::context::NodeContext;
use crate::server::protocol::contract::{Door, DrainPlan, OpenDoor};

/// How often expired registrations are removed.
const SWEEP_PERIOD: Duration = Duration::from_secs(1);

/// Number of sweeps between checks for peers that have moved to another node. The check is less frequent because it needs a
/// presence lookup for each peer.
const FOLLOW_PERIODS: u32 = 5;

/// The configuration that the quicpipe listener needs.
#[derive(Debug)]
pub(crate) struct QuicpipeSettings {
    /// `[quicpipe]`.
    pub section: Quicpipe,
    /// `[limits]`, which applies to registration connections.
    pub connections: ConnectionLimits,
}

/// The quicpipe listener, bound but not yet serving.
#[derive(Debug)]
pub(crate) struct QuicpipeDoor {
    /// One socket for each core.
    sockets: Vec<UdpSocket>,
    local_addr: SocketAddr,
    settings: QuicpipeSettings,
}

/// The running quicpipe listener.
#[derive(Debug)]
pub(crate) struct OpenQuicpipeDoor {
    fleet: Arc<Fleet>,
    gate: Arc<ConnectionGate>,
}

impl Door for QuicpipeDoor {
    type Settings = QuicpipeSettings;
    type Open = OpenQuicpipeDoor;

    fn bind(settings: QuicpipeSettings) -> Result<Self, BindError> {
        let listen = settings.section.listen;
        let bound = forwarder::bind(listen);
        let (sockets, local_addr) = bound.map_err(|source| BindError::new("quicpipe.listen", listen, source))?;
        Ok(Self { sockets, local_addr, settings })
    }

    fn listeners(&self) -> Vec<(&'static str, SocketAddr)> {
        vec![(NAME, self.local_addr)]
    }

    fn open(self, node: &mut NodeContext) -> anyhow::Result<OpenQuicpipeDoor> {
        let Self { sockets, local_addr, settings: QuicpipeSettings { section: settings, connections } } = self;
        let metrics = QuicpipeMetrics::default();
        node.exporter.add(|registry| metrics.register(registry));
        let ports: Vec<_> = {
            // Register the sockets with the packet runtime, which reads them.
            let _in_runtime = node.packet.enter();
            let counted = |port: Port| Arc::new(port.observed_by(node.networks.egress().datagrams.clone()));
            sockets.into_iter().map(|socket| Port::new(socket).map(counted)).collect::<io::Result<_>>()?
        };
        let Some(first) = ports.first().cloned() else { anyhow::bail!("the quicpipe listener has no socket") };
        // Ask the fleet to allow claims on connection ids now, so that it has done so before the first peer registers.
        if let Err(why) = node.claims.may_claim(KeySpace::ConnectionId) {
            tracing::debug!(%why, "cannot claim quicpipe peers yet; they are reachable through this node only");
        }
        let (xdp, flows) = Xdp::start(&settings.xdp, local_addr.port(), settings.registrations);
        let fleet = Arc::new(Fleet {
            claims: Claims::new(node.claims.clone(), Arc::clone(&node.view)),
            streams: Arc::clone(&node.streams),
            links: Links::new(Arc::clone(&node.streams), node.packet.clone(), node.tasks.clone()),
            registrations: Registrations::new(settings.registrations, Instant::now())
                .with_flows(flows)
                .with_networks(Arc::clone(&node.networks)),
            port: Arc::clone(&first),
            xdp,
            metrics: metrics.clone(),
        });
        node.handles.register(QuicpipeAdmin(Arc::clone(&fleet)));
        take_datagrams(node, &fleet)?;
        let metered = Arc::downgrade(&fleet);
        node.networks.on_meter_update(move || {
            if let Some(fleet) = metered.upgrade() {
                fleet.count_kernel();
                fleet.registrations.meter_xdp();
            }
        });
        let inbox = Arc::new(Inbox::new(first));
        let tls = Tls { certificate: node.certificate.clone(), client_ca_file: settings.client_ca_file.clone() };
        let read = tls.stamp();
        let endpoint = {
            let _in_runtime = node.control.enter();
            endpoint(Arc::clone(&inbox), &tls)?
        };
        let (cancel, followed) = (node.tasks.cancel.clone(), endpoint.clone());
        if read.is_some() {
            let job = Job::local("reload quicpipe.client_ca_file, and keeps the previous CAs");
            node.health.add_job(&job);
            node.tasks.spawn_on(&node.control, async move {
                cancel.run_until_cancelled(tls.follow(followed, read, job)).await;
            });
        }
        let gate = ConnectionGate::new(connections);
        let registrar = Registrar {
            fleet: Arc::clone(&fleet),
            grants: Grants::new(settings.tokens()),
            metrics: metrics.clone(),
            port: local_addr.port(),
            node: node.advertise.host_name.clone(),
            idle: settings.idle,
            allow_private: settings.allow_private,
            accepting: Arc::clone(&node.accepting),
            gate: Arc::clone(&gate),
            has_certificate: node.certificate_check(),
            control: node.control.clone(),
            tasks: node.tasks.clone(),
        };
        node.tasks.spawn_on(&node.control, Arc::new(registrar).run(endpoint));
        for port in ports {
            let forwarder = Forwarder { port, fleet: Arc::clone(&fleet), inbox: Arc::clone(&inbox), metrics: metrics.clone() };
            node.tasks.spawn_on(&node.packet, forwarder.run(node.tasks.cancel.clone()));
        }
        let (cancel, swept) = (node.tasks.cancel.clone(), Arc::clone(&fleet));
        node.tasks.spawn_on(&node.control, async move {
            let mut ticks = interval(SWEEP_PERIOD);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for period in (1..=FOLLOW_PERIODS).cycle() {
                if cancel.run_until_cancelled(ticks.tick()).await.is_none() {
                    return;
                }
                swept.sweep(Instant::now());
                if period == FOLLOW_PERIODS {
                    swept.follow(Instant::now());
                }
            }
        });
        let address = reached_at(local_addr, &node.advertise.host_name);
        node.published.send_modify(|doors| drop(doors.insert(NAME.to_owned(), address)));
        Ok(OpenQuicpipeDoor { fleet, gate })
    }
}

/// Accepts the mesh streams on which other nodes forward datagrams to local peers.
fn take_datagrams(node: &mut NodeContext, fleet: &Arc<Fleet>) -> anyhow::Result<()> {
    let (fleet, tasks, packet) = (Arc::clone(fleet), node.tasks.clone(), node.packet.clone());
    node.protocols.add_streams(MESH, move |stream, peer| {
        let fleet = Arc::clone(&fleet);
        tasks.spawn_on(&packet, async move {
            let ended = fleet.serve(stream, peer.node_id).await;
            tracing::debug!(node = %peer.node_id, ?ended, "incoming quicpipe link closed");
        });
    })?;
    Ok(())
}

impl OpenDoor<QuicpipeSettings> for OpenQuicpipeDoor {
    fn reload(&self, settings: QuicpipeSettings) {
        self.gate.set_limits(settings.connections);
    }

    /// Removes the registrations without notifying the peers, which notice the silence and register
    /// at another node.
    fn let_go(&self, DrainPlan { over, .. }: DrainPlan) -> BoxFuture<'_, usize> {
        Box::pin(async move {
            let peers = self.fleet.registrations.here();
            let apart = over.div_f64(peers.len().max(1) as f64);
            for peer in peers {
                self.fleet.registrations.end(&peer, Instant::now());
                self.fleet.sync_claim(&peer);
                if !apart.is_zero() {
                    sleep(apart).await;
                }
            }
            0
        })
    }
}
