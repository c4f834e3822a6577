//! Converts the released types to those of [`crate::cli::args`].
//!
//! A conversion parses the shortest command line of its type, and then overwrites the released fields. A newer flag therefore has the
//! default that its declaration gives it, and needs no change here.

use clap::{Args, Subcommand};

use super::types;
use crate::base::values::{AnyKeyArg, ClientArg, KeyArg};

/// The live types. Options of one engine are declared beside it.
mod args {
    pub(super) use crate::cli::args::*;
    pub(super) use crate::client::connection::Global;
    pub(super) use crate::operate::enrol::EnrolArgs;
    pub(super) use crate::operate::leave::{DrainArgs, GoArgs, LeaveArgs};
    pub(super) use crate::operate::rollout::{ReleaseArgs, RolloutArgs};
    pub(super) use crate::sandbox::options::{DemoArgs, DevRunArgs};
    pub(super) use crate::tunnels::transfer::options::{EndArgs, ReceiveArgs, SendArgs};
    pub(super) use crate::tunnels::turbo::{TurboConnectArgs, TurboKeyArgs};
    pub(super) use crate::tunnels::tx3::options::{ConnectArgs, ExposeArgs, IdentityArgs};
}

/// Converts a released value to the one that working code uses.
pub(crate) trait IntoLive<Live> {
    fn into_live(self) -> Live;
}

impl<T> IntoLive<T> for T {
    fn into_live(self) -> T {
        self
    }
}

/// `x` and `DIGEST` in `line` are placeholders for required values.
fn matches(command: clap::Command, line: &str) -> clap::ArgMatches {
    let line = line.replace("DIGEST", &"A".repeat(43));
    let matches = command.version("").no_binary_name(true).try_get_matches_from(line.split_whitespace());
    matches.unwrap_or_else(|error| panic!("a released command line is no longer accepted: {line}: {error}"))
}

fn default_args<T: Args>(line: &str) -> T {
    T::from_arg_matches(&matches(T::augment_args(clap::Command::new("causeway")), line)).expect("parsed by its own definition")
}

fn default_subcommand<T: Subcommand>(line: &str) -> T {
    T::from_arg_matches(&matches(T::augment_subcommands(clap::Command::new("causeway")), line))
        .expect("parsed by its own definition")
}

/// `Struct "shortest command line" { fields }`
macro_rules! structs {
    ($($name:ident $line:literal { $($field:ident),* })*) => {
        $(impl IntoLive<args::$name> for types::$name {
            fn into_live(self) -> args::$name {
                let Self { $($field),* } = self;
                let mut live: args::$name = default_args($line);
                $(live.$field = $field.into_live();)*
                live
            }
        })*

        #[test]
        fn the_command_line_of_every_struct_parses() {
            $(let _: args::$name = default_args($line);)*
        }
    };
}

/// `Enum [variants that wrap another type] { Variant "shortest command line" { fields } }`
macro_rules! enums {
    ($($name:ident [$($wrapper:ident),*] { $($variant:ident $line:literal { $($field:ident),* })* })*) => {
        $(impl IntoLive<args::$name> for types::$name {
            #[allow(unused_mut, irrefutable_let_patterns, reason = "a variant may have no field, or be the only one")]
            fn into_live(self) -> args::$name {
                match self {
                    $(Self::$wrapper(inner) => args::$name::$wrapper(inner.into_live()),)*
                    $(Self::$variant { $($field),* } => {
                        let mut live: args::$name = default_subcommand($line);
                        $(if let args::$name::$variant { $field: slot, .. } = &mut live {
                            *slot = $field.into_live();
                        })*
                        live
                    })*
                }
            }
        })*

        #[test]
        fn the_command_line_of_every_variant_selects_it() {
            $($(assert!(matches!(default_subcommand($line), args::$name::$variant { .. }), $line);)*)*
        }
    };
}

