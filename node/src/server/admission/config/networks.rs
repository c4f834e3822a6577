//! Validates `[[admission.networks]]`: named groups of clients that are isolated from each other, each with its own admission
//! sources and limits.

use std::collections::HashMap;

use causeway_proto::network::{DEFAULT_NETWORK, NetworkId};
use causeway_proto::units;

use super::{AdmissionSection, AdmissionSource, SourceName, embedded};
use crate::base::config::{Check, Problem, section};
use crate::dataplane::limits::config::check_bit_rate;
use crate::dataplane::networks::NetworkSettings;
use crate::server::admission::digest;

const NAME_LEN_MAX: usize = 32;

section! {
    pub struct NetworkSection {
        name: String;
        /// Identifies the network between nodes and in usage records, so that it can be renamed. Empty: its name.
        id: String;
        /// These mean the same as in `[admission]`. Each source that is set is enabled.
        allow_file: String;
        deny_file: String;
        verify_url: String;
        verify_url_ca_file: String;
        verify_url_plain: bool;
        tailscaled_socket: String;
        tailscale_client_id: String;
        tailscale_client_secret_file: String;
        connections: usize;
        #[serde(deserialize_with = "units::bits_per_second")]
        rate_bits_per_second: u64;
        /// Networks that exchange DERP packets with this one.
        peers: Vec<String>;
    }
}

impl NetworkSection {
    pub(super) fn id(&self) -> &str {
        if self.id.is_empty() { &self.name } else { &self.id }
    }
}

/// The settings from which a network's admission sources are built. While they stay the same across reloads, the sources keep
/// their caches.
#[derive(Debug, Clone)]
pub(crate) struct Definition {
    pub(crate) section: AdmissionSection,
    /// A digest of the CA and the secret that a policy embeds.
    credentials: u64,
    /// Files that could not be used. Their sources are missing, so the network must admit no client.
    pub(crate) unusable: Vec<Problem>,
}

impl Definition {
    /// Takes over the file errors that `check` has collected, so the sources of `section` must be validated first.
    fn new(section: AdmissionSection, check: &mut Check) -> Self {
        let files = [&section.verify_url_ca_file, &section.tailscale_client_secret_file];
        let credentials = digest(files.into_iter().filter_map(|name| embedded(check, name)?.ok()));
        Self { section, credentials, unusable: check.tolerated.as_mut().map(std::mem::take).unwrap_or_default() }
    }

    /// Whether sources that were built from `self` can be reused for `new`.
    pub(crate) fn serves(&self, new: &Self) -> bool {
        self.unusable.is_empty() && (&self.section, self.credentials) == (&new.section, new.credentials)
    }
}

/// What `[admission]` says about networks, apart from the sources of the default one.
#[derive(Debug, Clone, Default)]
pub(crate) struct NetworkList {
    /// The named networks, in the order in which they are asked about a client.
    pub(crate) named: Vec<NamedNetwork>,
    pub(crate) default: NetworkSettings,
    /// The default network admits no DERP client.
    pub(crate) is_default_closed: bool,
    /// The definition of the default network.
    pub(crate) definition: Option<Definition>,
}

#[derive(Debug, Clone)]
pub(crate) struct NamedNetwork {
    pub(crate) settings: NetworkSettings,
    /// Empty if the network has only tunnel and quicpipe clients.
    pub(crate) sources: Vec<AdmissionSource>,
    pub(crate) definition: Definition,
}

impl AdmissionSection {
    pub(super) fn network_list(&self, check: &mut Check) -> NetworkList {
        let section = Self {
            networks: Vec::new(),
            open: None,
            default_network: true,
            connections: 0,
            rate_bits_per_second: 0,
            ..self.clone()
        };
        let definition = Definition::new(section, check);
        let networks = if check.list_len("admission.networks", self.networks.len()) { &self.networks[..] } else { &[] };
        let mut earlier = [Earlier::new(), Earlier::new()];
        let named =
            networks.iter().enumerate().map(|(index, network)| self.named_network(index, network, &mut earlier, check)).collect();
        let (connections_max, rate) = (self.connections, self.rate_bits_per_second);
        let bytes_per_second = check_bit_rate(check, "admission.rate_bits_per_second", rate);
        NetworkList {
            named,
            default: NetworkSettings { connections_max, bytes_per_second, ..NetworkSettings::default() },
            is_default_closed: self.closes_default_network() && !check.ran_open.admission,
            definition: Some(definition),
        }
    }

