//! Selects the certificate for a connection after a configuration change, while clients may hold the node's old or new DERP map
//! entry (`certificates.md`).
//!
//! A client reveals its entry only by the server name, the port and the address that it dials. Two entries may agree in all three
//! and still need different certificates, as after a change from a pinned certificate to one from a CA. A client that rejects one
//! certificate is then served the next when it reconnects.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::{ServerCertificate, is_challenge};
use crate::base::lifecycle::clock::now;

/// How long a rejection is remembered for the client's next connection. Tailscale's clients reconnect within 7.5 s.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// Maximum number of remembered rejections. Beyond this, the oldest is forgotten.
const RETRIES_MAX: usize = 1024;

/// One DERP map entry: what its clients dial, and the certificate that they accept.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) host_name: String,
    /// The port of the listener.
    pub(crate) port: u16,
    /// Those of the entry's addresses that this machine has.
    pub(crate) addresses: Vec<IpAddr>,
    /// The certificate that the entry's clients accept. `None` means the node's current certificate.
    pub(crate) certificate: Option<Arc<CertifiedKey>>,
    /// Set when a connection is attributed to this entry.
    pub(crate) is_dialled: Arc<AtomicBool>,
}

struct Candidate {
    certificate: Arc<CertifiedKey>,
    is_dialled: Arc<AtomicBool>,
}

impl Offer {
    /// Ranks this offer for a connection. The smallest value is the best match.
    fn mismatch(&self, server_name: Option<&str>, local: SocketAddr) -> [bool; 3] {
        let has_name = match server_name {
            Some(name) => name.trim_end_matches('.').eq_ignore_ascii_case(&self.host_name),
            None => self.host_name.parse::<IpAddr>().is_ok(),
        };
        let dialled = local.ip().to_canonical();
        let has_other_address = self.addresses.iter().any(|own| own.is_ipv4() == dialled.is_ipv4() && *own != dialled);
        [!has_name, self.port != local.port(), has_other_address]
    }
}

/// Which certificate to serve to the next connection from `source`.
#[derive(Debug)]
struct Retry {
    source: IpAddr,
    /// An index into the connection's candidates.
    attempt: usize,
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Selection {
    offers: Mutex<Vec<Offer>>,
    retries: Mutex<VecDeque<Retry>>,
}

impl Selection {
    /// The distinct certificates that a client may expect if it dials `server_name` at `local`, the most likely first.
    fn candidates(&self, server_name: Option<&str>, local: SocketAddr, current: &Arc<CertifiedKey>) -> Vec<Candidate> {
        let offers = self.offers.lock();
        let mut ranked: Vec<_> = offers.iter().map(|offer| (offer.mismatch(server_name, local), offer)).collect();
        ranked.retain(|([has_other_name, ..], offer)| !has_other_name || offer.certificate.is_none());
        ranked.sort_by_key(|(mismatch, _)| *mismatch);
        let mut candidates: Vec<Candidate> = Vec::new();
        for (_, offer) in ranked {
            let certificate = offer.certificate.as_ref().unwrap_or(current);
            if candidates.iter().all(|known| known.certificate.cert != certificate.cert) {
                candidates.push(Candidate { certificate: Arc::clone(certificate), is_dialled: Arc::clone(&offer.is_dialled) });
            }
        }
        candidates
    }

    /// Returns the index of the candidate to serve to `source`. Each rejection affects only one later connection, because clients
    /// behind one NAT may hold different maps.
    fn take_attempt(&self, source: IpAddr, now: Instant) -> usize {
        let mut retries = self.retries.lock();
        retries.retain(|retry| now < retry.until);
        let found = retries.iter().position(|retry| retry.source == source);
        found.and_then(|index| retries.remove(index)).map_or(0, |retry| retry.attempt)
    }

    fn add_retry(&self, source: IpAddr, attempt: usize, now: Instant) {
        let mut retries = self.retries.lock();
        if retries.len() == RETRIES_MAX {
            retries.pop_front();
        }
        retries.push_back(Retry { source, attempt, until: now + RETRY_TIME });
    }
}

impl ServerCertificate {
    /// Sets the DERP map entries to select from. Among equal matches the first wins. Without any, every client is served the
    /// current certificate.
    pub(crate) fn set_offers(&self, offers: Vec<Offer>) {
        *self.selection.offers.lock() = offers;
    }

    /// Whether the node still publishes its old DERP map entry, because the newly configured one has no certificate yet.
    pub(crate) fn is_change_postponed(&self) -> bool {
        let offers = self.selection.offers.lock();
        !offers.is_empty() && offers.iter().all(|offer| offer.certificate.is_some())
    }

    /// Creates the certificate selector for one connection. Returns `None` if there is nothing to select from.
    pub(crate) fn selector(self: &Arc<Self>, socket: &tokio::net::TcpStream, source: IpAddr) -> Option<Arc<Selector>> {
        if self.selection.offers.lock().is_empty() {
            return None;
        }
        let local = socket.local_addr().ok()?;
        Some(Arc::new(Selector { certificate: Arc::clone(self), local, source, next_attempt: OnceLock::new() }))
    }
}

/// Selects the certificate for one connection.
#[derive(Debug)]
pub(crate) struct Selector {
    certificate: Arc<ServerCertificate>,
    local: SocketAddr,
    source: IpAddr,
    next_attempt: OnceLock<usize>,
}

impl Selector {
    pub(crate) fn config(self: &Arc<Self>, shared: &ServerConfig) -> Arc<ServerConfig> {
        let mut config = shared.clone();
        config.cert_resolver = Arc::<Self>::clone(self);
        Arc::new(config)
    }

    /// Records a failed handshake, so that the client is served the next candidate when it reconnects.
    ///
    /// Any failure counts as a rejection, because a client that closes with unread data resets the connection, and its TLS alert
    /// may be lost.
    pub(crate) fn note_failed(&self, error: &std::io::Error) {
        match self.next_attempt.get() {
            Some(attempt) => self.certificate.selection.add_retry(self.source, *attempt, now()),
            None => self.certificate.note_failed(error),
        }
    }
}

impl ResolvesServerCert for Selector {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let selection = &self.certificate.selection;
        let candidates = selection.candidates(hello.server_name(), self.local, &self.certificate.current.load_full());
        if candidates.is_empty() || is_challenge(&hello) {
            return self.certificate.resolve(hello);
        }
        let attempt = selection.take_attempt(self.source, now()) % candidates.len();
        if attempt + 1 < candidates.len() {
            self.next_attempt.get_or_init(|| attempt + 1);
        }
        let selected = candidates.into_iter().nth(attempt)?;
        selected.is_dialled.store(true, Ordering::Relaxed);
        Some(selected.certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_counts_once_briefly_and_only_for_its_source() {
        let selection = Selection::default();
        let [one, other] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let start = now();
        selection.add_retry(one, 1, start);
        assert_eq!([other, one, one].map(|source| selection.take_attempt(source, start)), [0, 1, 0]);
        for _ in 0..=RETRIES_MAX {
            selection.add_retry(one, 1, start);
        }
        assert_eq!(selection.retries.lock().len(), RETRIES_MAX);
        assert_eq!(selection.take_attempt(one, start + RETRY_TIME), 0);
    }
}
