//! Tracks the access that a client certificate gives to one operator connection. Access lasts for as long as a new handshake with
//! that certificate would succeed.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_control::Status as ControlStatus;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, RootCertStore};
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::sync::SetOnce;
use tokio::time::sleep;
use tonic::Status;

use super::limits::{ConnectionPermit, Holder};
use crate::server::listener::refusal::RefusalReason;

/// How often the certificate of an open connection is verified again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the connection may still read after verification has failed, so that a command that replaces its own CA can
/// read the result.
const READ_GRACE: Duration = Duration::from_secs(2);

/// How long the connection then stays open, so that the caller receives the reason.
const CLOSE_DELAY: Duration = Duration::from_secs(1);

/// Verifies certificates under the fleet's operator CAs.
pub(super) fn verifier(operator_cas: &[Bytes]) -> Result<Arc<dyn ClientCertVerifier>, RefusalReason> {
    if operator_cas.is_empty() {
        return Err(RefusalReason::NoOperatorCa);
    }
    let mut roots = RootCertStore::empty();
    for ca in operator_cas {
        roots.add(CertificateDer::from(&ca[..])).map_err(|_| RefusalReason::BadOperatorCa)?;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build().map_err(|_| RefusalReason::BadOperatorCa)
}

#[derive(Debug)]
pub(super) struct Access {
    certificate: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    fleet: ControlStatus,
    permit: ConnectionPermit,
    /// The status for every call, once access has ended.
    ended: SetOnce<Status>,
}

impl Access {
    pub(super) fn new(
        certificate: &CertificateDer<'static>,
        intermediates: &[CertificateDer<'static>],
        fleet: ControlStatus,
        permit: ConnectionPermit,
    ) -> Self {
        let ended = SetOnce::new_with(permit.refusal.clone());
        Self { certificate: certificate.clone(), intermediates: intermediates.to_vec(), fleet, permit, ended }
    }

    pub(super) const fn holder(&self) -> Holder {
        self.permit.holder
    }

    /// Verifies the certificate at the present time, under the CAs that the fleet trusts now.
    pub(super) fn verify(&self) -> Result<(), Status> {
        let verified = verifier(&self.fleet.operator_cas())
            .map(|verifier| verifier.verify_client_cert(&self.certificate, &self.intermediates, UnixTime::now()));
        let cause = match verified {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { .. }))) => "the certificate has expired",
            Ok(Err(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }))) => {
                "the certificate is not valid yet by the node's clock"
            }
            Ok(Err(_)) | Err(_) => "the fleet no longer trusts the certificate's CA",
        };
        Err(Status::unauthenticated(format!("{cause}: get a new certificate from `causeway operator-ca issue`")))
    }

    /// Why access has ended, if it has.
    pub(super) fn ended(&self) -> Option<Status> {
        self.ended.get().cloned()
    }

    /// Waits until [`Self::ended`] has a reason.
    pub(super) async fn until_ended(self: Arc<Self>) -> Status {
        self.ended.wait().await.clone()
    }

    /// Ends the access when the certificate is no longer valid, and returns when the connection must be closed.
    pub(super) async fn enforce(self: Arc<Self>, who: Arc<str>) {
        while self.ended().is_none() {
            sleep(CHECK_INTERVAL).await;
            if let Err(reason) = self.verify() {
                tracing::info!(%who, reason = reason.message(), "closing an operator's connection");
                sleep(READ_GRACE).await;
                drop(self.ended.set(reason));
            }
        }
        sleep(CLOSE_DELAY).await;
    }
}
