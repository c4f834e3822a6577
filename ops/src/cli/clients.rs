//! Lets `presence` and `trace` take machine names. Their released types hold only keys, so they are parsed into [`ClientCommand`].

use std::str::FromStr;

use causeway_proto::key::TypedKeyError;
use causeway_proto::network::{NAME_LEN_MAX, resembles_key};
use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgMatches, Command};

use super::fleet::{PresenceCommand, Space};
use super::values::{AnyKeyArg, KeyParser};

/// The ID of the key in `presence get` and `presence watch`.
const KEY: &str = "client_key";

/// A client as typed: by key, or as `NAME` or `NETWORK/NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClientArg {
    Key(AnyKeyArg),
    Name(String),
}

impl FromStr for ClientArg {
    type Err = TypedKeyError;

    /// A mistyped key is an error rather than a name, because it may be a secret that must not be sent or shown.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_name =
            |name: &str| !name.is_empty() && name.len() <= NAME_LEN_MAX && !name.starts_with('-') && !resembles_key(name);
        text.parse().map(Self::Key).or_else(|error| is_name(text.trim()).then(|| Self::Name(text.trim().to_owned())).ok_or(error))
    }
}

/// Selects connected clients by their names. An empty field matches all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ClientFilter {
    pub(crate) user: String,
    pub(crate) network: String,
}

#[derive(Debug)]
pub(crate) enum ClientCommand {
    Get { client: ClientArg, consistent: bool, space: Space },
    Ls { node: Option<String>, region: Option<String>, limit: u32, space: Space, filter: ClientFilter },
    Watch { client: Option<ClientArg>, changes_only: bool, space: Space },
    Count { space: Space },
    Trace { src: ClientArg, dst: ClientArg },
}

impl From<PresenceCommand> for ClientCommand {
    fn from(command: PresenceCommand) -> Self {
        match command {
            PresenceCommand::Get { key, consistent, of } => {
                Self::Get { client: ClientArg::Key(key), consistent, space: of.space }
            }
            PresenceCommand::Ls { node, region, limit, of } => {
                Self::Ls { node, region, limit, space: of.space, filter: ClientFilter::default() }
            }
            PresenceCommand::Watch { key, changes_only, of } => {
                Self::Watch { client: key.map(ClientArg::Key), changes_only, space: of.space }
            }
            PresenceCommand::Count { of } => Self::Count { space: of.space },
        }
    }
}

impl ClientCommand {
    /// `None` if `root` is another command. It must have been parsed by a definition from [`accept_names`].
    pub(super) fn of(root: &ArgMatches) -> Option<Self> {
        let client = |matches: &ArgMatches, id| matches.get_one::<ClientArg>(id).cloned();
        if let Some(trace) = root.subcommand_matches("trace") {
            return Some(Self::Trace { src: client(trace, "src")?, dst: client(trace, "dst")? });
        }
        let (name, matches) = root.subcommand_matches("presence")?.subcommand()?;
        let (space, text) = (*matches.get_one("space")?, |id| matches.get_one::<String>(id).cloned());
        Some(match name {
            "get" => Self::Get { client: client(matches, KEY)?, consistent: matches.get_flag("consistent"), space },
            "ls" => {
                let filter =
                    ClientFilter { user: text("user").unwrap_or_default(), network: text("network").unwrap_or_default() };
                Self::Ls { node: text("node"), region: text("region"), limit: *matches.get_one("limit")?, space, filter }
            }
            "watch" => Self::Watch { client: client(matches, KEY), changes_only: matches.get_flag("changes_only"), space },
            _ => return None,
        })
    }
}

/// Makes the key arguments of `presence` and `trace` accept names, and adds the filters of `presence ls`.
pub(super) fn accept_names(root: Command) -> Command {
    let by_name = |command: Command| {
        command.mut_args(|arg| match arg.get_id().as_str() {
            KEY => arg.value_parser(KeyParser::<ClientArg>::new()).value_name("NAME|KEY"),
            "src" | "dst" => arg.value_parser(KeyParser::<ClientArg>::new()),
            _ => arg,
        })
    };
    let filter = |id: &'static str, help: &'static str| {
        Arg::new(id).long(id).value_name("NAME").value_parser(NonEmptyStringValueParser::new()).conflicts_with("space").help(help)
    };
    let filters =
        [filter("user", "List only the machines of this user"), filter("network", "List only the clients of this network")];
    root.mut_subcommands(|command| match command.get_name() {
        "trace" => by_name(command),
        "presence" => {
            command.mut_subcommands(|command| if command.get_name() == "ls" { command.args(&filters) } else { by_name(command) })
        }
        _ => command,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_a_name_unless_it_resembles_a_key() {
        let hex = "5c".repeat(32);
        assert!(matches!(format!("nodekey:{hex}").parse(), Ok(ClientArg::Key(_))));
        for name in ["laptop", "acme/laptop", "Ann's café", "deadbeef"] {
            assert_eq!(name.parse(), Ok(ClientArg::Name(name.to_owned())));
        }
        for mistyped in ["", "nodekey:abc", "--consistant", &format!("privkey:{hex}"), &hex[1..], &"x".repeat(256)] {
            assert!(mistyped.parse::<ClientArg>().is_err(), "{mistyped}");
        }
    }
}
