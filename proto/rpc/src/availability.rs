//! Whether a node can take clients. Nodes compute their availability in `causeway_control`'s verdict, and all other
//! code interprets it through this module.

use crate::v1::Availability;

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
