//! What the workspace's tests need: the parts of a simulated fleet, and the options of the configuration and command line.

pub use crate::app::cli::Cli;
pub use crate::app::settings::FileConfig;
pub use crate::base::config::{Declaration, Declared, parse};
pub use crate::dataplane::clients::proven::ANSWER_TIME;
pub use crate::dataplane::clients::{ClientFacts, Delivery, Registration, Registry};
pub use crate::dataplane::derp_mesh::{DerperLink, Derpers};
pub use crate::dataplane::forward::links::NodeLinks;
pub use crate::dataplane::forward::{Neighbour, PacketForwarder, PacketTaker, Verdict};
pub use crate::dataplane::pump::queues::{Batch, Outbox, PumpShared, QueueLimits};
pub use crate::dataplane::router::Router;
pub use crate::dataplane::router::decide::{Action, Arrival, Claimed, Local, RouteQuery, Tables, decide};
