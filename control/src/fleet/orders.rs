//! Verifies orders, which are changes that an operator has signed. The leader trusts the signature, not the node that forwards
//! it.
//!
//! Any node may therefore forward an order, and the mesh key alone is not enough to act as an operator.
//!
//! An order is single-use and expires after a few minutes. Raft stores its ID until after it has expired, so that no later leader
//! accepts it again.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::id::NodeId;
use causeway_proto::time::whole_us;
use causeway_proto::tx3::CertDigest;
use causeway_rpc::order::NOT_AUTHORISED;
use causeway_rpc::v1;
use causeway_rpc::v1::change_request::Change;
use causeway_rpc::v1::order::Wish;
use causeway_rpc::v1::raft_command::Command as Kind;
use causeway_rpc::wire::tunnels::{TunnelOrder, tunnel_change};
use prost::Message;
use sha2::{Digest, Sha256};

use super::Fleet;
use super::bootstrap::{access_wanted, named_voters};
use crate::base::identity::signer;
use crate::base::level::Feature;
use crate::fleet::error::AdminError;
use crate::fleet::records::{record, tokens, tunnels};
use crate::fleet::verdict::Reach;
use crate::raft::fleet_state::FleetState;

/// How long an order is valid. It allows for transit time and for clock skew on the signing machine, which is often a laptop.
const AGE_MAX: Duration = Duration::from_secs(300);
/// How long a used order is stored: twice its validity, because a later leader's clock may differ.
const REMEMBERED: Duration = Duration::from_secs(600);
/// Maximum number of used orders that are stored at a time.
const REMEMBERED_MAX: usize = 1024;

/// The hint for an operator whose change lacks a required signature.
const HOW_TO_SIGN: &str = "this change must be signed by an operator: pass a certificate with the role `operator` and its key \
                           (--cert FILE --key FILE, or CAUSEWAY_CERT and CAUSEWAY_KEY)";

const LOCKED_OUT: &str = "this change would invalidate your own certificate and lock all operators out: keep the current CA with \
                          --keep-operator-ca, then remove it using a certificate from the new CA";

/// An order with a verified signature.
#[derive(Debug)]
pub(crate) struct Order {
    id: Bytes,
    signed_at_us: u64,
    request: Request,
    /// The operator's name, from the certificate.
    pub(crate) who: String,
}

/// What an order asks for.
#[derive(Debug)]
enum Request {
    Fleet(Box<Wish>),
    Tunnels(tunnel_change::Action),
}

fn unauthorised(why: impl std::fmt::Display) -> AdminError {
    AdminError::Refused(format!("{NOT_AUTHORISED}: {why}"))
}

/// Whether a change needs a signature. Raising the level and storing a first secret never do, because the fleet
/// initiates them.
fn needs_signature(state: &FleetState, change: &Change) -> bool {
    match change {
        Change::FirstSecret(_) | Change::FeatureLevel(_) => false,
        // An operator who turns signed changes on must sign, to prove the ability to do so.
        Change::Access(access) => access.signed_changes == Some(true) || state.signed_changes,
        // Cancelling an eviction needs no signature of its own, because it is part of an undrain.
        Change::Lease(lease) if cancels_eviction(state, lease) => false,
        Change::Tokens(change) if tokens::is_redemption(change) => false,
        _ => state.signed_changes,
    }
}

fn cancels_eviction(state: &FleetState, lease: &v1::Lease) -> bool {
    !lease.reason().is_permanent() && state.leases.get(&NodeId(lease.node_id)).is_some_and(|held| held.reason().is_permanent())
}

impl Fleet {
    /// Verifies the signed order for a change. `None` if the change proceeds as unsigned.
    ///
    /// # Errors
    /// [`AdminError::Refused`] if the signature is not valid for this change, or a required one is missing.
    pub(super) fn order_for(&self, change: &Change, signed: Option<&v1::SignedOrder>) -> Result<Option<Order>, AdminError> {
        let state = Arc::clone(&self.consensus.machine().subscribe().borrow().fleet);
        let needed = needs_signature(&state, change);
        // Below `Feature::SignedChanges`, the fleet may have nodes that ignore signatures, so an optional signature is ignored
        // here too.
        let Some(signed) = signed.filter(|_| needed || state.level() >= Feature::SignedChanges.level()) else {
            return if needed { Err(unauthorised(HOW_TO_SIGN)) } else { Ok(None) };
        };
        // Without a CA a signature proves nothing, so the change counts as unsigned and only a voter may forward it.
        let has_operators = state.signed_changes || state.operator_cas().next().is_some();
        let order = has_operators.then(|| self.read_order(&state, signed)).transpose()?;
        if order.as_ref().is_some_and(|order| !self.wants(&state, &order.request, change)) {
            return Err(unauthorised("the signature is for a different change"));
        }
        if let Change::Access(access) = change {
            let mut after = FleetState::clone(&state);
            after.grow(access);
            let cas: Vec<&Bytes> = after.operator_cas().collect();
            if after.signed_changes
                && let Err(error) = signer(signed, &cas, (self.clock.0)())
            {
                return Err(if has_operators { unauthorised(LOCKED_OUT) } else { unauthorised(error) });
            }
        }
        Ok(order)
    }