    fn named_network(
        &self,
        index: usize,
        network: &NetworkSection,
        [names, ids]: &mut [Earlier; 2],
        check: &mut Check,
    ) -> NamedNetwork {
        let at = format!("admission.networks[{index}]");
        if let Some(problem) = name_problem(&network.name, names) {
            check.wrong(&format!("{at}.name"), problem);
        } else if let Some(problem) = name_problem(network.id(), ids) {
            check.wrong(&format!("{at}.id"), problem);
        }
        let is_known = |peer: &&String| *peer == DEFAULT_NETWORK || self.networks.iter().any(|other| other.name == **peer);
        for peer in network.peers.iter().filter(|peer| !is_known(peer)) {
            check.wrong(
                &format!("{at}.peers"),
                format!("unknown network {peer:?}: expected the name of another network, or \"default\""),
            );
        }
        let definition = self.sources_of(network);
        if definition.sources == [SourceName::DenyFile] {
            let problem =
                "alone would admit every other client: add allow_file, verify_url, tailscaled_socket or tailscale_client_id";
            check.wrong(&format!("{at}.deny_file"), problem);
        }
        let settings = NetworkSettings {
            key: network.id().to_owned(),
            name: network.name.clone(),
            connections_max: network.connections,
            bytes_per_second: check_bit_rate(check, &format!("{at}.rate_bits_per_second"), network.rate_bits_per_second),
            peers: network.peers.clone(),
        };
        NamedNetwork { settings, sources: definition.checked_sources(&at, check), definition: Definition::new(definition, check) }
    }

    /// Converts the sources of `network` to an equivalent `[admission]` section, with the list files first.
    fn sources_of(&self, network: &NetworkSection) -> Self {
        let network = network.clone();
        let fields = [
            (SourceName::DenyFile, &network.deny_file),
            (SourceName::AllowFile, &network.allow_file),
            (SourceName::TailscaleApi, &network.tailscale_client_id),
            (SourceName::Tailscaled, &network.tailscaled_socket),
            (SourceName::VerifyUrl, &network.verify_url),
        ];
        Self {
            sources: fields.into_iter().filter(|(_, value)| !value.is_empty()).map(|(source, _)| source).collect(),
            allow_file: network.allow_file,
            deny_file: network.deny_file,
            verify_url: network.verify_url,
            verify_url_ca_file: network.verify_url_ca_file,
            verify_url_plain: network.verify_url_plain,
            tailscaled_socket: network.tailscaled_socket,
            tailscale_client_id: network.tailscale_client_id,
            tailscale_client_secret_file: network.tailscale_client_secret_file,
            tailscale_api_url: self.tailscale_api_url.clone(),
            allow_seconds: self.allow_seconds,
            deny_seconds: self.deny_seconds,
            stale_seconds: self.stale_seconds,
            ..Self::default()
        }
    }
}

/// The network names seen so far, by hash. The hashes must be unique too.
type Earlier = HashMap<NetworkId, String>;

fn name_problem(name: &str, earlier: &mut Earlier) -> Option<String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    if !(1..=NAME_LEN_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Some(format!("invalid name {name:?}: expected 1 to {NAME_LEN_MAX} characters of a-z, 0-9 and `-`"));
    }
    if name == DEFAULT_NETWORK {
        return Some("\"default\" is the network of [admission] itself: choose another name".to_owned());
    }
    let same = earlier.insert(NetworkId::of(name), name.to_owned());
    same.map(|other| format!("conflicts with the earlier network {other:?}: choose another name"))
}
