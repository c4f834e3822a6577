//! The replicated state other than presence: the fleet's members, settings, secrets and leases. It is deterministic and
//! does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::v1;
use causeway_rpc::v1::raft_command::Command as Kind;

use super::map_state::MapState;
use super::policy_state::PolicyState;
use super::types::Reply;
use crate::base::level::{Feature, level_told};
use crate::presence::OWNERS_MAX;

/// Longest name of a node.
const NAME_LEN_MAX: usize = 64;
/// Longest address or host name.
const ADDR_LEN_MAX: usize = 300;

/// The fleet's state, as applied by Raft.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct FleetState {
    /// A random ID that is set when the fleet is formed, and empty until then.
    pub(crate) fleet_id: String,
    /// Whether a new node needs a join token, and not only the mesh key.
    pub(crate) join_closed: bool,
    /// Certificate of the operators' CA; empty if there is none.
    pub(crate) operator_ca: Bytes,
    /// The certificate of the previous operator CA while it is still trusted, otherwise empty.
    pub(crate) former_operator_ca: Bytes,
    /// Whether operators' changes must be signed.
    pub(crate) signed_changes: bool,
    /// Admitted nodes, each pinned to its public key.
    pub(crate) nodes: BTreeMap<NodeId, v1::NodeRecord>,
    /// The evicted nodes. They can never rejoin under the same ID.
    pub(crate) evicted: BTreeMap<NodeId, v1::NodeRecord>,
    /// The nodes in `evicted` that a recovery from lost quorum removed, but that no operator has evicted explicitly. They may
    /// still connect and relay.
    pub(crate) given_up: BTreeSet<NodeId>,
    /// The inputs of the DERP map other than the node records.
    pub(crate) derp_map: MapState,
    /// The stored feature level, or 0 if it was never raised. Read it with [`FleetState::level`].
    pub(crate) feature_level: u32,
    /// The records of the record store, in order of creation. All but the tunnel records are encrypted.
    pub(crate) secrets: Vec<v1::Secret>,
    /// The maintenance leases. Every holder is a member of the fleet.
    pub(crate) leases: BTreeMap<NodeId, v1::Lease>,
    /// The signing time of each recently used order, by [`v1::NoteOrder::id`].
    pub(crate) orders: BTreeMap<Bytes, u64>,
    pub(crate) policy: PolicyState,
}

/// Validates a node's record before it is used or stored. This is one of the [first rules](super::first_rules), so it must not
/// change.
///
/// # Errors
/// A message that names the invalid field.
pub(crate) fn check_record(record: &v1::NodeRecord) -> Result<NodeId, &'static str> {
    let public_key: [u8; 32] = record.public_key.as_ref().try_into().map_err(|_| "public_key: a key is 32 bytes")?;
    let id = NodeId::of_public_key(&public_key);
    if id.0 != record.node_id {
        return Err("node_id: must follow from public_key");
    }
    if record.name.is_empty() || record.name.len() > NAME_LEN_MAX || record.name.chars().any(char::is_control) {
        return Err("name: 1 to 64 bytes, no control characters");
    }
    if record.mesh_addr.is_empty() || record.mesh_addr.len() > ADDR_LEN_MAX {
        return Err("mesh_addr: HOST:PORT, at most 300 bytes");
    }
    let region = record.region.as_ref().ok_or("region: must be set")?;
    if region.id == 0 || region.id >= 1 << 53 || region.code.is_empty() {
        return Err("region: needs a positive id and a code");
    }
    if region.code.len() > NAME_LEN_MAX || region.name.len() > ADDR_LEN_MAX || record.version.len() > NAME_LEN_MAX {
        return Err("region, version: too long");
    }
    let relay = record.relay.as_ref().ok_or("relay: must be set")?;
    if [&relay.host_name, &relay.ipv4, &relay.ipv6, &relay.cert_name].iter().any(|text| text.len() > ADDR_LEN_MAX) {
        return Err("relay: an address is too long");
    }
    Ok(id)
}

