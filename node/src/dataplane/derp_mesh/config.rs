//! The `[derp_mesh]` section.

use causeway_client::{Endpoint, Trust};
use causeway_control::presence::CLIENTS_PER_OWNER_MAX;
use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_proto::key::MeshKey;

use crate::base::config::{Check, Cidr, Section, optional_path, section};
use crate::dataplane::clients::Announce;

/// The most derpers that a node dials.
const DERPERS_MAX: usize = 64;

/// The upper limit of `keys_max`: half of the keys that a node may claim, so that its own clients always fit.
const DERPER_KEYS_MAX: u64 = (CLIENTS_PER_OWNER_MAX / 2) as u64;

section! {
    /// Mesh with upstream derpers on the DERP port, in both directions.
    pub struct DerpMeshSection {
        /// The derpers' --mesh-psk-file: 64 hex digits, mode 600. Do not reuse the fleet's mesh key,
        /// because this key is sent to every server that the node dials. Empty: off.
        key_file: String;
        /// Networks that derpers connect from, such as ["192.0.2.0/24"]. key_file requires `allow`, `with`,
        /// or both.
        allow: Vec<String>;
        /// Derpers to dial, in the format of --mesh-with: "derp1.example.com", "derp1.example.com:8443", or
        /// "derp1.example.com/10.0.0.1" to dial a different host. Their clients become reachable from the
        /// whole fleet. The list may safely include nodes of this fleet. At most 64 entries.
        with: Vec<String>;
        /// PEM file with the root certificates that verify those derpers. Empty: the system's.
        ca_file: String;
        /// Which clients to announce to derpers that connect to this node, in addition to its own: those of
        /// the "region" or of the whole "fleet".
        announce: Announce = Announce::Region;
        /// Maximum number of derpers' clients that this node makes reachable, {range}.
        keys_max: usize = 10_000, range: 1..=DERPER_KEYS_MAX;
    }
}

/// Settings for meshing with upstream derpers on the DERP port, in both directions.
#[derive(Debug, Clone)]
pub(crate) struct DerpMesh {
    /// The DERP mesh key; never the fleet's mesh key.
    pub key: MeshKey,
    /// The source networks from which the key is accepted.
    pub allow: Vec<Cidr>,
    /// The derpers that this node dials and watches.
    pub with: Vec<Derper>,
    /// The roots that verify them, or `None` for the system's.
    pub trust: Option<Trust>,
    /// Which clients of other nodes are announced to watching derpers.
    pub announce: Announce,
    /// The most keys that this node claims for derpers' clients.
    pub keys_max: usize,
}

/// An upstream derper to mesh with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Derper {
    /// The name in its certificate, and its port.
    pub endpoint: Endpoint,
    /// The host to connect to, if it differs from that name.
    pub dial_host: Option<String>,
}

impl std::str::FromStr for Derper {
    type Err = &'static str;

    /// Parses `HOST[:PORT][/DIAL_HOST]`, as upstream derpers do (`docs/operations/from-derper.md`).
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const WANTED: &str =
            "expected HOST, HOST:PORT or HOST/DIAL_HOST, such as derp1.example.com or derp1.example.com/10.0.0.1";
        let (host, dial_host) = text.split_once('/').map_or((text, None), |(host, dial)| (host, Some(dial)));
        if dial_host.is_some_and(|dial| dial.is_empty() || dial.contains(['/', ' '])) || host.contains(' ') {
            return Err(WANTED);
        }
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.contains(']'));
        let address = if has_port { host.to_owned() } else { format!("{host}:{DERP_PORT_DEFAULT}") };
        let endpoint = Endpoint::new(&address).map_err(|_| WANTED)?;
        Ok(Self { endpoint, dial_host: dial_host.map(str::to_owned) })
    }
}

impl Section for DerpMeshSection {
    /// `None` if meshing with derpers is disabled.
    type Settings = Option<DerpMesh>;

    fn settings(&self, check: &mut Check) -> Option<DerpMesh> {
        let allow = check.networks("derp_mesh.allow", &self.allow);
        let with = self.derpers(check);
        let trust = self.trust(check);
        let has_derpers = !(self.allow.is_empty() && self.with.is_empty());
        if self.key_file.is_empty() {
            if has_derpers {
                check.wrong("derp_mesh.key_file", "is required when derp_mesh.allow or derp_mesh.with is set");
            }
            return None;
        }
        if !has_derpers {
            let message = "is missing: list the networks that derpers connect from, such as [\"192.0.2.0/24\"], or list derpers to \
                 dial in derp_mesh.with";
            check.wrong("derp_mesh.allow", message);
        }
        let key = check.secret("derp_mesh.key_file", &self.key_file, MeshKey::from_typed)?;
        Some(DerpMesh { key, allow, with, trust, announce: self.announce, keys_max: self.keys_max })
    }
}

impl DerpMeshSection {
    fn derpers(&self, check: &mut Check) -> Vec<Derper> {
        const FIELD: &str = "derp_mesh.with";
        if self.with.len() > DERPERS_MAX {
            check.wrong(FIELD, format!("has {} entries; the limit is {DERPERS_MAX}", self.with.len()));
        }
        let mut derpers: Vec<Derper> = Vec::new();
        for text in &self.with {
            match text.parse() {
                Ok(derper) if derpers.contains(&derper) => check.wrong(FIELD, format!("`{text}` is listed twice")),
                Ok(derper) => derpers.push(derper),
                Err(why) => check.wrong(FIELD, format!("`{text}`: {why}")),
            }
        }
        derpers
    }

    fn trust(&self, check: &mut Check) -> Option<Trust> {
        let trust = check.files.trust(Some(&optional_path(&self.ca_file)?));
        trust.map_err(|why| check.wrong("derp_mesh.ca_file", why)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stock_derpers_are_named_as_their_own_flag_names_them() {
        let derper = |text: &str| {
            let Derper { endpoint, dial_host } = text.parse().expect(text);
            (endpoint.host_name, endpoint.port, dial_host)
        };
        let host = |name: &str, port, dial: Option<&str>| (name.to_owned(), port, dial.map(str::to_owned));
        assert_eq!(derper("derp1.example"), host("derp1.example", 443, None));
        assert_eq!(derper("derp1.example:8443"), host("derp1.example", 8443, None));
        assert_eq!(derper("derp1.example/10.0.0.1"), host("derp1.example", 443, Some("10.0.0.1")));
        assert_eq!(derper("derp1.example:8443/fd00::1"), host("derp1.example", 8443, Some("fd00::1")));
        assert_eq!(derper("[2001:db8::1]"), host("2001:db8::1", 443, None));
        assert_eq!(derper("192.0.2.1:444"), host("192.0.2.1", 444, None));
        for bad in ["", "/", "a/", "/a", "a b", "a/b c", "2001:db8::1"] {
            assert!(bad.parse::<Derper>().is_err(), "{bad}");
        }
    }
}
