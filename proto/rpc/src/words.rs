//! String forms of the schema's enums. They are used in the string fields that duplicate enum fields, and in CLI output.

use crate::v1;

/// The string form of an enum value is its schema name in lower case, without the enum's prefix.
macro_rules! words {
    ($($set:ident: $prefix:literal),* $(,)?) => {$(
        impl v1::$set {
            /// Returns the string form, which is empty for `Unspecified`.
            #[must_use]
            pub fn word(self) -> String {
                let name = self.as_str_name().strip_prefix($prefix).unwrap_or_default();
                if self == Self::Unspecified { String::new() } else { name.to_ascii_lowercase() }
            }

            /// Parses the string form. Returns `Unspecified` if it is unknown.
            #[must_use]
            pub fn of_word(word: &str) -> Self {
                Self::from_str_name(&format!("{}{}", $prefix, word.to_ascii_uppercase())).unwrap_or_default()
            }

            /// Returns the string form of a value that a message carries as both a number and a string. Falls back to `word` if
            /// the number is unknown (a newer sender) or unset (a release without the enum). An unknown number without a string
            /// is returned in decimal.
            #[must_use]
            pub fn told(number: i32, word: &str) -> String {
                match Self::try_from(number) {
                    Ok(known) if known != Self::Unspecified => known.word(),
                    Err(_) if word.is_empty() => number.to_string(),
                    Ok(_) | Err(_) => word.to_owned(),
                }
            }
        }
    )*};
}

words! {
    LeaseKind: "LEASE_KIND_",
    JoinPolicy: "JOIN_POLICY_",
    RaftRole: "RAFT_ROLE_",
    RaftState: "RAFT_STATE_",
    Verdict: "VERDICT_",
    Accepting: "ACCEPTING_",
    Proof: "PROOF_",
    PresenceChangeKind: "PRESENCE_CHANGE_KIND_",
    HopRole: "HOP_ROLE_",
    HopAction: "HOP_ACTION_",
    DropReason: "DROP_REASON_",
}

impl v1::Proof {
    /// Whether no client can use a node that fails this check.
    #[must_use]
    pub const fn is_essential(self) -> bool {
        matches!(self, Self::Dns | Self::Port | Self::Tls | Self::Login | Self::Relay)
    }
}

impl v1::Lease {
    /// How long the fleet waits for a replacement: a cloud machine must be created, boot and obtain its certificate.
    pub const SUCCESSOR_MAX: std::time::Duration = std::time::Duration::from_secs(540);
}

impl v1::RolloutLock {
    /// The lock expires this long after its last renewal.
    pub const TTL: std::time::Duration = std::time::Duration::from_secs(6);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_those_of_the_first_release() {
        assert_eq!([v1::JoinPolicy::Open, v1::JoinPolicy::Closed].map(v1::JoinPolicy::word), ["open", "closed"]);
        let roles = [v1::RaftRole::Leader, v1::RaftRole::Voter, v1::RaftRole::Learner, v1::RaftRole::None];
        assert_eq!(roles.map(v1::RaftRole::word), ["leader", "voter", "learner", "none"]);
        let states = [
            v1::RaftState::Leader,
            v1::RaftState::Candidate,
            v1::RaftState::Follower,
            v1::RaftState::Learner,
            v1::RaftState::Off,
            v1::RaftState::Shutdown,
        ];
        assert_eq!(states.map(v1::RaftState::word), ["leader", "candidate", "follower", "learner", "off", "shutdown"]);
        let changes = [
            v1::PresenceChangeKind::Present,
            v1::PresenceChangeKind::Claimed,
            v1::PresenceChangeKind::Released,
            v1::PresenceChangeKind::OwnerLost,
            v1::PresenceChangeKind::OwnerBack,
            v1::PresenceChangeKind::Synced,
        ];
        let words = ["present", "claimed", "released", "owner_lost", "owner_back", "synced"];
        assert_eq!(changes.map(v1::PresenceChangeKind::word), words);
        assert_eq!(words.map(v1::PresenceChangeKind::of_word), changes);
        let roles = [v1::HopRole::Origin, v1::HopRole::Transit, v1::HopRole::Target];
        assert_eq!(roles.map(v1::HopRole::word), ["origin", "transit", "target"]);
        let actions = [v1::HopAction::Deliver, v1::HopAction::Forward, v1::HopAction::Drop];
        assert_eq!(actions.map(v1::HopAction::word), ["deliver", "forward", "drop"]);
    }

    #[test]
    fn whoever_tells_less_or_more_than_we_know_is_understood() {
        assert_eq!(v1::RaftRole::told(v1::RaftRole::Voter.into(), "voter"), "voter");
        assert_eq!(v1::RaftRole::told(0, "voter"), "voter", "a release without the enumeration");
        assert_eq!(v1::RaftRole::told(9, "witness"), "witness", "a later release");
        assert_eq!(v1::JoinPolicy::told(v1::JoinPolicy::Closed.into(), ""), "closed", "a program that tells the number alone");
        assert_eq!(v1::JoinPolicy::told(9, ""), "9", "never taken for nothing");
        assert_eq!(v1::JoinPolicy::told(0, ""), "");
        assert_eq!(v1::JoinPolicy::of_word("unspecified").word(), v1::JoinPolicy::of_word("").word());
    }
}