impl FleetState {
    /// The fleet's feature level, which every current and future member supports. It never decreases.
    pub(crate) fn level(&self) -> u32 {
        level_told(self.feature_level)
    }

    /// The certificates of all CAs whose operators are trusted.
    pub(crate) fn operator_cas(&self) -> impl Iterator<Item = &Bytes> {
        [&self.operator_ca, &self.former_operator_ca].into_iter().filter(|ca| !ca.is_empty())
    }

    /// Applies a committed command other than a presence command. `is_fenced` identifies dead nodes.
    ///
    /// At level 1, older nodes check the first rules at this point, so every node must do the same to stay consistent.
    pub(crate) fn apply(&mut self, command: Kind, is_fenced: impl Fn(NodeId) -> bool) -> Reply {
        if self.level() < Feature::RulesBeforeLog.level()
            && let Err(reason) = self.check_by_first_rules(&command, is_fenced)
        {
            return Reply::Refused(reason);
        }
        let regions = self.derp_map.regions(&self.nodes);
        match command {
            Kind::Presence(_) => {}
            Kind::FormFleet(form) => self.form(&form),
            Kind::PutNode(put) => self.put_node(put.record.unwrap_or_default()),
            Kind::GrowFleet(grow) => self.grow(&grow),
            Kind::EvictNode(evict) => self.evict(NodeId(evict.node_id), evict.given_up),
            Kind::SetDerpMap(set) => self.derp_map.settings = Some(set.settings.unwrap_or_default()),
            Kind::ListNode(list) => self.list_node(NodeId(list.node_id), list.listed),
            Kind::DropRegion(dropped) => {
                self.derp_map.retired.remove(&RegionId(dropped.region_id));
            }
            Kind::RaiseLevel(raise) => self.feature_level = self.level().max(raise.feature_level),
            Kind::PutSecret(put) => self.put_secret(put.secret.unwrap_or_default()),
            Kind::DropSecret(v1::DropSecret { kind, name }) => {
                self.secrets.retain(|secret| (&secret.kind, &secret.name) != (&kind, &name));
            }
            Kind::GrantLease(grant) => self.grant_lease(grant.lease.unwrap_or_default()),
            Kind::EndLease(ended) => drop(self.leases.remove(&NodeId(ended.node_id))),
            Kind::NoteOrder(v1::NoteOrder { id, signed_at_us, forget_before_us }) => {
                self.orders.retain(|_, signed_at_us| *signed_at_us >= forget_before_us);
                self.orders.insert(id, signed_at_us);
            }
            Kind::PutPolicyPart(part) => self.policy.put_part(part),
            Kind::CommitPolicy(commit) => {
                if !self.policy.commit(commit, &mut self.secrets) {
                    return Reply::Refused("the upload of the policy was interrupted: try again".to_owned());
                }
            }
        }
        self.derp_map.retire(regions, &self.nodes);
        Reply::Applied { seq: 0 }
    }

    fn list_node(&mut self, id: NodeId, listed: bool) {
        if listed {
            self.derp_map.unlisted.remove(&id);
        } else if self.nodes.contains_key(&id) {
            self.derp_map.unlisted.insert(id);
        }
    }

    fn put_secret(&mut self, put: v1::Secret) {
        match self.secrets.iter_mut().find(|secret| (&secret.kind, &secret.name) == (&put.kind, &put.name)) {
            Some(secret) => *secret = put,
            None => self.secrets.push(put),
        }
    }

    /// Stores a lease. A renewal keeps the original start time.
    fn grant_lease(&mut self, lease: v1::Lease) {
        let id = NodeId(lease.node_id);
        if self.nodes.contains_key(&id) {
            let since_us = self.leases.get(&id).map_or(lease.since_us, |held| held.since_us);
            self.leases.insert(id, v1::Lease { since_us, ..lease });
        }
    }

