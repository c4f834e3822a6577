//! The published ports and volumes of a derper's container, so that a node on the host uses the same ports and files.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Mappings {
    ports: Vec<Port>,
    /// A path in the container, and the path on the host.
    mounts: Vec<(PathBuf, PathBuf)>,
    /// The entries that cannot be translated, and what to do about each.
    untranslated: Vec<(String, &'static str)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Port {
    inside: u16,
    is_udp: bool,
    address: Option<IpAddr>,
    outside: u16,
}

impl Mappings {
    /// Adds an entry of a Compose service's `ports` or `volumes`, or the value of the equivalent option of `docker run`.
    pub(super) fn add(&mut self, list: &str, entry: &str) {
        let (translated, advice) = if list == "ports" {
            (parse_port(entry).map(|port| self.ports.push(port)), "is not HOST_PORT:PORT: check the ports of the listeners")
        } else {
            let advice = "is not a directory of this machine: copy its files out of the container, and pass their paths";
            (parse_mount(entry).map(|mount| self.mounts.push(mount)), advice)
        };
        if translated.is_none() {
            self.untranslated.push((entry.to_owned(), advice));
        }
    }

    /// Where the container's `port` is published: the host address, unless it is a wildcard, and the host port.
    pub(super) fn published(&self, port: u16, is_udp: bool) -> Option<(Option<IpAddr>, u16)> {
        let found = self.ports.iter().find(|published| (published.inside, published.is_udp) == (port, is_udp))?;
        Some((found.address.filter(|address| !address.is_unspecified()), found.outside))
    }

    /// The host's path of `path` in the container. The innermost mount decides.
    pub(super) fn host_path(&self, path: &Path) -> PathBuf {
        let candidates = self.mounts.iter().filter_map(|(inside, outside)| Some((outside, path.strip_prefix(inside).ok()?)));
        let innermost = candidates.min_by_key(|(_, rest)| rest.components().count());
        innermost.map_or_else(|| path.to_owned(), |(outside, rest)| outside.components().chain(rest.components()).collect())
    }

    pub(super) fn untranslated(&self) -> impl Iterator<Item = (&str, &'static str)> {
        self.untranslated.iter().map(|(entry, advice)| (entry.as_str(), *advice))
    }
}

/// `[ADDRESS:]HOST_PORT:PORT[/PROTOCOL]`.
fn parse_port(entry: &str) -> Option<Port> {
    let (ports, protocol) = entry.split_once('/').unwrap_or((entry, "tcp"));
    let (outside, inside) = ports.rsplit_once(':')?;
    let (address, outside) = match outside.rsplit_once(':') {
        Some((address, port)) => (Some(address.trim_matches(['[', ']']).parse().ok()?), port),
        None => (None, outside),
    };
    Some(Port { inside: inside.parse().ok()?, is_udp: protocol == "udp", address, outside: outside.parse().ok()? })
}

/// `HOST_PATH:PATH[:OPTIONS]`, or `source=HOST_PATH,target=PATH,…`. A source that is not a path names a volume.
fn parse_mount(entry: &str) -> Option<(PathBuf, PathBuf)> {
    let field =
        |names: &[&str]| entry.split(',').filter_map(|field| field.split_once('=')).find(|(name, _)| names.contains(name));
    let (outside, inside) = match field(&["source", "src"]).zip(field(&["target", "dst", "destination"])) {
        Some(((_, source), (_, target))) => (source, target),
        None => entry.split_once(':').map(|(source, rest)| (source, rest.split(':').next().unwrap_or(rest)))?,
    };
    outside.starts_with(['/', '.']).then(|| (inside.into(), outside.into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_entry_is_translated_or_reported(entry in "[-0-9a:/.,=\\[\\]]{0,20}", is_port: bool) {
            let mut mappings = Mappings::default();
            mappings.add(if is_port { "ports" } else { "volumes" }, &entry);
            prop_assert_eq!(mappings.ports.len() + mappings.mounts.len() + mappings.untranslated.len(), 1);
        }
    }
}
