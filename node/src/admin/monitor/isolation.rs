//! Corrects the findings about a node that the control plane takes for dead, although it serves clients.
//!
//! The verdict stays, because the fleet can neither see that node's clients nor reach them.

use std::collections::BTreeSet;

use causeway_proto::checks::{Code, Finding};
use causeway_proto::id::NodeId;
use causeway_rpc::wire::v1;

/// How the remedies for dead nodes begin. The other remedies of these findings name a more specific cause, and stay.
const START_NODE: &str = "start it";
const START_VOTERS: &str = "Start or repair the voters";

const REPAIR_MESH: &str = "it accepts logins, so it is running, but the mesh is blocked in both directions. Check the firewalls of \
    both servers and `advertise.mesh`; until then, no packet passes between its clients and those of this node";
const REPAIR_MESH_FIRST: &str =
    "Repair the mesh connection to the voters that are running; `causeway raft recover` would split the fleet";

/// `isolated` are the nodes that accept logins, but whose reports do not arrive.
pub(super) fn correct(cluster: &mut v1::ClusterStatus, findings: &mut [Finding], isolated: &BTreeSet<NodeId>) {
    let has_isolated_voter = cluster.voters.iter().any(|voter| isolated.contains(&NodeId(*voter)));
    for finding in findings {
        let (code, wrong, right) = match finding.code {
            Code::NodeUnreachable if finding.node.is_some_and(|node| isolated.contains(&node)) => {
                (Code::LinkDown, START_NODE, REPAIR_MESH)
            }
            Code::NoQuorum if has_isolated_voter => (Code::NoQuorum, START_VOTERS, REPAIR_MESH_FIRST),
            _ => continue,
        };
        let Some((fault, _)) = finding.message.split_once(&format!(" {wrong}")) else { continue };
        let message = format!("{fault} {right}");
        for problem in cluster.problems.iter_mut().filter(|problem| **problem == finding.message) {
            problem.clone_from(&message);
        }
        finding.code = code;
        finding.message = message;
    }
}
