//! Reloads the operator's certificate files when they change.

use std::time::SystemTime;

use rustls::sign::CertifiedKey;

use super::files::Files;
use super::leaf::Leaf;
use super::{Fault, ServerCertificate, with_meta_cert};
use crate::base::lifecycle::file_stamp::FileStamp;
use crate::server::listener::metrics::IngressMetrics;

impl ServerCertificate {
    /// Loads the files if they differ from `seen`, unless they are unusable or worse than the current certificate. Such files are
    /// read again at each call, because a new owner or the passing of time can fix them without a change.
    pub(super) fn reload(&self, files: &Files, seen: &mut [FileStamp; 2], metrics: &IngressMetrics, now: SystemTime) {
        let stamp = files.stamp();
        let has_changed = std::mem::replace(seen, stamp) != stamp;
        if !has_changed && !self.update.is_failing() {
            return;
        }
        let file = files.cert.display();
        match files.load().and_then(|pair| with_meta_cert(pair, &self.meta)).map(|pair| (self.worse(&pair, now), pair)) {
            Ok((None, pair)) => {
                self.update.succeeded();
                self.take_up(pair, now);
                metrics.certificate_reloaded("ok");
                tracing::info!(%file, "reloaded the certificate");
            }
            Ok((Some(fault), _)) => {
                self.update.failed(&format_args!("tls.cert_file: {file}: {fault}"));
                if has_changed {
                    metrics.certificate_reloaded("refused");
                    tracing::error!(%file, %fault, "the changed certificate is worse than the current one; keeping the current one");
                }
            }
            Err(error) => {
                self.update.failed(&error);
                if has_changed {
                    metrics.certificate_reloaded("refused");
                    tracing::warn!(%error, "failed to reload the certificate; keeping the current one");
                }
            }
        }
    }

    /// The fault of `other`, if it would serve clients worse than the current certificate.
    fn worse(&self, other: &CertifiedKey, now: SystemTime) -> Option<Fault> {
        let expected = self.expected.lock();
        let trial = self.shown.lock().trial(now);
        expected.worse(&Leaf::of(&other.cert)?, &self.leaf()?, now, trial)
    }
}