    /// Decodes an order, and checks that an operator of this fleet signed it recently.
    fn read_order(&self, state: &FleetState, signed: &v1::SignedOrder) -> Result<Order, AdminError> {
        let cas: Vec<&Bytes> = state.operator_cas().collect();
        let who = signer(signed, &cas, (self.clock.0)()).map_err(unauthorised)?;
        let order = v1::Order::decode(signed.order.as_ref()).map_err(|_| unauthorised("the signed request is malformed"))?;
        if order.fleet_id != state.fleet_id {
            return Err(unauthorised("the request was signed for another fleet"));
        }
        let (now, signed_at_us) = (self.now_us(), order.signed_at_us);
        if signed_at_us.abs_diff(now) > whole_us(AGE_MAX) {
            let when = if signed_at_us < now { "ago" } else { "in the future" };
            return Err(unauthorised(format!(
                "by the clock of node `{}` the request was signed {} s {when}, and the limit is {} s: correct the clock of \
                 the machine that signs",
                self.own.record.name,
                signed_at_us.abs_diff(now) / 1_000_000,
                AGE_MAX.as_secs()
            )));
        }
        let tunnels = || TunnelOrder::decode(signed.order.as_ref()).ok()?.change?.action.map(Request::Tunnels);
        let request = order.wish.map(|wish| Request::Fleet(Box::new(wish))).or_else(tunnels);
        let request =
            request.ok_or_else(|| unauthorised("the signed request comes from a newer release: upgrade the nodes first"))?;
        let id = Bytes::copy_from_slice(&Sha256::digest(&signed.order)[..16]);
        Ok(Order { id, signed_at_us, request, who })
    }

    /// Whether `change` is what the operator signed. Node names are resolved here, so that the forwarding node cannot substitute
    /// another node.
    fn wants(&self, state: &FleetState, request: &Request, change: &Change) -> bool {
        let wish = match request {
            Request::Fleet(wish) => &**wish,
            Request::Tunnels(action) => {
                return match (action, change) {
                    (tunnel_change::Action::Invite(new), Change::InvitationExpiry(record)) => tunnels::record_of(new) == *record,
                    _ => tunnels::change_for(action) == *change,
                };
            }
        };
        let nodes = self.directory.nodes();
        let listed = |name: &str| nodes.only(name, |node| self.reach(node) == Reach::Direct).ok().map(|node| node.id());
        let is = |name: &str, id: u64| listed(name).or_else(|| self.find_given_up(name)) == Some(NodeId(id));
        let may_go = |evict: &v1::EvictNodeRequest, id: u64| {
            is(&evict.node, id) && (evict.even_if_alive || self.reach(NodeId(id)) < Reach::Direct)
        };
        match (wish, change) {
            (Wish::EvictNode(evict), Change::EvictNode(id)) => may_go(evict, *id),
            (Wish::EvictNode(evict), Change::EvictAtAnyCost(id)) => evict.lose_quorum && may_go(evict, *id),
            (Wish::SetDerpMapSettings(set), Change::DerpMap(settings)) => !set.dry_run && set.settings.as_ref() == Some(settings),
            (Wish::InitCluster(asked), Change::Access(access)) => asked.change_access && access_wanted(state, asked) == *access,
            (Wish::InitCluster(asked), Change::Voters(voters)) => {
                let wanted = named_voters(&nodes, &asked.voters, |node| self.reach(node) == Reach::Direct);
                asked.change_voters && wanted.is_ok_and(|wanted| wanted.iter().map(|id| id.0).eq(voters.node_ids.iter().copied()))
            }
            (Wish::DrainNode(asked), Change::Lease(lease)) => {
                // A lease that removes the node permanently must match the signed reason. Otherwise a node could turn a signed
                // drain into an eviction.
                let is_signed_kind = asked.drain.as_ref().is_some_and(|drain| drain.reason() == lease.reason());
                is(&asked.node, lease.node_id) && (is_signed_kind || !lease.reason().is_permanent())
            }
            (Wish::ChangeTx3Certificates(asked), Change::Secret(secret)) => asked.add && secret.kind == record::TX3,
            (Wish::ChangeTx3Certificates(asked), Change::DropSecret(dropped)) => {
                let wanted = <[u8; 32]>::try_from(asked.remove.as_ref()).map(CertDigest::from_bytes);
                dropped.kind == record::TX3 && wanted.is_ok_and(|wanted| wanted.to_string() == dropped.name)
            }
            (Wish::ChangeWebhook(digest), Change::Secret(secret)) => {
                secret.kind == record::WEBHOOK
                    && self.records.unseal(secret).is_some_and(|url| *digest == Sha256::digest(url)[..])
            }
            (Wish::ChangeWebhook(digest), Change::DropSecret(dropped)) => {
                dropped.kind == record::WEBHOOK && *digest == Sha256::digest("")[..]
            }
            (Wish::ApplyPolicy(digest), Change::Policy(draft)) => *digest == Sha256::digest(draft.encode_to_vec())[..],
            (Wish::ChangeTokens(digest), Change::Tokens(change)) => *digest == Sha256::digest(change.encode_to_vec())[..],
            (Wish::Restore(digest), Change::Restore(items)) => *digest == Sha256::digest(items.encode_to_vec())[..],
            _ => false,
        }
    }

