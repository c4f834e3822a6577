//! The `[admission]` section: the ordered sources and their settings. List files are read during validation, so that an invalid
//! one is reported before the node starts.

mod networks;
mod of_policy;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use causeway_client::Trust;
use causeway_proto::units;
use http::Uri;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};

use super::cache::Lifetimes;
use super::devices::{ClientSecret, DeviceApi};
use super::list::{KeyList, ListKind};
use crate::base::config::{Check, Problem, Section, has_authority, optional_path, section, without_credentials};
pub(super) use networks::Definition;
use networks::NetworkList;
pub(crate) use networks::NetworkSection;
use of_policy::embedded;

/// The upper limit on the cache lifetimes and the recheck interval, in seconds.
const SECONDS_MAX: u64 = 30 * 24 * 3600;

section! {
    pub struct AdmissionSection {
        /// Admit every client that no deny list names. A source below or a policy takes precedence. A node
        /// without this, a source other than deny_file, or a policy admits nobody.
        open: Option<bool>, example: "false", live: true;
        /// Admit no DERP client until the node has the fleet's policy (docs/operations/policy.md). With or
        /// without this, a policy's [admission] replaces this section, except for deny_file.
        require_policy: bool = false, live: true;

        /// Admission checks, run in this order; a client must pass all of them. One or more of
        /// "allow_file", "deny_file", "verify_url", "tailscaled" and "tailscale_api". Meshing derpers are
        /// not checked. See docs/operations/admission.md.
        sources: Vec<SourceName>, live: true;
        /// Files with one public key (`nodekey:` and 64 hex digits) per line, optionally followed by
        /// `NAME, USER`; # starts a comment. They are reloaded when they change. Errors in a file are
        /// reported, and its valid lines still apply.
        /// In deny_file, a line `app:NAME` refuses the clients that report this app name.
        allow_file: String, live: true;
        deny_file: String, live: true;
        /// URL that receives a POST request for each client, like derper's --verify-client-url, such as
        /// "https://headscale.example.com/verify". Must use https unless it is on this machine.
        verify_url: String, live: true;
        /// PEM file with the CA of verify_url. Empty: the system's root certificates.
        verify_url_ca_file: String, live: true;
        /// Allow plain HTTP to a verify_url on another machine. An on-path attacker can then admit any
        /// client.
        verify_url_plain: bool = false, live: true;
        /// Admit clients when verify_url is unreachable. (derper does so by default.)
        fail_open: bool = false, live: true;
        /// Unix socket of the local Tailscale daemon.
        tailscaled_socket: String = "/var/run/tailscale/tailscaled.sock".into(), live: true;
        /// OAuth client for Tailscale's API, with the scope devices:core:read. The file holds its secret, and
        /// must not be accessible to other users.
        tailscale_client_id: String, live: true;
        tailscale_client_secret_file: String, live: true;
        /// Base URL of Tailscale's API, for all networks.
        tailscale_api_url: String = "https://api.tailscale.com".into(), live: true;
        /// How long to cache an allow decision of verify_url or tailscaled, or the device list of
        /// tailscale_api.
        allow_seconds: u64 = 300, range: 0..=SECONDS_MAX, live: true;
        /// How long to cache a deny decision.
        deny_seconds: u64 = 30, range: 0..=SECONDS_MAX, live: true;
        /// Maximum age of an allow decision that is reused while the service is unavailable.
        stale_seconds: u64 = 3_600, range: 0..=SECONDS_MAX, live: true;
        /// How often to recheck connected clients. Clients that are no longer admitted are disconnected.
        recheck_seconds: u64 = 300, range: 1..=SECONDS_MAX, live: true;
        /// The sources above define the network "default". Set this to false to admit only the clients of
        /// the named networks.
        default_network: bool = true, live: true;
        /// Limits of the default network on this node: its connections, and the rate at which its clients
        /// may send together. 0: no limit; a rate is otherwise at least 65536.
        connections: usize = 0, live: true;
        #[serde(deserialize_with = "units::bits_per_second")]
        rate_bits_per_second: u64 = 0, live: true;
        /// Named networks, which are isolated from each other. A client belongs to the first one that admits
        /// it; the default network comes first, or last if it is open. Each takes the source fields and the
        /// limits above, but not `sources`. See docs/operations/networks.md.
        networks: Vec<NetworkSection>, live: true, example: "[[admission.networks]]\nname = \"acme\"\nverify_url = \"https://headscale.acme.example/verify\"";
    }
}

/// A kind of admission source, as named in the configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceName {
    /// A list of the keys that may log in.
    AllowFile,
    /// A list of the keys that may not log in.
    DenyFile,
    /// A URL that is asked about each client.
    VerifyUrl,
    /// The Tailscale daemon of this machine.
    Tailscaled,
    /// The device list of Tailscale's API.
    TailscaleApi,
}

