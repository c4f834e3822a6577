//! `causeway node`: enrolment and removal, and the other node commands.

use clap::Subcommand;

use super::fleet::NodeCommand;
use crate::operate::enrol::EnrolArgs;
use crate::operate::leave::{DrainArgs, LeaveArgs};

/// Subcommands of `causeway node`.
#[derive(Debug, Subcommand)]
pub(crate) enum AnyNodeCommand {
    /// Deliver the mesh key to a new machine.
    ///
    /// The machine must be waiting for enrolment, and must prove that it knows its nonce. The command connects only to
    /// that machine. Safe to interrupt and rerun.
    #[command(display_order = 101)]
    Enrol(EnrolArgs),
    /// Move the connected node to the other side of a split fleet.
    ///
    /// The node discards its copy of the fleet's state, restarts and joins again, usually with a new ID. It keeps its
    /// certificate, usage records and other data. This also repairs a node whose Raft log is unusable, provided that
    /// another node leads. With --token, it also admits a node that waits outside a closed fleet. Waits a minute for the
    /// node to join, or as long as --timeout says.
    #[command(display_order = 102)]
    Rejoin {
        /// Perform the rejoin; without this flag, the command only reports what would be lost.
        #[arg(long)]
        accept_loss: bool,
        /// A token from `causeway token join`, which a closed fleet requires; `-` asks for it, and @FILE reads it from a file.
        #[arg(long)]
        token: Option<String>,
    },
    /// Drain a node and remove it from the fleet permanently.
    ///
    /// Connect to NODE or to a voter. If NODE is a voter that the fleet needs, another node is promoted in its place.
    /// On the server of NODE, also deletes the copy of the mesh key that `causeway join` wrote.
    /// Safe to rerun. With --timeout, waits until no other node is under maintenance, and limits
    /// the whole operation to that time. Does nothing if CAUSEWAY_TEARDOWN=1 is set in the environment.
    #[command(display_order = 100)]
    Leave {
        /// Name or ID of the node.
        node: String,
        #[command(flatten)]
        how: DrainArgs,
        #[command(flatten)]
        machine: LeaveArgs,
    },
    /// The other node commands.
    #[command(flatten)]
    OfFleet(NodeCommand),
}