structs! {
    Cli "version" { global, command }
    Global "" { output, socket, endpoint, cert, key, ca, timeout }
    DrainArgs "" { why, over, wait, without_lease, even_if_crowded }
    LeaveArgs "" { ends, successor, id, unreachable, after }
    SpaceArg "" { space }
    EnrolArgs "x --internal x --incarnation 0000000000000000 --nonce-file x" { name, internal, incarnation, nonce_file, mesh_key_file, wait }
    RolloutArgs "--dry-run" { to, only, dry_run, wait, watch, over, even_if_crowded, command }
    DevArgs "" { action, run }
    DevRunArgs "" { regions, nodes_per_region, dir, ready_file, set, derp_mesh_key_file, bind }
    DevNode "x --dir x" { node, dir }
    DemoArgs "" { once, by, terraform_dir }
    StateDir "--state-dir x" { state_dir }
    StatusArgs "" { json, wait, file }
    ReleaseArgs "--release x" { release, wait, watch }
    MeshKeyArgs "--file x" { file, wait }
    GoArgs "" { successor, wait, after }
    BirthArgs "" { rebirth, release, mesh_key_file }
    MachineArg "--machine x" { machine }
    MachinesArg "--machines x" { machines }
    DerperArgs "--check" { out, check, name, region_id, region_code, data_dir, flags }
    EndArgs "" { tls_ca, token_file, relay_only }
    SendArgs "x" { file, relay, end }
    ReceiveArgs "" { code, to, relay, overwrite, end }
    IdentityArgs "" { identity }
    ExposeArgs "x:1" { services, relay, allow, identity }
    ConnectArgs "tx3:DIGEST/rst/x:1/" { address, service, listen, identity }
    TurboKeyArgs "" { identity }
    TurboConnectArgs "x:1 x" { address, service, listen, websocket, tls_ca, stock, key }
    TokenArgs "x" { subject, key_file, public_key, days, tenant, let_in, registrations, packets_per_second, bytes_per_second, tenant_registrations, tenant_packets_per_second, tenant_bytes_per_second, open_ingress }
}

enums! {
    Command [Dev, Demo, Local, Machine, Cluster, Node, Rollout, Region, Presence, Raft, Tx3, Turbo, Quicpipe, Send, Receive, OperatorCa, MeshKey, Terraform, Import] {
        Derpmap "derpmap" { command }
        Trace "trace x x" { src, dst }
        Ping "ping x" { node, count }
        Version "version" {}
        Completion "completion bash" { shell }
    }
    ClusterCommand [] {
        Init "init" { voters, join, operator_ca, expect }
        Voters "voters x" { voters }
        Access "access --join open" { join, operator_ca, keep_operator_ca, changes }
        Backup "backup x" { file }
        Restore "restore x" { file }
        Status "status" { wait }
        RaiseLevel "raise-level" {}
        Ca "ca" {}
    }
    NodeCommand [] {
        Ls "ls" {}
        Get "get" { node }
        Reload "reload" { node }
        Drain "drain x" { node, how }
        Undrain "undrain x" { node }
        Evict "evict x" { node, even_if_alive, lose_quorum }
    }
    RegionCommand [] {
        Ls "ls" {}
    }
    PresenceCommand [] {
        Get "get x" { key, consistent, of }
        Ls "ls" { node, region, limit, of }
        Watch "watch" { key, changes_only, of }
        Count "count" { of }
    }
    DerpmapCommand [] {
        Show "show" { yaml }
        Settings "settings" {}
        Apply "apply x" { file, dry_run }
        Check "check x" { source, tls_ca }
    }
    RaftCommand [] {
        Status "status" {}
        Recover "recover" { accept_loss }
    }
    AnyNodeCommand [Enrol, OfFleet] {
        Leave "leave x" { node, how, machine }
    }
    DevAction [Stop, Start, Kill] {
        Sweep "sweep --leash x --fleet x" { leash, fleet, remove }
    }
    LocalCommand [] {
        Start "start --state-dir x --config x" { state, config, leash, birth, wait }
        Region "region --state-dir x --config x" { state, config }
        Stop "stop --state-dir x --node x" { state, node, remove }
        Leave "leave --state-dir x --node x" { state, node, how }
        Teardown "teardown --state-dir x" { state }
        Rollout "rollout --state-dir x --release x" { state, how }
        Upgrade "upgrade --state-dir x --node x --release x" { state, node, release }
        MeshKey "mesh-key --state-dir x --file x" { state, key }
        List "list --state-dir x" { state }
        Init "init --state-dir x" { state, voters, operator_ca, wait }
        Derpmap "derpmap --state-dir x --settings x" { state, settings, wait }
        Status "status --state-dir x" { state, asked }
        Clean "clean --state-dir x" { state }
        Supervise "supervise --state-dir x --node x" { state, node, leash }
    }
    MachineCommand [Here] {
        Install "install --machine x --node x" { machine, node, wait }
        Configure "configure --machine x --node x" { machine, node, wait }
        Remove "remove --machine x" { machine, how }
        Init "init --machines x --voters x" { machines, voters, wait }
        Derpmap "derpmap --machines x --settings x" { machines, settings, wait }
        Rollout "rollout --machines x --release x" { machines, how }
        Upgrade "upgrade --machines x --release x --name x" { machines, release, name }
        MeshKey "mesh-key --machines x --file x" { machines, key }
        Status "status --machines x" { machines, asked }
    }
    HereCommand [] {
        Settle "settle" {}
        Vouch "vouch x" { name }
        Restart "restart" {}
        Leave "leave x" { name, how }
        Remove "remove" {}
        Supervise "supervise" {}
    }
    OperatorCaCommand [] {
        New "new --dir x" { dir, days }
        Issue "issue x --role viewer --dir x" { name, role, dir, out, days }
    }
    MeshKeyCommand [] {
        New "new x" { file }
    }
    ImportCommand [Derper] {}
    TerraformCommand [] {
        Guard "guard x" { file, allow }
    }
    Tx3Command [Expose, Connect] {
        Digest "digest" { identity }
        RelayAddress "relay-address" { here }
        Ls "ls" {}
        Get "get DIGEST" { digest }
        Kick "kick DIGEST" { digest }
        Certificates "certificates" { add, remove }
        ImportConfig "import-config x" { file, out }
    }
    TurboCommand [Connect] {
        Id "id" { key }
        Ls "ls" {}
    }
    QuicpipeCommand [Xdp, Token] {
        Ls "ls" {}
        Get "get 00000000000000000000000000000000" { registration }
        Stats "stats" {}
    }
    XdpCommand [] {
        Status "status" {}
    }
}

