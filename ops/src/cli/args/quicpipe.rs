//! `causeway quicpipe`: the QUIC relay.

use std::path::PathBuf;

use causeway_client::quicpipe::RegistrationId;
use causeway_proto::units::Unit;
use clap::{Args, Subcommand};

use crate::base::values::{any_number, number};

/// Subcommands of `causeway quicpipe`.
#[derive(Debug, Subcommand)]
pub(crate) enum QuicpipeCommand {
    /// List all peers and the nodes where they are registered.
    Ls,
    /// Show where a peer is registered.
    Get {
        /// Registration ID of the peer (32 hex digits).
        registration: RegistrationId,
    },
    /// Show the connected node's counts of forwarded and dropped datagrams.
    Stats,
    /// Inspect in-kernel forwarding with XDP (eBPF).
    #[command(subcommand)]
    Xdp(XdpCommand),
    /// Issue a token that lets a peer register.
    Token(TokenArgs),
}

/// Subcommands of `causeway quicpipe xdp`.
#[derive(Debug, Subcommand)]
pub(crate) enum XdpCommand {
    /// Show whether XDP is active on the connected node, and its counters.
    Status,
}

/// Options of `causeway quicpipe token`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Name of the token's holder; only this subject can use its registrations.
    pub(crate) subject: String,
    /// Signing key; created with mode 0600 if missing [default: ~/.config/causeway/quicpipe-tokens.key].
    #[arg(long, value_name = "FILE")]
    pub(crate) key_file: Option<PathBuf>,
    /// Print the public key for the nodes' `quicpipe.token_keys` instead of a token.
    #[arg(long)]
    pub(crate) public_key: bool,
    /// Validity period in days.
    #[arg(long, default_value_t = 30, value_parser = number::<u64>(1..=3650))]
    pub(crate) days: u64,
    /// Tenant of the holder; peers of the same tenant can reach each other.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(crate) tenant: String,
    /// Another tenant whose peers may send to the holder's peers; repeatable.
    #[arg(long, value_name = "TENANT")]
    pub(crate) let_in: Vec<String>,
    /// Maximum number of simultaneous registrations.
    #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
    pub(crate) registrations: Option<u32>,
    /// Maximum packets per second to and from each registration.
    #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
    pub(crate) packets_per_second: Option<u32>,
    /// Maximum rate to and from each registration, in bytes per second or with a unit such as 20Mbit.
    #[arg(long, value_name = "RATE", value_parser = |text: &str| Unit::BytesPerSecond.parse(text))]
    pub(crate) bytes_per_second: Option<u64>,
    /// Maximum number of registrations of the tenant, per node.
    #[arg(long, value_name = "N", value_parser = any_number::<u32>)]
    pub(crate) tenant_registrations: Option<u32>,
    /// Maximum packets per second for the whole tenant, per node; 0 removes the limit.
    #[arg(long, value_name = "N", value_parser = any_number::<u64>)]
    pub(crate) tenant_packets_per_second: Option<u64>,
    /// Maximum rate for the whole tenant, per node, in the same form; 0 removes the limit.
    #[arg(long, value_name = "RATE", value_parser = |text: &str| Unit::BytesPerSecond.parse(text))]
    pub(crate) tenant_bytes_per_second: Option<u64>,
    /// Let unregistered senders that know a connection ID reach the holder's peers; for tests only.
    #[arg(long)]
    pub(crate) open_ingress: bool,
}
