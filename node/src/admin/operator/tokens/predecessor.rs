//! Finds the node that had a joining server's address and DERP port, so that the server can replace it (`membership.md`).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use causeway_control::MemberState;
use causeway_proto::id::NodeId;
use causeway_proto::text::one_line;
use causeway_rpc::v1::{NodeRecord, Region};
use causeway_rpc::wire::tokens::{Join, Use};
use futures::StreamExt;
use tokio::time::timeout;
use tonic::Status;

use crate::admin::operator::OperatorParts;
use crate::admin::policy::Enforcer;
use crate::admin::prober::Probes;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The most concurrent DNS lookups.
const LOOKUPS_MAX: usize = 32;

/// Where clients and other nodes reach a server.
struct Location {
    host: String,
    addresses: Vec<IpAddr>,
    /// The mesh port, or 0 if it is unknown.
    mesh_port: u32,
}

impl Location {
    async fn of(record: &NodeRecord) -> Self {
        let relay = record.relay.clone().unwrap_or_default();
        let mut addresses: Vec<IpAddr> = [&relay.ipv4, &relay.ipv6].into_iter().filter_map(|text| text.parse().ok()).collect();
        if relay.ipv4.is_empty() || addresses.is_empty() {
            addresses.extend(resolve(&relay.host_name).await);
        }
        let mesh_port = record.mesh_addr.rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or_default();
        Self { host: relay.host_name, addresses, mesh_port }
    }

    fn shares_address(&self, other: &Self) -> bool {
        self.addresses.iter().any(|address| other.addresses.contains(address))
    }

    fn shares_mesh_port(&self, other: &Self) -> bool {
        self.shares_address(other) && self.mesh_port == other.mesh_port
    }

    /// Whether both locations are the same listener, given equal DERP ports. A reverse proxy may send two names at one
    /// address to different servers.
    fn shares_listener(&self, other: &Self) -> bool {
        let has_no_name = self.host.parse::<IpAddr>().is_ok() || other.host.parse::<IpAddr>().is_ok();
        self.host.eq_ignore_ascii_case(&other.host) || (has_no_name && self.shares_address(other)) || self.shares_mesh_port(other)
    }
}

async fn resolve(host: &str) -> Vec<IpAddr> {
    match timeout(LOOKUP_TIMEOUT, causeway_dial::resolve(host, 0)).await {
        Ok(Ok(found)) => found.iter().map(|address| address.ip().to_canonical()).collect(),
        _ => Vec::new(),
    }
}

/// The nodes that have, or had, the listener of a joining server.
#[derive(Default)]
pub(super) struct Predecessors {
    /// The listener's address, as shown in messages.
    listener: String,
    /// Whether the request came from that address.
    is_from_there: bool,
    /// The members, ordered by name. There are several if an earlier replacement has failed halfway.
    members: Vec<(NodeRecord, MemberState)>,
    departed: Vec<NodeRecord>,
    /// The names of the other members.
    taken_names: Vec<String>,
}

impl Predecessors {
    pub(super) async fn find(parts: &OperatorParts, join: &Join, host: &str, sender: IpAddr) -> Self {
        let Join { derp_port, mesh_port, .. } = *join;
        let here = Location { host: host.to_owned(), addresses: resolve(host).await, mesh_port };
        let listener = format!("{host}, port {derp_port}");
        let mut found = Self { listener, is_from_there: here.addresses.contains(&sender), ..Self::default() };
        let locate = |(record, state): (NodeRecord, MemberState)| async move {
            let has_port = record.relay.as_ref().is_some_and(|relay| relay.derp_port == derp_port);
            let location = if has_port { Some(Location::of(&record).await) } else { None };
            (record, state, location)
        };
        let mut nodes = futures::stream::iter(parts.admin.member_states()).map(locate).buffered(LOOKUPS_MAX);
        while let Some((record, state, location)) = nodes.next().await {
            match (location.filter(|there| there.shares_listener(&here)), state) {
                (Some(there), MemberState::Running) if !there.shares_mesh_port(&here) => {
                    if there.shares_address(&here) {
                        // The listener is a load balancer's, so it identifies no server.
                        return Self::default();
                    }
                    found.taken_names.push(record.name);
                }
                (Some(_), MemberState::Departed) => found.departed.push(record),
                (Some(_), state) => found.members.push((record, state)),
                (None, MemberState::Departed) => {}
                (None, _) => found.taken_names.push(record.name),
            }
        }
        found
    }

    /// Makes `wanted` replace the node that had this listener, and returns that node's region.
    ///
    /// If that node has already left the fleet, its name and region are used only where `wanted` does not ask for others.
    pub(super) fn inherit_from_predecessor(&self, wanted: &mut Use) -> Result<Option<Region>, Status> {
        self.check_replaceable()?;
        wanted.replaces = self.ids();
        let named = self.members.iter().find(|(record, _)| record.name == wanted.node);
        let member = named.or_else(|| self.members.first()).map(|(record, _)| record);
        let Some(record) = member.or_else(|| self.departed.iter().find(|record| self.may_resume(record, wanted))) else {
            return Ok(None);
        };
        let region = record.region.clone().unwrap_or_default();
        wanted.node.clone_from(&record.name);
        wanted.region_code.clone_from(&region.code);
        if wanted.region_id == 0 {
            wanted.region_id = region.id;
        }
        Ok(Some(region))
    }

