//! Join and link tokens. The replicated list of secrets holds the hash and the uses of each, sealed.
//!
//! A revoked token leaves a record without a hash, so that a backup cannot restore it. The record is dropped when the list is full.

use std::time::Duration;

use causeway_proto::time::whole_us;
use causeway_proto::tunnel::ticket::{secret_hash, token_id};
use causeway_rpc::wire::tokens::token_change::Action;
use causeway_rpc::wire::tokens::{Redemption, Token, TokenChange, Use};
use causeway_rpc::wire::v1;
use causeway_rpc::wire::v1::raft_command::Command as Kind;
use prost::Message;

use super::Fleet;
use super::change::Proposed;
use crate::error::AdminError;

pub(super) const TOKEN: &str = "token";
pub(super) const TOKENS_MAX: usize = 256;
/// So many uses fit in one secret.
const USES_MAX: u32 = 32;
/// How long a use reserves its name and region ID for a node that has not joined yet.
const RESERVATION: Duration = Duration::from_secs(600);
/// How often a redemption starts over because another one was committed first.
const ATTEMPTS: u32 = USES_MAX;
const CLOSED: &str = "joining is closed: run `causeway cluster access --join open` on the fleet";

/// Whether the change is authorised by a token's secret rather than by an operator.
pub(super) const fn is_redemption(change: &TokenChange) -> bool {
    matches!(change.action, Some(Action::Redeem(_)))
}

impl Fleet {
    fn token_records(&self) -> Vec<v1::Secret> {
        self.consensus.machine().read(|state| state.fleet.secrets.iter().filter(|record| record.kind == TOKEN).cloned().collect())
    }

    pub(super) fn open_token(&self, record: &v1::Secret) -> Option<Token> {
        Token::decode(&self.secrets.unseal(record).filter(|_| record.kind == TOKEN)?[..])
            .ok()
            .filter(|token| !token.secret_hash.is_empty())
    }

    pub(crate) fn tokens(&self) -> Vec<Token> {
        self.token_records().iter().filter_map(|record| self.open_token(record)).collect()
    }

    pub(crate) fn token(&self, id: &str) -> Option<Token> {
        let is_it = |record: &&v1::Secret| record.kind == TOKEN && record.name == id;
        self.open_token(&self.consensus.machine().read(|state| state.fleet.secrets.iter().find(is_it).cloned())?)
    }

    /// Whether `record` is a token that this fleet has, or has revoked.
    pub(super) fn knows_token(&self, record: &v1::Secret) -> bool {
        let is_it = |known: &v1::Secret| known.name == record.name && self.secrets.unseal(known).is_some();
        record.kind == TOKEN && self.token_records().iter().any(is_it)
    }

    pub(crate) fn has_expired(&self, token: &Token) -> bool {
        (1..=self.now_us()).contains(&token.expires_at_us)
    }

    /// The token, and the place that the redemption would get now.
    pub(crate) fn plan_redemption(&self, redemption: &Redemption) -> Result<(Token, Use), AdminError> {
        let refuse = |why: &str| AdminError::Refused(format!("{why}: create another with `causeway token join` on the fleet"));
        let hash = secret_hash(&redemption.secret);
        let token = self.token(&token_id(&hash)).filter(|token| token.secret_hash == hash[..] && token.network.is_empty());
        let token = token.ok_or_else(|| refuse("this is not one of the fleet's join tokens"))?;
        if self.has_expired(&token) {
            return Err(refuse("the token has expired"));
        }
        if token.uses.len() >= token.uses_max as usize {
            return Err(refuse("the token is used up"));
        }
        let (is_closed, members) = self
            .consensus
            .machine()
            .read(|state| (state.fleet.join_closed, state.fleet.nodes.values().map(place_of).collect::<Vec<_>>()));
        if is_closed {
            return Err(AdminError::Refused(CLOSED.to_owned()));
        }
        let wanted = Use { at_us: self.now_us(), ..redemption.wanted.clone().unwrap_or_default() };
        // A machine that tries again gets the same place.
        let is_reserved = |other: &Use| other.host != wanted.host && wanted.at_us.abs_diff(other.at_us) < whole_us(RESERVATION);
        let reserved = self.tokens().into_iter().flat_map(|token| token.uses).filter(is_reserved);
        let taken: Vec<Use> = members.into_iter().chain(reserved).collect();
        Ok((token, assign(wanted, &taken).map_err(AdminError::Refused)?))
    }

    /// Commits the change, if this node leads.
    pub(super) async fn commit_tokens(&self, change: TokenChange) -> Result<Proposed, AdminError> {
        match change.action.ok_or_else(|| AdminError::Invalid("field action: must be set".to_owned()))? {
            Action::Create(token) => self.create_token(token).await,
            Action::Revoke(id) => self.commit(|| None, self.put_token(&Token { id, ..Token::default() })).await,
            Action::Redeem(redemption) => self.redeem(&redemption).await,
        }
    }

