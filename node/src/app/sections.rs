//! The `[region]`, `[discovery]` and `[raft]` sections, which configure the node's record and its control plane.

use causeway_control::discovery::DNS_NAMES_MAX;
use causeway_control::{RaftProfile, Seeds};
use causeway_proto::id::RegionId;

use crate::base::config::{Check, Section, optional_path, section};

/// The largest region ID. JSON numbers represent integers exactly only up to this value.
const REGION_ID_MAX: u64 = (1 << 53) - 1;

/// Longest region code.
const CODE_LEN_MAX: usize = 63;

/// The longest region name, in bytes, that every release can store.
const NAME_LEN_MAX: usize = 300;

section! {
    /// This node's region in the DERP map.
    pub struct RegionSection {
        /// Region id. 900 to 999 are reserved for self-hosted regions. Required.
        id: u64 = 0, example: "901";
        /// Short code. Required.
        code: String, example: "fra";
        /// Display name. Empty: the code.
        name: String, example: "Frankfurt", live: true;
        /// Location in degrees. Both are optional.
        latitude: Option<f64>, example: "50.1", live: true;
        longitude: Option<f64>, example: "8.7", live: true;
    }
}

/// A region as the DERP map names it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Region {
    /// Positive, at most 2^53 - 1.
    pub id: RegionId,
    /// Short code.
    pub code: String,
    /// Long name.
    pub name: String,
    /// Degrees north.
    pub latitude: Option<f64>,
    /// Degrees east.
    pub longitude: Option<f64>,
}

impl Section for RegionSection {
    type Settings = Region;

    fn settings(&self, check: &mut Check) -> Region {
        if *self == Self::default() {
            check.wrong("region", "is missing: add a [region] section with id, code and name");
        } else {
            if self.id == 0 || self.id > REGION_ID_MAX {
                let message = format!("expected a number from 1 to {REGION_ID_MAX} (900 to 999 are for self-hosted regions)");
                check.wrong("region.id", message);
            }
            if self.code.is_empty() {
                check.wrong("region.code", "is missing: set a short region code, such as fra");
            } else if self.code.len() > CODE_LEN_MAX || !self.code.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
            {
                let expected = format!("expected 1 to {CODE_LEN_MAX} ASCII letters, digits, `-`, `_` and `.`");
                check.wrong("region.code", format!("invalid code `{}`: {expected}", self.code));
            }
        }
        if self.name.len() > NAME_LEN_MAX {
            check.wrong("region.name", format!("has {} bytes; the limit is {NAME_LEN_MAX}", self.name.len()));
        }
        for (field, degrees, most) in [("region.latitude", self.latitude, 90.0), ("region.longitude", self.longitude, 180.0)] {
            if degrees.is_some_and(|degrees| !(-most..=most).contains(&degrees)) {
                check.wrong(field, format!("expected degrees from -{most} to {most}"));
            }
        }
        Region {
            id: RegionId(self.id),
            code: self.code.clone(),
            name: if self.name.is_empty() { self.code.clone() } else { self.name.clone() },
            latitude: self.latitude,
            longitude: self.longitude,
        }
    }
}

section! {
    pub struct DiscoverySection {
        /// Seeds: the HOST:PORT of other nodes' mesh ports. They are only needed until the node has joined
        /// the fleet.
        r#static: Vec<String>;
        /// File with a JSON list of seeds (HOST:PORT), reloaded when it changes. Empty: none.
        file: String;
        /// DNS names of seeds, resolved again when their TTL expires: NAME (port 7443) or NAME:PORT for A
        /// and AAAA records, _SERVICE._PROTOCOL.NAME for SRV records.
        dns: Vec<String>;
        /// DNS servers to query, as ADDRESS:PORT. Empty: the system's resolvers.
        dns_servers: Vec<String>;
    }
}

impl Section for DiscoverySection {
    type Settings = Seeds;

    fn settings(&self, check: &mut Check) -> Seeds {
        check.list_len("discovery.static", self.r#static.len());
        for seed in &self.r#static {
            check.host_port("discovery.static", seed);
        }
        if self.dns.len() > DNS_NAMES_MAX {
            check.wrong("discovery.dns", format!("has {} names; the limit is {DNS_NAMES_MAX}", self.dns.len()));
        }
        check.list_len("discovery.dns_servers", self.dns_servers.len());
        if self.dns.is_empty() && !self.dns_servers.is_empty() {
            check.wrong("discovery.dns", "is required when discovery.dns_servers is set");
        }
        Seeds {
            static_list: self.r#static.clone(),
            file: optional_path(&self.file),
            dns: check.parsed("discovery.dns", &self.dns),
            dns_servers: self.dns_servers.iter().map(|server| check.address("discovery.dns_servers", server)).collect(),
        }
    }
}

section! {
    pub struct Raft {
        /// Raft timeouts. "lan": a single machine or site, with an RTT well below 100 ms; a new leader
        /// is elected within 3 s. "wan": an RTT of up to 600 ms between nodes.
        profile: RaftProfile = RaftProfile::Wan;
        /// Whether this node may become a voter.
        voter_eligible: bool = true;
        /// How long a voter must be unreachable before its vote moves to another node. Unless the move is
        /// urgent, that node must have been up to date for the same time.
        settle_seconds: u64 = 60, range: 5..=86_400;
    }
}

impl Section for Raft {
    type Settings = Self;

    fn settings(&self, _: &mut Check) -> Self {
        self.clone()
    }
}
