//! Decides which of the declared servers belong to this fleet. No I/O.
//!
//! An apply marks each server by recording its owner in the inventory file. A node on an unmarked server is accepted only if it
//! is in the same fleet as the marked servers or, if none is marked, if the Terraform variables describe its whole fleet. That
//! rule covers nodes installed by earlier releases, adoption, and a lost Terraform state.

use std::collections::BTreeSet;

use causeway_proto::id::NodeId;
use causeway_rpc::v1;

use super::scope::Scope;
use super::server::{Server, Unreached};

/// Whether the server is marked as this owner's. A cloud machine or a directory always is, because Terraform created it.
pub(super) fn is_marked(scope: &Scope, server: &Server) -> bool {
    server.host.is_own() || server.found.inventory.as_ref().is_some_and(|found| scope.owner.has_marked(&found.owner))
}

/// Why the node on `server` is not this fleet's, with the remedy. `declared` are the declared servers that were read.
pub(super) fn objection(scope: &Scope, server: &Server, declared: &[Server], unreached: &[Unreached]) -> Option<String> {
    let has_own_node = |server: &Server| server.found.owner().is_some() && is_marked(scope, server);
    if server.found.is_empty() || has_own_node(server) {
        return None;
    }
    let correct_it = format!("correct {}", server.host.variable());
    if let Some(mark) = server.found.inventory.as_ref().map(|found| &found.owner).filter(|mark| scope.owner.is_other_state(mark))
    {
        if mark.name != scope.owner.name {
            return Some(format!(
                "its server belongs to the fleet {:?}: {correct_it}. If this is that fleet with a new state, apply once under its old name",
                mark.name
            ));
        }
        if !scope.may_take_over {
            return Some(format!("another Terraform state has applied the fleet {:?} there last", mark.name));
        }
    }
    let mut known: Vec<&Server> = declared.iter().filter(|other| has_own_node(other)).collect();
    if known.is_empty() {
        known = declared.iter().filter(|other| other.fleet().is_some()).collect();
        if let Some(problem) = different_fleets(&known) {
            return Some(problem);
        }
        if let Some(member) = unaccounted(scope, &declared.iter().collect::<Vec<_>>(), unreached).first() {
            return Some(format!(
                "its node is in a fleet whose {} runs at {}, which is not a declared server. If that is another fleet, {correct_it}. \
                 Otherwise {}",
                member.name,
                member.mesh_addr,
                route_remedy(&member.name)
            ));
        }
    }
    if known.is_empty() {
        let adds_servers = declared.iter().any(|other| other.found.is_empty());
        return (server.found.owner().is_some() && !server.found.is_running && adds_servers).then(|| {
            format!(
                "its node does not run, and its server does not record this fleet. If it is another fleet's, {correct_it}. Otherwise \
                 start it, or apply once without the empty servers"
            )
        });
    }
    let is_in_same_fleet = |other: &&Server| match (server.fleet(), other.fleet()) {
        (Some(one), Some(other)) => one.fleet_id == other.fleet_id,
        _ => server.found.key.as_ref().map(|key| key.expose_bytes()) == other.found.key.as_ref().map(|key| key.expose_bytes()),
    };
    (!known.iter().any(is_in_same_fleet)).then(|| format!("its server has a node of another fleet: {correct_it}"))
}

pub(super) fn route_remedy(name: &str) -> String {
    format!(
        "declare {name} on that server and apply once, so that the servers record its route; then it can be moved or removed. Or run \
         `causeway node leave {name}` on another node, and uninstall it yourself"
    )
}

pub(super) fn different_fleets(servers: &[&Server]) -> Option<String> {
    let members: Vec<(&str, &str)> =
        servers.iter().filter_map(|server| Some((server.name(), &*server.fleet()?.fleet_id))).collect();
    let fleets: BTreeSet<&str> = members.iter().map(|(_, fleet)| *fleet).collect();
    (fleets.len() > 1).then(|| {
        let members = members.iter().map(|(name, fleet)| format!("{name} in {fleet}")).collect::<Vec<_>>().join(", ");
        format!(
            "the nodes are in different fleets ({members}): correct the hosts, or merge the fleets with `causeway join` first"
        )
    })
}

