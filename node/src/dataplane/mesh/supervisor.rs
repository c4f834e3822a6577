//! Maintains a link to every other node as the set of nodes changes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::Alpn;
use causeway_proto::backoff::Backoff;
use causeway_proto::id::NodeId;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::dial::dial;
use super::link::MeshLink;
use super::{Context, Mesh, connection};

/// The bounds of the exponential backoff between dials, before 50 % jitter.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A node being dialled.
struct Dialled {
    addr: String,
    link: Arc<MeshLink>,
    cancel: CancellationToken,
}

/// Keeps one link per other node until cancelled.
pub(super) async fn run(context: Context) {
    let Context { mesh, cancel, .. } = &context;
    let mut nodes = mesh.parts.nodes.clone();
    let mut dialled: HashMap<NodeId, Dialled> = HashMap::new();
    let mut keep_alive = std::pin::pin!(connection::keep_alive(mesh));
    loop {
        let wanted = wanted(mesh, &nodes.borrow_and_update());
        let leaves = |node: &NodeId, dialled: &Dialled| wanted.get(node) != Some(&dialled.addr);
        for (_, left) in dialled.extract_if(|node, dialled| leaves(node, dialled)) {
            left.cancel.cancel();
        }
        for (node, addr) in wanted {
            dialled.entry(node).or_insert_with(|| keep_link(&context, node, addr));
        }
        mesh.links.store(Arc::new(dialled.iter().map(|(node, dialled)| (*node, Arc::clone(&dialled.link))).collect()));
        tokio::select! {
            () = cancel.cancelled() => return,
            () = &mut keep_alive => return,
            Ok(()) = nodes.changed() => {}
        }
    }
}

/// The mesh address of every other node that has one.
fn wanted(mesh: &Mesh, nodes: &causeway_control::NodeSet) -> HashMap<NodeId, String> {
    let others = nodes.iter().filter(|node| node.id() != mesh.parts.own && !node.record.mesh_addr.is_empty());
    others.map(|node| (node.id(), node.record.mesh_addr.clone())).collect()
}

fn keep_link(context: &Context, node: NodeId, addr: String) -> Dialled {
    let stripes = context.mesh.parts.stripes;
    let link = Arc::new(MeshLink::new(node, stripes));
    let context = Context { cancel: context.cancel.child_token(), ..context.clone() };
    for stripe in 0..stripes {
        context.spawner.spawn(keep_stripe(context.clone(), Arc::clone(&link), addr.clone(), stripe));
    }
    Dialled { addr, link, cancel: context.cancel }
}

/// Keeps one connection of a link up.
async fn keep_stripe(context: Context, link: Arc<MeshLink>, addr: String, stripe: u8) {
    let (Context { mesh, cancel, .. }, node) = (&context, link.node);
    let mut backoff = Backoff::new(BACKOFF_MIN, BACKOFF_MAX);
    let mut has_logged_outage = false;
    loop {
        // Subscribe before dialling, because the peer may come back while the dial is still timing out.
        let retry = link.retry.notified();
        let attempt = async {
            let (io, _) = dial(&mesh.parts.tls, node, &addr, Alpn::LINK).await.map_err(|error| error.to_string())?;
            tracing::debug!(%node, stripe, "link connected");
            Ok(connection::run_dialled(io, &link, stripe, context.clone()).await)
        };
        let outcome = tokio::select! {
            () = cancel.cancelled() => return,
            outcome = attempt => outcome,
        };
        let error = match outcome {
            Ok((was_up, end)) => {
                if was_up {
                    backoff.reset();
                    has_logged_outage = false;
                }
                end.to_string()
            }
            Err(error) => {
                mesh.metrics.dial_failed();
                error
            }
        };
        // Log only the first failure of an outage at info level, because the error may change with every attempt. The node's
        // status has the latest.
        if std::mem::replace(&mut has_logged_outage, true) {
            tracing::debug!(%node, stripe, %error, "link is still down");
        } else {
            tracing::info!(%node, stripe, %error, "link is down");
        }
        *link.last_error.lock() = error;
        tokio::select! {
            () = cancel.cancelled() => return,
            () = sleep(backoff.delay().mul_f64(rand::random_range(0.5..1.5))) => backoff.advance(),
            () = retry => backoff.reset(),
        }
    }
}