/// The validated admission settings.
#[derive(Debug, Clone)]
pub(crate) struct Admission {
    /// The sources, queried in this order. All must admit a client. If there are none, any client may log in, unless `networks`
    /// closes the default network.
    pub sources: Vec<AdmissionSource>,
    /// Whether to admit clients while the admission URL is unreachable.
    pub fail_open: bool,
    /// How long the decisions of remote sources are cached.
    pub lifetimes: Lifetimes,
    /// How often connected clients are rechecked.
    pub recheck: Duration,
    /// The named networks, and the limits of the default one.
    pub networks: NetworkList,
}

impl Admission {
    /// Whether any DERP client may log in.
    pub(crate) const fn is_open(&self) -> bool {
        self.sources.is_empty() && !self.networks.is_default_closed
    }

    /// A copy of these settings that admits no client.
    pub(crate) fn closed(&self) -> Self {
        Self { sources: Vec::new(), networks: NetworkList { is_default_closed: true, ..NetworkList::default() }, ..self.clone() }
    }

    /// The errors of unusable files. A network with such a file admits no client.
    pub(crate) fn unusable_files(&self) -> impl Iterator<Item = &Problem> {
        let definitions = self.networks.named.iter().map(|named| &named.definition).chain(&self.networks.definition);
        definitions.flat_map(|definition| &definition.unusable)
    }
}

/// A source of admission decisions.
#[derive(Debug, Clone)]
pub(crate) enum AdmissionSource {
    /// Admits only the listed keys.
    AllowFile(Arc<KeyList>),
    /// Refuses the listed keys.
    DenyFile(Arc<KeyList>),
    /// Admits the clients that an HTTP service approves.
    VerifyUrl {
        /// `https`, or `http` where that is allowed.
        url: Uri,
        /// The TLS configuration for `https`, with the trusted CAs.
        tls: Arc<ClientConfig>,
    },
    /// Admits the peers of the Tailscale daemon at this socket.
    Tailscaled(PathBuf),
    /// Admits the devices of a tailnet.
    TailscaleApi(DeviceApi),
}

impl Section for AdmissionSection {
    type Settings = Admission;

    fn settings(&self, check: &mut Check) -> Admission {
        Admission {
            sources: self.checked_sources("admission", check),
            fail_open: self.fail_open,
            lifetimes: Lifetimes {
                allow: Duration::from_secs(self.allow_seconds),
                deny: Duration::from_secs(self.deny_seconds),
                stale: Duration::from_secs(self.stale_seconds),
            },
            recheck: Duration::from_secs(self.recheck_seconds),
            networks: self.network_list(check),
        }
    }

    fn redact(&mut self) {
        self.verify_url = without_credentials(&self.verify_url);
        self.tailscale_api_url = without_credentials(&self.tailscale_api_url);
        self.networks.iter_mut().for_each(|network| network.verify_url = without_credentials(&network.verify_url));
    }
}

impl AdmissionSection {
    /// Whether a source decides who belongs to the default network. A deny list only removes clients.
    fn restricts_default_network(&self) -> bool {
        self.sources.iter().any(|source| *source != SourceName::DenyFile)
    }

    /// Whether these settings keep every client out of the default network.
    fn closes_default_network(&self) -> bool {
        !self.default_network || self.open != Some(true) && !self.restricts_default_network()
    }

    /// Whether the section makes no choice about who may log in to the default network.
    pub(crate) fn is_undecided(&self) -> bool {
        self.default_network && !self.require_policy && self.closes_default_network()
    }

    /// Validates the sources and returns them in order. `at` is the section's path in error messages.
    fn checked_sources(&self, at: &str, check: &mut Check) -> Vec<AdmissionSource> {
        self.check_use(at, check);
        let mut sources = Vec::new();
        for (index, named) in self.sources.iter().enumerate() {
            if self.sources[..index].contains(named) {
                check.wrong("admission.sources", "lists a source twice");
            }
            sources.extend(self.source(*named, at, check));
        }
        sources
    }

    /// Checks that each configured source is listed in `sources`, because an omission would silently skip its check.
    fn check_use(&self, at: &str, check: &mut Check) {
        for (field, value, named, name) in [
            ("admission.allow_file", &self.allow_file, SourceName::AllowFile, "allow_file"),
            ("admission.deny_file", &self.deny_file, SourceName::DenyFile, "deny_file"),
            ("admission.verify_url", &self.verify_url, SourceName::VerifyUrl, "verify_url"),
            ("admission.tailscale_client_id", &self.tailscale_client_id, SourceName::TailscaleApi, "tailscale_api"),
        ] {
            match (value.is_empty(), self.sources.contains(&named)) {
                (true, true) => check.wrong(field, format!("is missing: admission.sources includes \"{name}\"")),
                (false, false) => check.wrong(field, format!("is set but unused: add \"{name}\" to admission.sources")),
                (true, false) | (false, true) => {}
            }
        }
        if self.tailscaled_socket.is_empty() && self.sources.contains(&SourceName::Tailscaled) {
            check.wrong("admission.tailscaled_socket", "is missing: admission.sources includes \"tailscaled\"");
        }
        if self.tailscale_client_id.is_empty() != self.tailscale_client_secret_file.is_empty() {
            check.wrong(&format!("{at}.tailscale_client_secret_file"), "must be set together with tailscale_client_id");
        }
    }

