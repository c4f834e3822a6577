//! `[admission]`: sources in order, each with what it needs; list files are read here, so that a bad one is told before the start.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::Trust;
use http::Uri;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};

use super::cache::Lifetimes;
use super::list::{KeyList, ListKind};
use crate::config::{Check, Section, has_authority, optional_path, section, without_credentials};

/// Longest time that a decision is remembered or that passes until the next one, in seconds.
const SECONDS_MAX: u64 = 30 * 24 * 3600;

section! {
    pub struct AdmissionSection {
        /// Admission checks, run in this order; a client must pass all of them. One or more of
        /// "allow_file", "deny_file", "verify_url" and "tailscaled". Empty: any client may log in. Meshing
        /// derpers are not checked. See docs/operations/admission.md.
        sources: Vec<SourceName>, live: true;
        /// Files with one public key (`nodekey:` and 64 hex digits) per line; # starts a comment. They are
        /// reloaded when they change. Errors in a file are reported, and its valid lines still apply.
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
        /// How long to cache an allow decision of verify_url or tailscaled.
        allow_seconds: u64 = 300, range: 0..=SECONDS_MAX, live: true;
        /// How long to cache a deny decision.
        deny_seconds: u64 = 30, range: 0..=SECONDS_MAX, live: true;
        /// Maximum age of an allow decision that is reused while the service is unavailable.
        stale_seconds: u64 = 3_600, range: 0..=SECONDS_MAX, live: true;
        /// How often to recheck connected clients. Clients that are no longer admitted are disconnected.
        recheck_seconds: u64 = 300, range: 1..=SECONDS_MAX, live: true;
    }
}

/// Who decides on a login, as the file names him.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SourceName {
    /// A list of the keys that may log in.
    AllowFile,
    /// A list of keys that may not.
    DenyFile,
    /// A URL that is asked about each client.
    VerifyUrl,
    /// The Tailscale daemon of this machine.
    Tailscaled,
}

/// Who may log in.
#[derive(Debug, Clone)]
pub struct Admission {
    /// Asked in this order; all must admit. None: everybody may.
    pub sources: Vec<AdmissionSource>,
    /// An admission URL that does not answer lets in.
    pub fail_open: bool,
    /// How long decisions of sources that are asked over a connection are remembered.
    pub lifetimes: Lifetimes,
    /// How often connected clients are decided on again.
    pub recheck: Duration,
}

/// One who decides on logins.
#[derive(Debug, Clone)]
pub enum AdmissionSource {
    /// Only these keys.
    AllowFile(Arc<KeyList>),
    /// Not these keys.
    DenyFile(Arc<KeyList>),
    /// Whom a URL admits.
    VerifyUrl {
        /// `https`, or `http` where that is allowed.
        url: Uri,
        /// Whom to trust for `https`.
        tls: Arc<ClientConfig>,
    },
    /// Whom the Tailscale daemon behind this socket knows.
    Tailscaled(PathBuf),
}

impl Section for AdmissionSection {
    type Settings = Admission;

    fn settings(&self, check: &mut Check) -> Admission {
        self.check_use(check);
        let mut sources = Vec::new();
        for (index, named) in self.sources.iter().enumerate() {
            if self.sources[..index].contains(named) {
                check.wrong("admission.sources", "lists a source twice");
            }
            sources.extend(self.source(*named, check));
        }
        Admission {
            sources,
            fail_open: self.fail_open,
            lifetimes: Lifetimes {
                allow: Duration::from_secs(self.allow_seconds),
                deny: Duration::from_secs(self.deny_seconds),
                stale: Duration::from_secs(self.stale_seconds),
            },
            recheck: Duration::from_secs(self.recheck_seconds),
        }
    }

    fn redact(&mut self) {
        self.verify_url = without_credentials(&self.verify_url);
    }
}

impl AdmissionSection {
    /// What is set must be in use: a forgotten name in the list would let everybody in.
    fn check_use(&self, check: &mut Check) {
        for (field, value, named, name) in [
            ("admission.allow_file", &self.allow_file, SourceName::AllowFile, "allow_file"),
            ("admission.deny_file", &self.deny_file, SourceName::DenyFile, "deny_file"),
            ("admission.verify_url", &self.verify_url, SourceName::VerifyUrl, "verify_url"),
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
    }

    fn source(&self, named: SourceName, check: &mut Check) -> Option<AdmissionSource> {
        match named {
            SourceName::AllowFile => {
                key_list(check, "admission.allow_file", &self.allow_file, ListKind::Allow).map(AdmissionSource::AllowFile)
            }
            SourceName::DenyFile => {
                key_list(check, "admission.deny_file", &self.deny_file, ListKind::Deny).map(AdmissionSource::DenyFile)
            }
            SourceName::VerifyUrl => {
                let url = self.verify_url(check)?;
                let tls = self.verify_url_tls(&url, check)?;
                Some(AdmissionSource::VerifyUrl { url, tls })
            }
            SourceName::Tailscaled => optional_path(&self.tailscaled_socket).map(AdmissionSource::Tailscaled),
        }
    }

    fn verify_url(&self, check: &mut Check) -> Option<Uri> {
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
        check.wrong("admission.verify_url", problem);
        None
    }

    fn verify_url_tls(&self, url: &Uri, check: &mut Check) -> Option<Arc<ClientConfig>> {
        let ca_file = optional_path(&self.verify_url_ca_file);
        let trust = if ca_file.is_some() || url.scheme_str() == Some("https") {
            check.files.trust(ca_file.as_deref())
        } else {
            // Never used.
            Trust::insecure_for_tests().map_err(|error| error.to_string())
        };
        trust.map(|trust| trust.client_config()).map_err(|why| check.wrong("admission.verify_url_ca_file", why)).ok()
    }
}

fn key_list(check: &mut Check, field: &str, path: &str, kind: ListKind) -> Option<Arc<KeyList>> {
    let list = check.files.load(&optional_path(path)?, |path| KeyList::load_as(path, kind));
    list.map(Arc::new).map_err(|why| check.wrong(field, why)).ok()
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
