//! Finds a certificate for a DERP map entry that the node published before a configuration change, because clients may still hold
//! that entry.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::SystemTime;

use causeway_proto::derpmap::Node;
use causeway_secret_file::input;
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

use super::client_checks::PIN_PREFIX;
use super::files::{self, Files};
use super::leaf::Leaf;
use super::{Expected, Pair, ServerCertificate, Source, with_meta_cert};

/// Where the certificate for a DERP map entry is stored. Not `Debug`, because it may hold a private key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Origin {
    /// PEM files. Their contents are never copied, so that deleting or overwriting them withdraws the certificate.
    Files {
        cert: PathBuf,
        key: PathBuf,
    },
    AcmeCache(PathBuf),
    Pem(String),
}

impl Origin {
    /// Copies a certificate that the next ACME order would overwrite.
    pub(crate) fn preserve(&mut self) {
        if let Self::AcmeCache(file) = self
            && let Ok(pem) = input::read_string(file)
        {
            *self = Self::Pem(pem);
        }
    }

    fn load(&self) -> Option<Pair> {
        match self {
            Self::Files { cert, key } if cert.is_file() && key.is_file() => Files::of_operator(cert, key).load().ok(),
            Self::Pem(pem) => files::parse_pair(pem.as_bytes()),
            Self::Files { .. } | Self::AcmeCache(_) => None,
        }
    }
}

pub(crate) fn is_pinned(entry: &Node) -> bool {
    entry.cert_name.starts_with(PIN_PREFIX)
}

impl ServerCertificate {
    pub(crate) fn origin(&self) -> Origin {
        match &self.source {
            Source::Files(files, _) => Origin::Files { cert: files.cert.clone(), key: files.key.clone() },
            Source::SelfSigned(file) => Origin::Files { cert: file.clone(), key: file.clone() },
            Source::Acme(client) => Origin::AcmeCache(client.certificate_file().to_owned()),
        }
    }

    /// Whether clients cannot verify `host` until an ACME order has succeeded.
    pub(crate) fn awaits_order(&self, host: &str, now: SystemTime) -> bool {
        let (Source::Acme(client), Some(leaf)) = (&self.source, self.leaf()) else { return false };
        let lacks_host = client.domains().iter().any(|domain| domain == host) && !leaf.is_for(host);
        self.placeholder.load(Ordering::Acquire) || lacks_host || leaf.validity.not_after <= now
    }

    /// Why the last ACME order failed.
    pub(crate) fn order_problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// A certificate that clients with `entry` in their map accept: the current one if possible, and otherwise the one
    /// at `origin`.
    pub(crate) fn for_entry(&self, entry: &Node, origin: &Origin, now: SystemTime) -> Option<Arc<CertifiedKey>> {
        let expected = Expected::of_entry(entry);
        let current = self.current.load_full();
        if let Some(leaf) = Leaf::of(&current.cert)
            && (is_pinned(entry) || leaf.issuer.is_some())
            && expected.fault(&leaf, now).is_none()
        {
            return Some(current);
        }
        let previous = with_meta_cert(origin.load()?, &self.meta).ok()?;
        expected.fault(&Leaf::of(&previous.cert)?, now).is_none().then_some(previous)
    }
}