    /// Forms the fleet.
    pub(crate) fn form(&mut self, command: &v1::FormFleet) {
        self.fleet_id.clone_from(&command.fleet_id);
        self.join_closed = command.join_closed;
        self.operator_ca = command.operator_ca_der.clone();
        for record in command.nodes.iter().take(OWNERS_MAX) {
            if let Ok(id) = check_record(record) {
                self.nodes.insert(id, record.clone());
            }
        }
    }

    /// Whether this is a single-node fleet whose access settings `grow` would change.
    pub(crate) fn can_grow(&self, grow: &v1::GrowFleet) -> bool {
        let changes = self.join_closed != grow.join_closed
            || (!grow.operator_ca_der.is_empty() && self.operator_ca != grow.operator_ca_der);
        !self.fleet_id.is_empty() && self.nodes.len() == 1 && self.evicted.is_empty() && changes
    }

    /// Applies new access settings: the join policy, the operator CAs, and whether changes must be signed.
    pub(crate) fn grow(&mut self, command: &v1::GrowFleet) {
        self.join_closed = command.join_closed;
        if !command.operator_ca_der.is_empty() {
            self.operator_ca = command.operator_ca_der.clone();
            self.former_operator_ca = command.former_operator_ca_der.clone();
        }
        self.signed_changes = command.signed_changes.unwrap_or(self.signed_changes);
    }

    /// The other nodes that have the same name as `record`.
    pub(super) fn namesakes(&self, record: &v1::NodeRecord) -> impl Iterator<Item = NodeId> {
        let others = self.nodes.iter().filter(|(id, node)| id.0 != record.node_id && node.name == record.name);
        others.map(|(id, _)| *id)
    }

    /// Admits a node or replaces its record.
    fn put_node(&mut self, record: v1::NodeRecord) {
        // This node replaces the dead nodes of the same name in the DERP map.
        let namesakes: Vec<NodeId> = self.namesakes(&record).collect();
        self.derp_map.unlisted.extend(namesakes);
        self.nodes.insert(NodeId(record.node_id), record);
    }

    /// Removes a node permanently. An explicit eviction overrides a removal by a recovery (`given_up`), whichever comes first.
    fn evict(&mut self, id: NodeId, given_up: bool) {
        self.leases.remove(&id);
        if let Some(record) = self.nodes.remove(&id) {
            self.evicted.insert(id, record);
            self.given_up.insert(id);
        }
        if !given_up {
            self.given_up.remove(&id);
        }
    }

    /// Whether the node was evicted explicitly, not merely removed by a recovery. Only then are its connections refused.
    pub(crate) fn is_evicted_by_name(&self, id: NodeId) -> bool {
        self.evicted.contains_key(&id) && !self.given_up.contains(&id)
    }

    pub(crate) fn to_snapshot(&self) -> v1::FleetSnapshot {
        v1::FleetSnapshot {
            fleet_id: self.fleet_id.clone(),
            join_closed: self.join_closed,
            operator_ca_der: self.operator_ca.clone(),
            nodes: self.nodes.values().cloned().collect(),
            evicted: self.evicted.values().cloned().collect(),
            given_up: self.given_up.iter().map(|node| node.0).collect(),
            derp_map: Some(self.derp_map.to_snapshot()),
            feature_level: self.feature_level,
            secrets: self.secrets.clone(),
            leases: self.leases.values().cloned().collect(),
            signed_changes: self.signed_changes,
            policies: self.policy.revisions.clone(),
            policy_parts: self.policy.parts.clone(),
            former_operator_ca_der: self.former_operator_ca.clone(),
            orders: self
                .orders
                .iter()
                .map(|(id, signed_at_us)| v1::NoteOrder { id: id.clone(), signed_at_us: *signed_at_us, forget_before_us: 0 })
                .collect(),
        }
    }

