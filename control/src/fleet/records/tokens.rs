//! Stores join tokens (for new nodes) and link tokens (for `causeway link`). Each token's record holds its hash and its uses,
//! encrypted.
//!
//! A closed fleet admits a new node only if a use names its ID. Nodes before 0.7.0 ignore that field, and admit no node.
//!
//! A revoked token leaves a record without a hash, so that a backup cannot restore it. The record is dropped when the list is full.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::time::whole_us;
use causeway_proto::tunnel::ticket::{secret_hash, token_id};
use causeway_rpc::v1::raft_command::Command;
use causeway_rpc::wire::tokens::token_change::Action;
use causeway_rpc::wire::tokens::{Redemption, Token, TokenChange, Use};
use prost::Message;

use super::placement::{Past, assign, place_of};
use super::record::{self, Record, TOKEN, TOKENS_MAX};
use super::store::RecordStore;
use crate::fleet::error::AdminError;

/// Maximum number of uses of a join token: as many as fit in one record.
pub(crate) const USES_MAX: u32 = 32;
/// How long a use reserves its name and region ID for a node that has not joined yet.
const RESERVATION: Duration = Duration::from_secs(600);

/// Whether the change is authorised by a token's secret rather than by an operator.
pub(crate) const fn is_redemption(change: &TokenChange) -> bool {
    matches!(change.action, Some(Action::Redeem(_)))
}

/// A token whose expiry is 0 never expires.
pub(crate) const fn has_expired(token: &Token, now_us: u64) -> bool {
    token.expires_at_us != 0 && token.expires_at_us <= now_us
}

/// Whether this is a join token. Only the tokens of `causeway link` name a network.
pub(crate) const fn is_join_token(token: &Token) -> bool {
    token.network.is_empty()
}

fn check_usable(token: &Token, now_us: u64) -> Result<(), AdminError> {
    if has_expired(token, now_us) {
        return Err(refusal("the token has expired"));
    }
    if token.uses.len() >= token.uses_max as usize {
        return Err(refusal("the token is used up"));
    }
    Ok(())
}

fn refusal(why: &str) -> AdminError {
    AdminError::Refused(format!("{why}: create another with `causeway token join` on the fleet"))
}

impl RecordStore {
    /// All token records, including those of revoked tokens.
    pub(crate) fn token_records(&self) -> Vec<Record> {
        record::of_kind(&self.state(), TOKEN).cloned().collect()
    }

    /// Returns `None` if the token is unreadable or revoked.
    fn open_token(&self, record: &Record) -> Option<Token> {
        let value = self.unseal(record)?;
        let token = Token::decode(value.as_slice()).ok()?;
        if token.secret_hash.is_empty() { None } else { Some(token) }
    }

    /// All tokens, including those that have expired.
    pub(crate) fn tokens(&self) -> Vec<Token> {
        record::of_kind(&self.state(), TOKEN).filter_map(|record| self.open_token(record)).collect()
    }

    pub(crate) fn token(&self, id: &str) -> Option<Token> {
        self.open_token(record::find(&self.state(), TOKEN, id)?)
    }

    pub(crate) fn token_uses(&self) -> impl Iterator<Item = Use> {
        self.tokens().into_iter().flat_map(|token| token.uses)
    }

    /// Whether a use of a join token names this node.
    pub(crate) fn is_approved(&self, node: NodeId) -> bool {
        self.token_uses().any(|used| used.node_id == node.0)
    }

    /// The name and region that a committed redemption was assigned.
    pub(crate) fn recorded_use(&self, redemption: &Redemption) -> Option<Use> {
        let attempt = redemption.wanted.as_ref()?.attempt;
        self.token_uses().find(|place| place.attempt == attempt)
    }

    /// The use that the redemption would record now, and the token to add it to.
    ///
    /// A redemption without a node ID is assigned a name and a region. One with an ID approves that node, and takes the place of
    /// the use that has just reserved its name, if there is one.
    pub(crate) fn plan_redemption(&self, redemption: &Redemption, now_us: u64) -> Result<(Token, Use), AdminError> {
        let mut token = self.join_token(redemption)?;
        let wanted = Use { at_us: now_us, ..redemption.wanted.clone().unwrap_or_default() };
        let is_recent = |used: &Use| now_us.abs_diff(used.at_us) < whole_us(RESERVATION);
        if wanted.node_id == 0 {
            check_usable(&token, now_us)?;
        } else {
            let is_reservation = |used: &Use| used.node_id == 0 && used.node == wanted.node && is_recent(used);
            let Some(index) = token.uses.iter().rposition(is_reservation) else {
                return check_usable(&token, now_us).map(|()| (token, wanted));
            };
            let reserved = token.uses.remove(index);
            return Ok((token, Use { attempt: wanted.attempt, node_id: wanted.node_id, ..reserved }));
        }
        let state = self.state();
        let mut taken = Vec::new();
        for member in state.nodes.values() {
            let mut place = place_of(member);
            if wanted.replaces.contains(&member.node_id) {
                place.node.clear();
            }
            taken.push(place);
        }
        for other in self.token_uses() {
            let has_joined = state.nodes.values().chain(state.evicted.values()).any(|record| record.name == other.node);
            // Ignore reservations by the same host, so that a machine that retries gets the same name and region.
            if !has_joined && other.region_id != 0 && other.host != wanted.host && is_recent(&other) {
                taken.push(other);
            }
        }
        Ok((token, assign(wanted, &taken, &redemption.avoided_region_ids, &Past::of(&state))?))
    }

    fn join_token(&self, redemption: &Redemption) -> Result<Token, AdminError> {
        let hash = secret_hash(&redemption.secret);
        let token = self.token(&token_id(&hash)).filter(|token| token.secret_hash == hash[..] && is_join_token(token));
        token.ok_or_else(|| refusal("this is not one of the fleet's join tokens"))
    }

    pub(crate) fn commands_to_create(&self, token: &Token, now_us: u64) -> Result<Vec<Command>, AdminError> {
        if token.secret_hash.len() != 32 || token.id != token_id(&token.secret_hash) || token.uses_max > USES_MAX {
            return Err(AdminError::Invalid(format!("expected a hash of 32 bytes, its ID, and at most {USES_MAX} uses")));
        }
        let state = self.state();
        let mut commands = Vec::new();
        // Expired tokens stay while there is room, so that their holders learn why they are refused.
        if record::of_kind(&state, TOKEN).count() >= TOKENS_MAX {
            let is_useless = |record: &&Record| self.open_token(record).is_none_or(|token| has_expired(&token, now_us));
            if let Some(useless) = record::of_kind(&state, TOKEN).find(is_useless) {
                commands.push(Command::DropSecret(record::removal(TOKEN, &useless.name)));
            }
        }
        commands.push(self.put_token(token));
        Ok(commands)
    }

    /// The command that records a use of a token. It is valid only while [`Self::token_records`] is unchanged.
    pub(crate) fn command_to_redeem(&self, redemption: &Redemption, now_us: u64) -> Result<Command, AdminError> {
        let (mut token, place) = self.plan_redemption(redemption, now_us)?;
        token.uses.push(place);
        Ok(self.put_token(&token))
    }

    pub(crate) fn command_to_revoke(&self, id: String) -> Command {
        self.put_token(&Token { id, ..Token::default() })
    }

    fn put_token(&self, token: &Token) -> Command {
        record::put(self.seal(TOKEN, &token.id, &token.encode_to_vec()))
    }
}
