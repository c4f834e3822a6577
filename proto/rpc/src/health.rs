//! The types of the health report. Nodes judge, in `causeway_control`'s verdict, and all other code reads the result through this
//! module. The released schema carries some states as strings, and one that this release does not know never counts as healthy.

use causeway_proto::checks::{Code, Severity};
use strum::{EnumString, IntoStaticStr};

use crate::v1::{Accepting, Availability, NodeSummary, UnseenNode, Verdict};
use crate::wire::monitor::{Finding, Health, MapLink, Node};

/// Declares the type of a string field, whose first variant is the default, and a method that reads the field.
macro_rules! states {
    ($($message:ident.$field:ident: $state:ident { $default:ident, $($other:ident),* })*) => {$(
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, EnumString, IntoStaticStr, serde::Serialize)]
        #[strum(serialize_all = "snake_case", const_into_str)]
        #[serde(rename_all = "snake_case")]
        pub enum $state { #[default] $default, $($other),* }

        impl $message {
            #[must_use]
            pub fn $field(&self) -> $state {
                self.$field.parse().unwrap_or_default()
            }
        }

        impl From<$state> for String {
            fn from(state: $state) -> Self {
                state.into_str().to_owned()
            }
        }
    )*};
}

states! {
    Health.state: FleetState { Failing, Maintenance, Healthy }
    Node.state: NodeState { Unknown, Down, Failing, Maintenance, Up }
    MapLink.state: LinkState { Unknown, Alive, Dead, Finished }
    MapLink.served: Served { Unknown, Current, Updating, Behind }
    MapLink.server: Server { Unknown, Headscale, ManagedHeadscale, HeadscalePolicy, Tailscale }
}

/// The response header of `ListPresence` that names the unseen nodes.
pub const UNSEEN_HEADER: &str = "causeway-unseen-bin";

/// Says that an answer may be incomplete. `None` if no node is unseen.
#[must_use]
pub fn caveat(unseen: &[UnseenNode]) -> Option<String> {
    let names = Vec::from_iter(unseen.iter().map(|node| node.name.as_str())).join(", ");
    (!unseen.is_empty()).then(|| format!("this node cannot see the clients of {names}"))
}

/// The error for a key without a valid claim.
#[must_use]
pub fn absence(unseen: &[UnseenNode]) -> tonic::Status {
    match caveat(unseen) {
        Some(caveat) => tonic::Status::unavailable(format!("cannot tell from here whether the key is connected: {caveat}")),
        None => tonic::Status::not_found("this key is not connected to any node of the fleet"),
    }
}

impl Finding {
    /// `None` for a code of a later release.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        Code::named(&self.code)
    }

    #[must_use]
    pub fn severity(&self) -> Severity {
        [Severity::Warning, Severity::Maintenance]
            .into_iter()
            .find(|known| known.name() == self.severity)
            .unwrap_or(Severity::Failure)
    }
}

impl NodeSummary {
    #[doc(hidden)]
    #[must_use]
    pub fn state(&self) -> NodeState {
        match self.verdict() {
            Verdict::Unknown | Verdict::Unspecified => NodeState::Unknown,
            Verdict::Failing if self.availability() == Availability::Down && self.accepting() != Accepting::Yes => {
                NodeState::Down
            }
            Verdict::Failing => NodeState::Failing,
            Verdict::Maintenance => NodeState::Maintenance,
            Verdict::Verified | Verdict::Unverified => NodeState::Up,
        }
    }
}

impl Availability {
    /// Whether the node works for its clients, even if it should get no more.
    #[must_use]
    pub fn works(self) -> bool {
        self >= Self::Maintenance
    }

    /// Whether the node can take over the clients of another node.
    #[must_use]
    pub fn takes_clients(self) -> bool {
        self >= Self::Throttled
    }
}
