//! `[admission]` as part of the fleet's policy, where it refers to embedded files and never to a path on a node.

use std::path::Path;

use causeway_proto::key_list;
use causeway_rpc::wire::policy::{Content, File};
use causeway_secret_file::input;

use super::{Admission, AdmissionSection, AdmissionSource, NetworkSection};
use crate::base::config::Check;

/// The value that a policy gives for `tailscaled_socket`. Each node replaces it with the path in its own configuration file.
const LOCAL_SOCKET: &str = "local";

/// The contents of the file `name`, if it is set and a policy is being checked.
pub(super) fn embedded<'a>(check: &'a Check, name: &str) -> Option<Result<&'a [u8], String>> {
    let file = check.policy.as_ref().filter(|_| !name.is_empty())?.embedded(name);
    Some(file.map(|file| &file.data[..]).ok_or_else(|| format!("the policy does not contain the file {name:?}")))
}

impl AdmissionSection {
    /// Validates this section of a policy, and returns the admission settings that result on this node.
    ///
    /// `own` and `own_rules` are the node's own `[admission]` section and its validated form. They supply the socket paths and
    /// the node's deny list.
    pub(crate) fn of_policy(mut self, (own, own_rules): (&Self, &Admission), check: &mut Check) -> Admission {
        if self.require_policy {
            check.wrong("admission.require_policy", "belongs in a node's configuration: remove it from the policy");
        }
        // Applying a policy is itself the choice, so its default network is open unless a source restricts it. The key is refused
        // with either value, because a node of 0.6.0 could not read the policy, and would admit no client.
        if self.open.replace(true).is_some() {
            check.wrong(
                "admission.open",
                "belongs in a node's configuration: a policy admits everybody if its [admission] has no source",
            );
        }
        let default_socket = Self::default().tailscaled_socket;
        let mut localise = |at: &str, url: &mut String, socket: &mut String, own_socket: &str| {
            if let Some((base, query)) = url.split_once('?') {
                match embedded(check, query) {
                    Some(Ok(query)) => *url = format!("{base}?{}", String::from_utf8_lossy(query)),
                    _ => check.wrong(&format!("{at}.verify_url"), "its query must be embedded as a secret"),
                }
            }
            if *socket == LOCAL_SOCKET || *socket == default_socket {
                own_socket.clone_into(socket);
            } else if !socket.is_empty() {
                let problem =
                    "a policy cannot name a path on a node: write \"local\", and set the path in each node's configuration";
                check.wrong(&format!("{at}.tailscaled_socket"), problem);
            }
        };
        localise("admission", &mut self.verify_url, &mut self.tailscaled_socket, &own.tailscaled_socket);
        for (index, network) in self.networks.iter_mut().enumerate() {
            let same = own.networks.iter().find(|own| own.id() == network.id() && !own.tailscaled_socket.is_empty());
            let own_socket = same.map_or(&own.tailscaled_socket, |same| &same.tailscaled_socket);
            // Fall back to the default path, because an empty path would disable the tailscaled check.
            let own_socket = if own_socket.is_empty() { &default_socket } else { own_socket };
            localise(
                &format!("admission.networks[{index}]"),
                &mut network.verify_url,
                &mut network.tailscaled_socket,
                own_socket,
            );
        }
        let mut rules = check.section("admission", &self);
        let own_deny_list = own_rules.sources.iter().filter(|source| matches!(source, AdmissionSource::DenyFile(_)));
        rules.sources.splice(..0, own_deny_list.cloned());
        rules
    }

    /// Whether this section has sources that a policy overrides.
    pub(crate) fn identifies_clients(&self) -> bool {
        !self.networks.is_empty() || self.restricts_default_network()
    }

    /// Whether this section and `other` agree on the sources that a policy overrides.
    pub(crate) fn has_sources_of(&self, other: &Self) -> bool {
        let [ours, theirs] = [self, other].map(|of| (&of.networks, &of.allow_file, &of.verify_url, &of.tailscale_client_id));
        ours == theirs
    }

    /// The key lists that a policy overrides.
    pub(crate) fn overridable_lists(&self) -> impl Iterator<Item = &String> {
        let of_networks = self.networks.iter().flat_map(|network| [&network.allow_file, &network.deny_file]);
        of_networks.chain([&self.allow_file]).filter(|path| !path.is_empty())
    }

    /// Converts this section of a node's configuration to a policy, which embeds each referenced file under its path. Blocks
    /// while it reads the files.
    pub(crate) fn to_policy(&self) -> anyhow::Result<Content> {
        let mut section = Self {
            open: None,
            require_policy: false,
            default_network: !self.closes_default_network(),
            tailscaled_socket: Self::default().tailscaled_socket,
            ..self.clone()
        };
        let mut networks = Vec::new();
        for mut network in std::mem::take(&mut section.networks) {
            if !network.tailscaled_socket.is_empty() {
                LOCAL_SOCKET.clone_into(&mut network.tailscaled_socket);
            }
            networks.push(without_defaults::<NetworkSection>(&network)?);
        }
        let mut admission = without_defaults(&section)?;
        admission.extend((!networks.is_empty()).then(|| ("networks".to_owned(), networks.into())));

        let credentials =
            self.networks.iter().flat_map(|network| [&network.verify_url_ca_file, &network.tailscale_client_secret_file]);
        let own = [&self.deny_file, &self.verify_url_ca_file, &self.tailscale_client_secret_file];
        let read = |name: &String| {
            let text = || {
                anyhow::Ok(
                    key_list::decode(&input::read(Path::new(name), crate::server::admission::list::FILE_LEN_MAX)?)?.into_owned(),
                )
            };
            let data = text().map_err(|error| anyhow::anyhow!("{name}: {error}"))?.into();
            anyhow::Ok(File { name: name.clone(), data, ..File::default() })
        };
        let files = self.overridable_lists().chain(credentials).chain(own).filter(|name| !name.is_empty()).map(read);
        let toml = toml::Table::from_iter([("admission".to_owned(), admission.into())]).to_string();
        Ok(Content { toml, files: files.collect::<Result<_, _>>()? })
    }
}

fn without_defaults<T: Default + serde::Serialize>(section: &T) -> Result<toml::Table, toml::ser::Error> {
    let defaults = toml::Table::try_from(T::default())?;
    Ok(toml::Table::try_from(section)?.into_iter().filter(|(key, value)| defaults.get(key) != Some(value)).collect())
}