// The released functions take these three by reference.
impl IntoLive<args::DemoArgs> for &types::DemoArgs {
    fn into_live(self) -> args::DemoArgs {
        types::DemoArgs { terraform_dir: self.terraform_dir.clone(), ..*self }.into_live()
    }
}

impl IntoLive<args::LeaveArgs> for &types::LeaveArgs {
    fn into_live(self) -> args::LeaveArgs {
        types::LeaveArgs { id: self.id.clone(), ..*self }.into_live()
    }
}

impl IntoLive<args::EnrolArgs> for &types::EnrolArgs {
    fn into_live(self) -> args::EnrolArgs {
        types::EnrolArgs {
            name: self.name.clone(),
            internal: self.internal.clone(),
            nonce_file: self.nonce_file.clone(),
            mesh_key_file: self.mesh_key_file.clone(),
            ..*self
        }
        .into_live()
    }
}

impl IntoLive<Option<args::DevAction>> for Option<types::DevAction> {
    fn into_live(self) -> Option<args::DevAction> {
        self.map(IntoLive::into_live)
    }
}

impl IntoLive<Option<args::DerpmapCommand>> for Option<types::DerpmapCommand> {
    fn into_live(self) -> Option<args::DerpmapCommand> {
        self.map(IntoLive::into_live)
    }
}

impl IntoLive<Option<ClientArg>> for Option<AnyKeyArg> {
    fn into_live(self) -> Option<ClientArg> {
        self.map(ClientArg::Key)
    }
}

impl IntoLive<Option<Self>> for u32 {
    fn into_live(self) -> Option<Self> {
        Some(self)
    }
}

impl IntoLive<ClientArg> for AnyKeyArg {
    fn into_live(self) -> ClientArg {
        ClientArg::Key(self)
    }
}

impl IntoLive<ClientArg> for KeyArg {
    fn into_live(self) -> ClientArg {
        ClientArg::Key(AnyKeyArg { key: self, space: None })
    }
}
