//! The released types of the command line. They lack newer commands and flags, which [`Invocation`] has.

mod convert;
mod types;

use std::ffi::OsString;

pub(crate) use convert::IntoLive;
pub use types::{
    AnyNodeCommand, BirthArgs, Cli, ClusterCommand, Command, ConnectArgs, DemoArgs, DerperArgs, DerpmapCommand, DevAction,
    DevArgs, DevNode, DevRunArgs, DrainArgs, EndArgs, EnrolArgs, ExposeArgs, Global, GoArgs, HereCommand, IdentityArgs,
    ImportCommand, LeaveArgs, LocalCommand, MachineArg, MachineCommand, MachinesArg, MeshKeyArgs, MeshKeyCommand, NodeCommand,
    OperatorCaCommand, PresenceCommand, QuicpipeCommand, RaftCommand, ReceiveArgs, RegionCommand, ReleaseArgs, RolloutArgs,
    SendArgs, StateDir, StatusArgs, TerraformCommand, TokenArgs, TurboCommand, TurboConnectArgs, TurboKeyArgs, Tx3Command,
    XdpCommand,
};

pub use crate::base::values::Role;
pub use crate::base::values::{AnyKeyArg, KeyArg, parse_duration};
pub use crate::cli::args::{Changes, Invocation, Shell};
pub use crate::observe::presence::Space;
pub use crate::operate::access::JoinPolicy;
pub use crate::operate::leave::Unreachable;
pub use crate::sandbox::options::DemoBy;
pub use crate::tunnels::tx3::options::Service;

impl Cli {
    /// Parses a command line. Exits the process after printing help, the version or a usage error.
    #[must_use]
    pub fn typed(arguments: impl Iterator<Item = OsString>) -> Self {
        crate::cli::args::parse(arguments)
    }
}
