//! Collects the problems of a configuration, and parses the kinds of value that many sections share.

use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use causeway_proto::derpmap::is_host_name;
use causeway_rpc::wire::policy::Content;
use hickory_resolver::proto::rr::Name;
use http::uri::Authority;
use socket2::Type;

use super::files::Files;
use super::{Cidr, Problem, RanOpen};

/// The most entries in a list of seeds, networks or names.
const LIST_LEN_MAX: usize = 256;

/// The entry of a list of permitted clients that admits all of them.
pub(crate) const EVERYBODY: &str = "everybody";

/// Longest node name.
const NAME_LEN_MAX: usize = 63;

/// Collects problems. Checking continues after an invalid field, so the values are usable only if no problem was found.
#[derive(Debug)]
pub(crate) struct Check {
    /// The node's data directory, the default location of its files.
    pub data_dir: PathBuf,
    /// The name that clients know the node by.
    pub host_name: String,
    /// The node is a fleet of one.
    pub standalone: bool,
    /// The node has the fleet's mesh key.
    pub has_mesh_key: bool,
    pub(crate) files: Files,
    pub(crate) ran_open: RanOpen,
    /// The policy that is being checked. Only its own files are read.
    pub(crate) policy: Option<Content>,
    /// If set, collects problems with files that disable only one network, and so need not stop the node from starting.
    pub(crate) tolerated: Option<Vec<Problem>>,
    pub(crate) problems: Vec<Problem>,
    pub(crate) listeners: Vec<Listening>,
}

/// An address that the node listens on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Listening {
    /// The field that names it.
    pub field: &'static str,
    /// The configured address, which is not bound yet.
    pub address: SocketAddr,
    /// TCP or UDP.
    pub kind: Type,
}

impl Check {
    /// A context for checking sections that depend on no other.
    pub(crate) fn new(files: Files) -> Self {
        let (data_dir, host_name, standalone, has_mesh_key, ran_open, policy, tolerated, problems, listeners) =
            Default::default();
        Self { data_dir, host_name, standalone, has_mesh_key, files, ran_open, policy, tolerated, problems, listeners }
    }

    /// Reports a file of one network that cannot be used.
    pub(crate) fn unusable(&mut self, field: &str, message: impl Into<String>) {
        self.tolerated.as_mut().unwrap_or(&mut self.problems).push(Problem::new(field, message));
    }

    pub(crate) fn wrong(&mut self, field: &str, message: impl Into<String>) {
        self.problems.push(Problem::new(field, message));
    }

    /// Validates a node name, which appears in messages and paths.
    pub(crate) fn name(&mut self, field: &str, text: &str) -> String {
        let good = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-' || c == '.';
        if text.is_empty() {
            self.wrong(field, "is missing: set a node name that is unique in the fleet, such as fra-1");
        } else if text.len() > NAME_LEN_MAX || !text.chars().all(good) {
            self.wrong(field, format!("invalid name `{text}`: expected 1 to {NAME_LEN_MAX} characters of a-z, 0-9, `-` and `.`"));
        }
        text.to_owned()
    }

    /// Loads a secret from the file that `field` names; `None` if it names none or there was a problem.
    pub(crate) fn secret<T, E: fmt::Display>(&mut self, field: &str, path: &str, parse: fn(&str) -> Result<T, E>) -> Option<T> {
        let path = optional_path(path)?;
        match self.files.secret(&path) {
            // The text of a secret never goes into a message.
            Ok(text) => match parse(&text) {
                Ok(secret) => return Some(secret),
                Err(error) => self.wrong(field, format!("{}: {error}", path.display())),
            },
            Err(why) => self.wrong(field, format!("{}: {why}", path.display())),
        }
        None
    }

    pub(crate) fn networks(&mut self, field: &str, networks: &[String]) -> Vec<Cidr> {
        self.list_len(field, networks.len());
        self.parsed(field, networks)
    }

    /// Parses each entry of a list. Invalid entries are reported and omitted.
    pub(crate) fn parsed<T: FromStr<Err: fmt::Display>>(&mut self, field: &str, texts: &[String]) -> Vec<T> {
        let mut parsed = Vec::new();
        for text in texts {
            match text.parse() {
                Ok(value) => parsed.push(value),
                Err(why) => self.wrong(field, format!("`{text}`: {why}")),
            }
        }
        parsed
    }

    /// Returns whether the list is within the limit.
    pub(crate) fn list_len(&mut self, field: &str, len: usize) -> bool {
        if len > LIST_LEN_MAX {
            self.wrong(field, format!("has {len} entries; the limit is {LIST_LEN_MAX}"));
        }
        len <= LIST_LEN_MAX
    }

    pub(crate) fn address(&mut self, field: &str, text: &str) -> SocketAddr {
        text.parse().unwrap_or_else(|_| {
            self.wrong(field, format!("invalid address `{text}`: expected ADDRESS:PORT, such as 0.0.0.0:443 or [::]:443"));
            SocketAddr::from(([0, 0, 0, 0], 0))
        })
    }

    /// Parses and records an address that the node listens on, with TCP or UDP.
    pub(crate) fn listener(&mut self, field: &'static str, kind: Type, text: &str) -> SocketAddr {
        let address = self.address(field, text);
        self.listeners.push(Listening { field, address, kind });
        address
    }

    /// As [`Check::listener`], but an empty text disables the listener.
    pub(crate) fn optional_listener(&mut self, field: &'static str, kind: Type, text: &str) -> Option<SocketAddr> {
        if text.is_empty() { None } else { Some(self.listener(field, kind, text)) }
    }

    pub(crate) fn host_port(&mut self, field: &str, text: &str) {
        let is_host = |host: &str| match host.strip_prefix('[') {
            Some(rest) => rest.strip_suffix(']').is_some_and(|address| address.parse::<Ipv6Addr>().is_ok()),
            // A link-local address names its interface after `%`.
            None => is_host_name(&as_dialled(host.split('%').next().unwrap_or_default())),
        };
        let good =
            text.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && port.parse().is_ok_and(|port: u16| port != 0));
        if !good {
            self.wrong(field, format!("invalid address `{text}`: expected HOST:PORT"));
        }
    }
}

/// Whether a URL has a host, and a valid port if it names one.
pub(crate) fn has_authority(url: &str) -> bool {
    let authority = url.split_once("://").and_then(|(_, rest)| rest.split(['/', '?', '#']).next()).unwrap_or_default();
    let Ok(authority) = authority.parse::<Authority>() else { return false };
    let (_, place) = authority.as_str().rsplit_once('@').unwrap_or(("", authority.as_str()));
    let port = place.strip_prefix(authority.host()).unwrap_or_default();
    !authority.host().is_empty() && (port.is_empty() || authority.port_u16().is_some())
}

/// Converts an internationalised name to the `xn--...` form that DNS, clients and certificates use.
pub(crate) fn as_dialled(host_name: &str) -> String {
    let encoded = Name::from_utf8(host_name).ok().filter(|_| !host_name.is_ascii());
    encoded.map_or_else(|| host_name.to_owned(), |name| name.to_ascii())
}

pub(crate) fn optional_path(text: &str) -> Option<PathBuf> {
    if text.is_empty() { None } else { Some(PathBuf::from(text)) }
}
