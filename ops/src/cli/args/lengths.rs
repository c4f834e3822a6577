//! Rejects overlong command-line arguments before they are sent to a node.

use causeway_rpc::reason::Reason;
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command};

/// The length limit for a name or key, far above any valid one. A node's error repeats the value, and must fit in a gRPC header.
const NAME_LEN_MAX: usize = 1024;

fn limit(argument: &Arg, kind: &str) -> Option<usize> {
    let is_name = ["NAME", "NODE", "CLIENT", "KEY", "REGION", "NETWORK", "ID", "VERSION", "VOTERS", "FROM", "TO"].contains(&kind);
    if argument.get_id() == "why" { Some(Reason::LEN_MAX) } else { is_name.then_some(NAME_LEN_MAX) }
}

pub(super) fn check(command: &Command, matches: &ArgMatches) -> Result<(), clap::Error> {
    for argument in command.get_arguments() {
        let kind = argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
        let longest =
            matches.try_get_raw(argument.get_id().as_str()).into_iter().flatten().flatten().map(std::ffi::OsStr::len).max();
        if let Some((len, limit)) = longest.zip(limit(argument, kind)).filter(|(len, limit)| len > limit) {
            let name = argument.get_long().map_or_else(|| kind.to_owned(), |long| format!("--{long}"));
            return Err(clap::Error::raw(ErrorKind::ValueValidation, format!("{name} has {len} bytes: the limit is {limit}\n")));
        }
    }
    let inner = matches.subcommand().and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    inner.map_or(Ok(()), |(command, matches)| check(command, matches))
}
