//! ACME errors, each attributed to a configuration field.

use instant_acme::{Error, Problem};

use super::config::Acme;
use crate::server::certificates::CertificateError;

/// An order failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::server::certificates) enum AcmeError {
    /// The ACME server refused a request or is unreachable.
    #[error("{field}: {why}")]
    Refused {
        /// The configuration field that most likely caused the error.
        field: &'static str,
        /// The server's explanation.
        why: String,
    },
    /// A domain failed validation.
    #[error("tls.acme.domains: {domain}: the {challenge} challenge failed: {why}")]
    Challenge {
        /// The domain.
        domain: String,
        /// The kind of challenge.
        challenge: &'static str,
        /// The server's explanation.
        why: String,
    },
    /// The server's response is invalid.
    #[error("tls.acme.directory: invalid response: expected {wanted}")]
    Chain {
        /// What was expected.
        wanted: &'static str,
    },
    /// The certificate does not match its key, or cannot be stored.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The order took too long.
    #[error("tls.acme.directory: no certificate within {0:?}")]
    Timeout(std::time::Duration),
}

/// Errors are named `urn:ietf:params:acme:error:NAME` (RFC 8555 section 6.7).
const TYPE_PREFIX: &str = "urn:ietf:params:acme:error:";

fn type_of(error: &Error) -> Option<&str> {
    match error {
        Error::Api(problem) => problem.r#type.as_deref()?.strip_prefix(TYPE_PREFIX),
        _ => None,
    }
}

/// Whether the server returned this type of error.
pub(super) fn is_of_type(error: &Error, name: &str) -> bool {
    type_of(error) == Some(name)
}

/// The server's description of a problem.
pub(super) fn text_of(problem: &Problem) -> String {
    problem.detail.clone().or_else(|| problem.r#type.clone()).unwrap_or_else(|| "no reason given".to_owned())
}

/// Attributes an error to a configuration field. `registering` is true if the request was for a new
/// account.
pub(super) fn refused(settings: &Acme, error: &Error, registering: bool) -> AcmeError {
    let binding = registering && settings.external_account.is_some();
    let (field, hint) = match type_of(error) {
        Some("invalidContact" | "unsupportedContact") => ("tls.acme.contact", ""),
        Some("externalAccountRequired") => (
            "tls.acme.eab_kid",
            "; the CA requires an external account binding: set eab_kid and eab_key_file to the credentials it issued",
        ),
        // Servers differ in the error type that they return for an invalid binding.
        Some("unauthorized" | "malformed" | "badPublicKey") if binding => ("tls.acme.eab_kid and eab_key_file", ""),
        Some("rejectedIdentifier" | "unsupportedIdentifier") => ("tls.acme.domains", ""),
        Some("invalidProfile") => ("tls.acme.profile", ""),
        _ => ("tls.acme.directory", ""),
    };
    let why = match error {
        Error::Api(problem) if problem.subproblems.is_empty() => text_of(problem),
        error => error.to_string(),
    };
    AcmeError::Refused { field, why: why + hint }
}