/// The running members that Terraform has created or declares, but that are on none of the servers.
pub(super) fn unaccounted<'a>(scope: &Scope, servers: &[&'a Server], unreached: &[Unreached]) -> Vec<&'a v1::NodeRecord> {
    let is_marked = servers.iter().any(|server| server.found.owner().is_some() && is_marked(scope, server));
    let is_wanted = |member: &v1::NodeRecord| {
        scope.declares(&member.name) || servers.iter().any(|server| server.found.roster.0.contains(&NodeId(member.node_id)))
    };
    let is_found = |member: &v1::NodeRecord| {
        let mut namesakes = servers.iter().filter(|server| !server.found.is_empty() && server.name() == member.name);
        // Compare node IDs, because a node that was replaced while it was cut off has the same name, and may not know of its
        // eviction.
        namesakes.any(|server| match server.fleet() {
            Some(_) => server.heard().any(|known| known.node_id == member.node_id),
            None => !server.found.is_evicted,
        })
    };
    // Match an unreachable server by name only if the fleet is known to be ours, or the mesh address is declared too.
    let may_be_unreached = |member: &v1::NodeRecord| {
        unreached.iter().any(|server| server.name == member.name) && (is_marked || scope.seeds.contains(&member.mesh_addr))
    };
    let mut members: Vec<&v1::NodeRecord> = servers.iter().flat_map(|server| server.heard()).collect();
    members.retain(|member| is_wanted(member) && !is_found(member) && !may_be_unreached(member));
    members.sort_by_key(|member| (&member.name, member.node_id));
    members.dedup_by_key(|member| member.node_id);
    members
}

#[cfg(test)]
mod tests {
    use super::super::desired::tests::desired;
    use super::super::inventory::Owner;
    use super::super::server::tests::{empty, running, stopped};
    use super::*;

    fn marked(mut server: Server, name: &str, state: Option<&str>) -> Server {
        server.found.inventory.get_or_insert_default().owner = Owner { name: name.to_owned(), state: state.map(str::to_owned) };
        server
    }

    fn unmarked(mut server: Server) -> Server {
        server.found.inventory = None;
        server
    }

    /// The objection to the first server, for the fleet `f` with the state `s`.
    fn judge(servers: &[Server], unreached: &[&str]) -> String {
        let names: Vec<&str> = servers.iter().map(|server| &*server.expected).chain(unreached.iter().copied()).collect();
        let unreached: Vec<Unreached> = unreached.iter().copied().map(super::super::server::tests::unreached).collect();
        let scope = Scope { may_take_over: true, ..desired(&names).scope().expect("no directory") };
        objection(&scope, &servers[0], servers, &unreached).unwrap_or_default()
    }

    #[test]
    fn a_marked_server_follows_its_state_through_a_new_name() {
        let both = |name, state| ["a-1", "b-1"].map(|node| marked(running(node, "one", &["a-1", "b-1"]), name, state));
        assert_eq!(judge(&both("f", Some("s")), &[]), "");
        assert_eq!(judge(&both("old name", Some("s")), &[]), "");
        assert_eq!(judge(&both("f", Some("lost state")), &[]), "");
        assert_eq!(judge(&both("old name", None), &[]), "");
        assert!(
            judge(&both("production", Some("other")), &[]).contains("belongs to the fleet \"production\": correct `hosts.a-1`")
        );
    }

    #[test]
    fn nothing_is_taken_over_unasked() {
        let (scope, server) =
            (desired(&["a-1"]).scope().expect("no directory"), marked(running("a-1", "one", &["a-1"]), "f", Some("a copy")));
        let objection = objection(&scope, &server, std::slice::from_ref(&server), &[]);
        assert!(objection.is_some_and(|why| why.starts_with("another Terraform state")));
    }

    #[test]
    fn any_other_server_needs_its_whole_fleet_declared() {
        let first = || running("a-1", "one", &["a-1", "b-1"]);
        for server in [|server| unmarked(server), |server| marked(server, "f", Some("a copy of the variables"))] {
            assert_eq!(judge(&[server(first()), server(running("b-1", "one", &["a-1", "b-1"]))], &[]), "");
            assert_eq!(judge(&[server(first())], &["b-1"]), "", "it is declared at that address");
            assert!(judge(&[server(first()), empty("b-1")], &[]).contains("whose b-1 runs at"));
            assert!(judge(&[server(first())], &[]).contains("declare b-1 on that server and apply once"));
            assert!(judge(&[server(first()), server(running("b-1", "two", &["b-1"]))], &[]).contains("different fleets"));
            assert!(judge(&[server(first()), running("b-1", "two", &["b-1"])], &[]).contains("a node of another fleet"));
            assert_eq!(judge(&[server(first()), running("b-1", "one", &["b-1"])], &[]), "", "the marking was interrupted");
        }
    }

    #[test]
    fn a_stopped_node_without_a_mark_is_not_mixed_with_new_servers() {
        assert_eq!(judge(&[unmarked(stopped("a-1")), unmarked(stopped("b-1"))], &[]), "");
        assert_eq!(judge(&[stopped("a-1"), empty("b-1")], &[]), "");
        assert!(judge(&[unmarked(stopped("a-1")), empty("b-1")], &[]).contains("does not run"));
    }
}