    async fn create_token(&self, token: Token) -> Result<Proposed, AdminError> {
        if token.secret_hash.len() != 32 || token.id != token_id(&token.secret_hash) || token.uses_max > USES_MAX {
            return Err(AdminError::Invalid(format!("expected a hash of 32 bytes, its ID, and at most {USES_MAX} uses")));
        }
        // Otherwise expired tokens stay, so that their holders learn why they are refused.
        let records = Some(self.token_records()).filter(|records| records.len() >= TOKENS_MAX).unwrap_or_default();
        let useless = records.into_iter().find(|record| self.open_token(record).is_none_or(|token| self.has_expired(&token)));
        let opening = match self.consensus.machine().read(|state| (state.fleet.join_closed, state.fleet.nodes.len())) {
            // A standalone node forms its fleet closed.
            (true, 1) if token.network.is_empty() => Some(Kind::GrowFleet(v1::GrowFleet::default())),
            (true, _) if token.network.is_empty() => return Err(AdminError::Refused(CLOSED.to_owned())),
            _ => None,
        };
        for command in
            [useless.map(|record| drop_token(record.name)), Some(self.put_token(&token)), opening].into_iter().flatten()
        {
            if let Proposed::NotLeader(leader) = self.commit(|| None, command).await? {
                return Ok(Proposed::NotLeader(leader));
            }
        }
        Ok(Proposed::Done)
    }

    async fn redeem(&self, redemption: &Redemption) -> Result<Proposed, AdminError> {
        const CONFLICT: &str = "other machines are joining at the same time: try again";
        for _ in 0..ATTEMPTS {
            let before = self.token_records();
            let (mut token, place) = self.plan_redemption(redemption)?;
            token.uses.push(place);
            match self.commit(|| (self.token_records() != before).then(|| CONFLICT.to_owned()), self.put_token(&token)).await {
                Err(AdminError::Refused(_)) => {}
                done => return done,
            }
        }
        Err(AdminError::Unavailable(CONFLICT.to_owned()))
    }

    fn put_token(&self, token: &Token) -> Kind {
        let record = v1::Secret { kind: TOKEN.to_owned(), name: token.id.clone(), ..v1::Secret::default() };
        Kind::PutSecret(v1::PutSecret { secret: Some(self.secrets.seal(record, &token.encode_to_vec())) })
    }
}

fn drop_token(name: String) -> Kind {
    Kind::DropSecret(v1::DropSecret { kind: TOKEN.to_owned(), name })
}

fn place_of(record: &v1::NodeRecord) -> Use {
    let region = record.region.clone().unwrap_or_default();
    Use { node: record.name.clone(), region_code: region.code, region_id: region.id, ..Use::default() }
}

/// Completes `wanted` with a free name, and with its region's ID or a free one.
fn assign(mut wanted: Use, taken: &[Use]) -> Result<Use, String> {
    if let Some(same) = taken.iter().find(|other| other.region_code.eq_ignore_ascii_case(&wanted.region_code)) {
        (wanted.region_id, wanted.region_code) = (same.region_id, same.region_code.clone());
    } else {
        // Headscale's embedded relay has 999.
        let mut ids = Some(wanted.region_id).filter(|id| *id != 0).into_iter().chain(901..999);
        let free = ids.find(|id| taken.iter().all(|other| other.region_id != *id));
        wanted.region_id = free.ok_or("the fleet has no free region ID: join one of its regions")?;
    }
    let is_free = |name: &String| taken.iter().all(|other| other.node != *name);
    if wanted.node.is_empty() {
        let prefix = wanted.region_code.to_ascii_lowercase().replace('_', "-");
        wanted.node = (1..=taken.len() + 1).map(|number| format!("{prefix}-{number}")).find(is_free).unwrap_or_default();
    } else if !is_free(&wanted.node) {
        return Err(format!(
            "the fleet has a node named {0}: choose another --name, or if this server replaces it, run `causeway node evict {0}`",
            wanted.node
        ));
    }
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(node: &str, code: &str, region_id: u64) -> Use {
        Use { node: node.to_owned(), region_code: code.to_owned(), region_id, ..Use::default() }
    }

    #[test]
    fn a_node_gets_its_regions_id_or_a_free_one() {
        let taken = [place("fra-1", "fra", 900), place("nyc-1", "nyc", 901)];
        for (wanted, expected) in [
            (place("", "FRA", 0), place("fra-2", "fra", 900)),
            (place("", "sin", 0), place("sin-1", "sin", 902)),
            (place("old", "home", 900), place("old", "home", 902)),
            (place("old", "home", 950), place("old", "home", 950)),
        ] {
            assert_eq!(assign(wanted, &taken), Ok(expected));
        }
        assert!(assign(place("nyc-1", "sin", 0), &taken).is_err());
    }
}
