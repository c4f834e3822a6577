//! Classifies the fleet's tunnel invitations as valid, expiring or orphaned. Nodes and the CLI share these rules.

use std::time::Duration;

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::time::whole_us;

use crate::wire::tunnels::TunnelStatus;

/// Operators and users are warned this long before an invitation expires.
pub const EXPIRY_WARNING: Duration = Duration::from_secs(7 * 24 * 3600);

/// The expiry time given to an invitation whose network was removed. It is in the past, so every release refuses the invitation.
pub const ENDED_WITH_NETWORK: u64 = 0;

/// The most invitations that one sentence names.
const NAMED_MAX: usize = 10;

/// The network and the user of the invitation called `NETWORK/USER` or `USER`.
#[must_use]
pub fn invitation_holder(name: &str) -> (&str, &str) {
    name.split_once('/').unwrap_or((DEFAULT_NETWORK, name))
}

/// Formats a list for a message: the first `NAMED_MAX` names, then the number of the others.
#[must_use]
pub fn name_some(names: &[String]) -> String {
    if names.len() <= NAMED_MAX {
        return names.join(", ");
    }
    format!("{} and {} more", names[..NAMED_MAX].join(", "), names.len() - NAMED_MAX)
}

impl TunnelStatus {
    #[must_use]
    pub fn expiry_of(&self, name: &str) -> Option<u64> {
        self.terms.get(name)?.expires_at_us
    }

    /// The ID of the network that an invitation belongs to, or `None` if the node does not know that network.
    #[must_use]
    pub fn network_of(&self, name: &str) -> Option<&String> {
        let (network, _) = invitation_holder(name);
        self.network_ids.values().find(|id| *id == network).or_else(|| self.network_ids.get(network))
    }

    /// The invitations that have neither expired nor ended.
    pub fn valid(&self) -> impl Iterator<Item = &String> {
        self.invitations.iter().filter(|name| self.expiry_of(name).is_none_or(|at| at > self.now_us))
    }

    /// The invitations that expire within [`EXPIRY_WARNING`], the earliest first.
    #[must_use]
    pub fn expiring(&self) -> Vec<String> {
        let is_soon = |at: u64| at - self.now_us <= whole_us(EXPIRY_WARNING);
        let mut names: Vec<String> = self.valid().filter(|name| self.expiry_of(name).is_some_and(is_soon)).cloned().collect();
        names.sort_by_key(|name| self.expiry_of(name));
        names
    }

    /// The valid invitations whose network the node lacks.
    #[must_use]
    pub fn orphaned(&self) -> Vec<String> {
        if self.network_ids.is_empty() {
            return Vec::new();
        }
        self.valid().filter(|name| self.network_of(name).is_none()).cloned().collect()
    }

    /// The valid invitations that would end if only the networks with the IDs in `remaining` were left. An empty `remaining`
    /// means that the networks are unknown, and yields no invitations.
    #[must_use]
    pub fn ending(&self, remaining: &[String]) -> Vec<String> {
        if remaining.is_empty() {
            return Vec::new();
        }
        self.valid().filter(|name| self.network_of(name).is_some_and(|id| !remaining.contains(id))).cloned().collect()
    }

    #[must_use]
    pub fn expiry_warning(&self) -> Option<String> {
        let names = self.expiring();
        if names.is_empty() {
            return None;
        }
        Some(format!(
            "these invitations expire within a week: {}. To keep one, run `causeway tunnel extend NAME --expires 30d`",
            name_some(&names)
        ))
    }

    #[must_use]
    pub fn orphan_warning(&self) -> Option<String> {
        let names = self.orphaned();
        if names.is_empty() {
            return None;
        }
        Some(format!(
            "this node lacks the network of these valid invitations, and counts them for `default`: {}. If the network was \
             removed, run `causeway tunnel revoke NAME`; otherwise add it to the policy or to this node's file",
            name_some(&names)
        ))
    }
}