    fn may_resume(&self, departed: &NodeRecord, wanted: &Use) -> bool {
        let has_region = departed.region.as_ref().is_some_and(|region| region.code.eq_ignore_ascii_case(&wanted.region_code));
        (has_region || wanted.region_code.is_empty())
            && (wanted.node == departed.name || wanted.node.is_empty())
            && !self.taken_names.contains(&departed.name)
    }

    fn ids(&self) -> Vec<u64> {
        self.members.iter().map(|(record, _)| record.node_id).collect()
    }

    fn refusal(&self, member: &NodeRecord, why: &str) -> Status {
        Status::failed_precondition(format!("the fleet has node {} at {}, {why}", member.name, self.listener))
    }

    /// The refusal for a member that only an operator may remove.
    fn needs_eviction(&self, member: &NodeRecord, why: &str) -> Status {
        let id = NodeId(member.node_id);
        let remedy =
            format!("if it is gone permanently, run `causeway node evict {id}` on the fleet, and then this command again");
        self.refusal(member, &format!("{why}: {remedy}"))
    }

    fn check_replaceable(&self) -> Result<(), Status> {
        for (member, state) in &self.members {
            if let MemberState::InMaintenance(why) = state {
                return Err(
                    self.needs_eviction(member, &format!("which is in maintenance ({}) and expected back", one_line(why)))
                );
            }
            if *state == MemberState::Dead && self.taken_names.contains(&member.name) {
                return Err(self.needs_eviction(member, "whose name another server has taken"));
            }
        }
        Ok(())
    }

    /// The refusal for a member that is not fenced. Fencing takes some seconds after its server has stopped.
    pub(super) fn not_fenced(&self) -> Option<Status> {
        let (member, state) = self.members.iter().find(|(_, state)| *state != MemberState::Dead)?;
        let why = if *state == MemberState::Running {
            "which is running: give this server's own name or address, or stop that node if this server replaces it"
        } else {
            "which has stopped but is not fenced yet: try again in ten seconds"
        };
        Some(self.refusal(member, why))
    }

    /// Fails unless the join may go ahead.
    ///
    /// A request that only checks gets an offer to replace the members. The request that redeems the token must confirm that
    /// offer.
    pub(super) async fn check(&self, parts: &OperatorParts, join: &Join) -> Result<(), Status> {
        let Some((first, _)) = self.members.first() else { return Ok(()) };
        if !join.redeem {
            if join.ports.is_empty() && !self.is_from_there {
                return Err(self.needs_eviction(first, "and cannot verify that this server has that address"));
            }
            return Ok(());
        }
        if let Some(refusal) = self.not_fenced() {
            return Err(refusal);
        }
        if join.wanted.as_ref().is_none_or(|wanted| wanted.replaces != self.ids()) {
            return Err(self.refusal(first, "whose replacement is not confirmed: run this command again"));
        }
        let probes = parts.handles.get::<Probes>().unwrap_or_default();
        for (member, _) in &self.members {
            if probes.serves_in_isolation(NodeId(member.node_id)).await {
                return Err(self.refusal(member, "which is cut off from the mesh but serves clients: repair or stop it first"));
            }
        }
        Ok(())
    }
}

/// The settings that apply to a new node because of its name and region.
pub(super) fn inheritance(parts: &OperatorParts, place: &Use) -> Result<Vec<String>, Status> {
    let enforced = parts.handle::<Arc<Enforcer>>()?.enforced();
    let sections = enforced.sections.matching(&place.node, &place.region_code);
    let mut inherited: Vec<String> = sections.iter().map(|section| format!("the policy's [{section}]")).collect();
    if parts.admin.map_settings().regions.iter().any(|region| region.id == place.region_id) {
        inherited.push(format!("the map settings of region {}", place.region_id));
    }
    if !place.replaces.is_empty() || parts.admin.was_evicted(&place.node) {
        inherited.push(format!("the recorded usage of the former {}", place.node));
    }
    Ok(inherited)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_recognised_by_its_name_or_its_address() {
        let at = |host: &str, last: u8, mesh_port| Location {
            host: host.to_owned(),
            addresses: vec![[192, 0, 2, last].into()],
            mesh_port,
        };
        let old = at("a.example", 1, 7443);
        for (new, expected) in [
            (at("A.example", 2, 7443), true),
            (at("192.0.2.1", 1, 7444), true),
            (at("b.example", 1, 7443), true),
            (at("b.example", 1, 7444), false),
            (at("192.0.2.2", 2, 7443), false),
        ] {
            assert_eq!([old.shares_listener(&new), new.shares_listener(&old)], [expected; 2], "{}", new.host);
        }
    }
}