    pub(crate) fn from_snapshot(snapshot: v1::FleetSnapshot) -> Self {
        let by_id = |records: Vec<v1::NodeRecord>| records.into_iter().map(|record| (NodeId(record.node_id), record)).collect();
        Self {
            fleet_id: snapshot.fleet_id,
            join_closed: snapshot.join_closed,
            operator_ca: snapshot.operator_ca_der,
            nodes: by_id(snapshot.nodes),
            evicted: by_id(snapshot.evicted),
            given_up: snapshot.given_up.into_iter().map(NodeId).collect(),
            derp_map: MapState::from_snapshot(snapshot.derp_map.unwrap_or_default()),
            feature_level: snapshot.feature_level,
            secrets: snapshot.secrets,
            leases: snapshot.leases.into_iter().map(|lease| (NodeId(lease.node_id), lease)).collect(),
            signed_changes: snapshot.signed_changes,
            policy: PolicyState { revisions: snapshot.policies, parts: snapshot.policy_parts },
            former_operator_ca: snapshot.former_operator_ca_der,
            orders: snapshot.orders.into_iter().map(|order| (order.id, order.signed_at_us)).collect(),
        }
    }
}

#[cfg(test)]
pub(crate) fn sample_record(name: &str, region_id: u64) -> v1::NodeRecord {
    let public_key =
        crate::base::identity::NodeKey::from_seed(&<sha2::Sha256 as sha2::Digest>::digest(name).into()).identity().public_key;
    v1::NodeRecord {
        node_id: NodeId::of_public_key(&public_key).0,
        public_key: public_key.to_vec().into(),
        name: name.to_owned(),
        region: Some(v1::Region {
            id: region_id,
            code: format!("r{region_id}"),
            name: format!("Region {region_id}"),
            ..Default::default()
        }),
        mesh_addr: "127.0.0.1:1".to_owned(),
        relay: Some(v1::RelayEndpoint { host_name: "localhost".to_owned(), derp_port: 443, ..Default::default() }),
        voter_eligible: true,
        version: "0".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formed(join_closed: bool) -> FleetState {
        let mut state = FleetState::default();
        let nodes = vec![sample_record("a1", 1)];
        let form = v1::FormFleet { fleet_id: "f".to_owned(), join_closed, operator_ca_der: Bytes::new(), nodes };
        assert_eq!(state.apply(Kind::FormFleet(form), |_| false), Reply::Applied { seq: 0 });
        state
    }

    fn put(state: &mut FleetState, record: &v1::NodeRecord, is_fenced: impl Fn(NodeId) -> bool) -> Reply {
        state.apply(Kind::PutNode(v1::PutNode { record: Some(record.clone()) }), is_fenced)
    }

    fn grow(state: &mut FleetState, grow: &v1::GrowFleet) -> Reply {
        state.apply(Kind::GrowFleet(grow.clone()), |_| false)
    }

    fn evict(state: &mut FleetState, node_id: u64) -> Reply {
        state.apply(Kind::EvictNode(v1::EvictNode { node_id, given_up: false }), |_| false)
    }

    fn refused(reply: &Reply, with: &str) -> bool {
        matches!(reply, Reply::Refused(reason) if reason.contains(with))
    }

    #[test]
    fn a_fleet_is_formed_once() {
        let mut state = formed(false);
        let again = v1::FormFleet { fleet_id: "g".to_owned(), ..Default::default() };
        assert!(refused(&state.apply(Kind::FormFleet(again), |_| false), "formed already"));
        assert_eq!(state.fleet_id, "f");
    }

    #[test]
    fn nodes_join_by_policy_and_update_their_records() {
        let mut open = formed(false);
        assert_eq!(put(&mut open, &sample_record("b1", 2), |_| false), Reply::Applied { seq: 0 });
        let mut moved = sample_record("b1", 2);
        moved.mesh_addr = "127.0.0.1:2".to_owned();
        assert_eq!(put(&mut open, &moved, |_| false), Reply::Applied { seq: 0 });
        assert_eq!(open.nodes[&NodeId(moved.node_id)].mesh_addr, "127.0.0.1:2");
        let mut closed = formed(true);
        assert!(refused(&put(&mut closed, &sample_record("b1", 2), |_| false), "closed"));
        assert_eq!(put(&mut closed, &sample_record("a1", 1), |_| false), Reply::Applied { seq: 0 });
    }

    #[test]
    fn a_fleet_of_one_takes_new_settings_until_another_node_is_in() {
        let mut state = formed(true);
        let grow = v1::GrowFleet { operator_ca_der: Bytes::from_static(b"ca"), ..v1::GrowFleet::default() };
        assert_eq!(self::grow(&mut state, &grow), Reply::Applied { seq: 0 });
        assert_eq!((state.join_closed, &state.operator_ca[..]), (false, &b"ca"[..]));
        assert!(!state.can_grow(&v1::GrowFleet::default()), "no CA named, none lost");
        assert_eq!(put(&mut state, &sample_record("b1", 2), |_| false), Reply::Applied { seq: 0 });
        assert!(refused(&self::grow(&mut state, &v1::GrowFleet { join_closed: true, ..Default::default() }), "fleet of one"));
        assert!(!FleetState::default().can_grow(&grow), "nothing is formed");
    }

    #[test]
    fn false_keys_taken_names_and_evicted_nodes_are_refused() {
        let mut state = formed(false);
        let mut forged = sample_record("b1", 2);
        forged.node_id = sample_record("a1", 1).node_id;
        assert!(refused(&put(&mut state, &forged, |_| false), "must follow from public_key"));
        let mut namesake = sample_record("b1", 2);
        namesake.name = "a1".to_owned();
        assert!(refused(&put(&mut state, &namesake, |_| false), "is taken"));
        assert_eq!(put(&mut state, &namesake, |_| true), Reply::Applied { seq: 0 });
        assert_eq!(evict(&mut state, namesake.node_id), Reply::Applied { seq: 0 });
        assert!(refused(&put(&mut state, &namesake, |_| false), "evicted"));
        assert_eq!(FleetState::from_snapshot(state.to_snapshot()), state);
    }

    #[test]
    fn what_older_nodes_refuse_while_they_apply_is_refused_up_to_level_1_and_applied_as_it_stands_from_2_on() {
        let mut namesake = sample_record("b1", 2);
        namesake.name = "a1".to_owned();
        let (id, stranger) = (NodeId(namesake.node_id), 9);
        let settings = v1::DerpMapSettings { grace_s: 1_000_000, ..Default::default() };
        let commands = [
            (Kind::PutNode(v1::PutNode { record: Some(namesake) }), "the name `a1` is taken by node"),
            (Kind::EvictNode(v1::EvictNode { node_id: stranger, given_up: false }), "is not in the fleet"),
            (Kind::SetDerpMap(v1::SetDerpMap { settings: Some(settings.clone()) }), "grace_seconds: 1000000"),
            (Kind::GrowFleet(v1::GrowFleet::default()), "only a fleet of one"),
            (Kind::FormFleet(v1::FormFleet { fleet_id: "g".to_owned(), ..Default::default() }), "the fleet f is formed already"),
        ];
        let mut first = formed(false);
        let before = first.clone();
        for (command, reason) in &commands {
            let reply = first.apply(command.clone(), |_| false);
            assert!(refused(&reply, reason), "{reply:?}");
        }
        assert_eq!(first, before);

        let mut second = formed(false);
        assert_eq!(second.apply(Kind::RaiseLevel(v1::RaiseLevel { feature_level: 2 }), |_| false), Reply::Applied { seq: 0 });
        for (command, _) in &commands[..3] {
            assert_eq!(second.apply(command.clone(), |_| false), Reply::Applied { seq: 0 });
        }
        assert!(second.nodes.contains_key(&id) && second.derp_map.settings == Some(settings));
        second.apply(Kind::RaiseLevel(v1::RaiseLevel { feature_level: 1 }), |_| false);
        assert_eq!((second.level(), first.level()), (2, 1), "it never falls");
        assert_eq!(FleetState::from_snapshot(second.to_snapshot()), second);
    }

    #[test]
    fn a_lease_is_held_since_it_was_first_asked_for_and_goes_with_its_node() {
        let mut state = formed(false);
        let id = NodeId(sample_record("a1", 1).node_id);
        let grant = |state: &mut FleetState, node_id, since_us, why: &str| {
            let lease = Some(v1::Lease { node_id, since_us, why: why.to_owned(), ..Default::default() });
            state.apply(Kind::GrantLease(v1::GrantLease { lease }), |_| false);
        };
        grant(&mut state, 9, 1, "a stranger");
        assert!(state.leases.is_empty());
        grant(&mut state, id.0, 5, "a new disk");
        grant(&mut state, id.0, 7, "a new kernel");
        let held = v1::Lease { node_id: id.0, since_us: 5, why: "a new kernel".to_owned(), ..Default::default() };
        assert_eq!(state.leases, BTreeMap::from([(id, held)]));
        assert_eq!(FleetState::from_snapshot(state.to_snapshot()), state);
        let mut ended = state.clone();
        ended.apply(Kind::EndLease(v1::EndLease { node_id: id.0 }), |_| false);
        evict(&mut state, id.0);
        assert!(ended.leases.is_empty() && state.leases.is_empty());
    }

    #[test]
    fn what_operators_signed_is_remembered_for_as_long_as_it_could_be_shown_again() {
        let mut state = formed(false);
        state.apply(Kind::RaiseLevel(v1::RaiseLevel { feature_level: Feature::SignedChanges.level() }), |_| false);
        for (id, signed_at_us, forget_before_us) in [("a", 10, 0), ("b", 20, 0), ("c", 15, 15)] {
            state.apply(Kind::NoteOrder(v1::NoteOrder { id: id.into(), signed_at_us, forget_before_us }), |_| false);
        }
        assert_eq!(state.orders, BTreeMap::from([("b".into(), 20), ("c".into(), 15)]));
        let ca = |name: &'static str| Bytes::from_static(name.as_bytes());
        let change = v1::GrowFleet {
            operator_ca_der: ca("new"),
            former_operator_ca_der: ca("old"),
            signed_changes: Some(true),
            join_closed: true,
        };
        grow(&mut state, &change);
        assert_eq!(state.operator_cas().collect::<Vec<_>>(), ["new", "old"]);
        assert_eq!(FleetState::from_snapshot(state.to_snapshot()), state);
        grow(&mut state, &v1::GrowFleet { operator_ca_der: ca("new"), ..v1::GrowFleet::default() });
        assert!(state.operator_cas().eq(&[ca("new")]) && state.signed_changes);
    }

    #[test]
    fn a_node_that_takes_over_a_name_takes_the_place_in_the_derp_map_too() {
        let mut state = formed(false);
        let mut heir = sample_record("b1", 1);
        heir.name = "a1".to_owned();
        put(&mut state, &heir, |_| true);
        let listed =
            |state: &FleetState| state.derp_map.listed(&state.nodes).iter().map(|record| record.node_id).collect::<Vec<_>>();
        assert_eq!(listed(&state), [heir.node_id]);
        let dead = NodeId(sample_record("a1", 1).node_id);
        assert!(refused(
            &state.apply(Kind::ListNode(v1::ListNode { node_id: dead.0, listed: true }), |_| false),
            "under its name"
        ));
        assert_eq!(listed(&state), [heir.node_id]);
        assert_eq!(FleetState::from_snapshot(state.to_snapshot()), state);
    }
}