    /// The log command that marks an order as used.
    pub(super) fn note_of(&self, order: &Order) -> Kind {
        let forget_before_us = self.forget_before_us();
        Kind::NoteOrder(v1::NoteOrder { id: order.id.clone(), signed_at_us: order.signed_at_us, forget_before_us })
    }

    /// Why an order cannot be used now, if it cannot.
    pub(super) fn is_spent(&self, order: &Order) -> Option<String> {
        let forget_before_us = self.forget_before_us();
        self.consensus.machine().read(|state| match &state.fleet.orders {
            orders if orders.contains_key(&order.id) => {
                Some("this signed request has already been used: run the command again to sign a new one".to_owned())
            }
            orders if orders.values().filter(|at| **at >= forget_before_us).count() >= REMEMBERED_MAX => {
                Some(format!("the limit of {REMEMBERED_MAX} signed changes in ten minutes is reached: try again later"))
            }
            _ => None,
        })
    }

    fn forget_before_us(&self) -> u64 {
        self.now_us().saturating_sub(whole_us(REMEMBERED))
    }

    /// The name of the operator who signed the order, if the signature is valid and recent.
    pub(crate) fn signer(&self, signed: &v1::SignedOrder) -> Option<String> {
        let state = Arc::clone(&self.consensus.machine().subscribe().borrow().fleet);
        self.read_order(&state, signed).ok().map(|order| order.who)
    }

    /// Whether an operator has signed the end of this node's drain `drain_id`. The id makes the signature single-use.
    pub(crate) fn is_undrain_ordered(&self, signed: &v1::SignedOrder, drain_id: u64) -> bool {
        let state = Arc::clone(&self.consensus.machine().subscribe().borrow().fleet);
        let cas: Vec<&Bytes> = state.operator_cas().collect();
        signer(signed, &cas, (self.clock.0)()).is_ok()
            && v1::UndrainOrder::decode(signed.order.as_ref()) == Ok(v1::UndrainOrder { node_id: self.own.id().0, drain_id })
    }

    /// Whether an operator has signed exactly this drain of this node. A drain without a lease never qualifies, because nothing
    /// would mark its order as used.
    pub(crate) fn is_ordered(&self, drain: &v1::Drain) -> bool {
        let state = Arc::clone(&self.consensus.machine().subscribe().borrow().fleet);
        let Some(signed) = drain.signed.as_ref().filter(|_| !drain.without_lease) else { return false };
        // A node of an older release drops the kind and `on_trial` when it forwards a drain, so compare without them.
        let comparable = |drain: &v1::Drain| {
            let mut drain = v1::Drain { signed: None, on_trial: false, ..drain.clone() };
            drain.normalise_reason();
            drain
        };
        let lease = Change::Lease(v1::Lease { node_id: self.own.id().0, ..v1::Lease::default() });
        self.read_order(&state, signed).is_ok_and(|order| {
            let Request::Fleet(wish) = &order.request else { return false };
            self.wants(&state, &order.request, &lease)
                && matches!(&**wish, Wish::DrainNode(asked) if asked.drain.as_ref().map(comparable) == Some(comparable(drain)))
        })
    }
}