    fn source(&self, named: SourceName, at: &str, check: &mut Check) -> Option<AdmissionSource> {
        match named {
            SourceName::AllowFile => {
                let list = key_list(check, &self.allow_file, ListKind::Allow)?;
                list.map(AdmissionSource::AllowFile).map_err(|why| check.unusable(&format!("{at}.allow_file"), why)).ok()
            }
            SourceName::DenyFile => {
                // The deny list of `[admission]` applies to all networks, so its errors invalidate the configuration. An error in
                // a named network's list may be tolerated, and then disables only that network.
                let report = if at == "admission" { Check::wrong } else { Check::unusable };
                let list = key_list(check, &self.deny_file, ListKind::Deny)?;
                list.map(AdmissionSource::DenyFile).map_err(|why| report(check, &format!("{at}.deny_file"), why)).ok()
            }
            SourceName::VerifyUrl => {
                let url = self.verify_url(at, check)?;
                let tls = client_tls(&url, &format!("{at}.verify_url_ca_file"), &self.verify_url_ca_file, check)?;
                Some(AdmissionSource::VerifyUrl { url, tls })
            }
            SourceName::Tailscaled => optional_path(&self.tailscaled_socket).map(AdmissionSource::Tailscaled),
            SourceName::TailscaleApi => self.device_api(at, check).map(AdmissionSource::TailscaleApi),
        }
    }

    fn device_api(&self, at: &str, check: &mut Check) -> Option<DeviceApi> {
        const URL_FIELD: &str = "admission.tailscale_api_url";
        let file = &self.tailscale_client_secret_file;
        let secret = match embedded(check, file) {
            Some(bytes) => bytes.map(|bytes| ClientSecret::Embedded(String::from_utf8_lossy(bytes).into_owned().into())),
            None => Ok(ClientSecret::File(optional_path(file)?)),
        };
        let secret = secret.and_then(|secret| secret.read(check.files).map(|_| secret));
        let secret = secret.map_err(|why| check.unusable(&format!("{at}.tailscale_client_secret_file"), why)).ok()?;
        let base_url = self.tailscale_api_url.trim_end_matches('/').to_owned();
        let is_private = |url: &Uri| url.scheme_str() == Some("https") || url.host().is_some_and(is_loopback);
        let Some(url) = base_url.parse().ok().filter(|url| has_authority(&base_url) && is_private(url)) else {
            check.wrong(URL_FIELD, "expected an https URL, such as https://api.tailscale.com");
            return None;
        };
        let client_id = self.tailscale_client_id.trim().to_owned();
        Some(DeviceApi { tls: client_tls(&url, URL_FIELD, "", check)?, base_url, client_id, secret })
    }

    fn verify_url(&self, at: &str, check: &mut Check) -> Option<Uri> {
        let text = &self.verify_url;
        if text.is_empty() {
            return None;
        }
        let url: Option<Uri> = text.parse().ok().filter(|_| has_authority(text));
        // The text may hold a credential, so it never goes into a message.
        let problem = match &url {
            None => "invalid URL: expected one such as https://headscale.example.com/verify",
            Some(url) if url.authority().is_some_and(|authority| authority.as_str().contains('@')) => {
                "contains a user name or password, which would not be sent: put a token in the URL's query instead, if the \
                 server supports that"
            }
            Some(url) => match url.scheme_str() {
                Some("https") => return Some(url.clone()),
                Some("http") if self.verify_url_plain || url.host().is_some_and(is_loopback) => return Some(url.clone()),
                Some("http") => {
                    "uses plain HTTP to another host, so an on-path attacker could admit any client: use https, or set \
                     verify_url_plain = true"
                }
                _ => "expected https://",
            },
        };
        check.wrong(&format!("{at}.verify_url"), problem);
        None
    }
}

/// Builds a TLS configuration that trusts the CA in `ca_file` or, if that is empty, the system's roots. An error is reported for
/// `field`.
fn client_tls(url: &Uri, field: &str, ca_file: &str, check: &mut Check) -> Option<Arc<ClientConfig>> {
    let trust = if let Some(pem) = embedded(check, ca_file) {
        pem.and_then(|pem| Trust::ca_pem(Path::new(ca_file), pem.to_vec()).map_err(|error| error.to_string()))
    } else if !ca_file.is_empty() || url.scheme_str() == Some("https") {
        check.files.trust(optional_path(ca_file).as_deref())
    } else {
        // Unused, because the URL is plain HTTP.
        Trust::insecure_for_tests().map_err(|error| error.to_string())
    };
    trust.map(|trust| trust.client_config()).map_err(|why| check.unusable(field, why)).ok()
}

/// Loads a key list from a file, or from the policy that embeds it. Returns `None` if `path` is empty.
fn key_list(check: &Check, path: &str, kind: ListKind) -> Option<Result<Arc<KeyList>, String>> {
    let list = match embedded(check, path) {
        Some(bytes) => bytes.and_then(|bytes| KeyList::embedded(Path::new(path), bytes, kind).map_err(|error| error.to_string())),
        None => check.files.load(&optional_path(path)?, |path| KeyList::load_as(path, kind)),
    };
    Some(list.map(Arc::new))
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
