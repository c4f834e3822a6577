//! Causes that arrive only as text. They become a type here, so that no other code reads an error's text.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reported {
    /// A change lacks a valid signature.
    Unauthorised,
    /// A peer has evicted the node.
    Evicted,
    UntrustedCertificate,
    Other,
}

impl Reported {
    /// Released nodes use one status code for every change that they refuse.
    pub(crate) fn by_node(status: &tonic::Status) -> Self {
        if causeway_rpc::order::is_unauthorised(status.message()) { Self::Unauthorised } else { Self::Other }
    }

    /// A node reports the last error of a mesh link in the words of its TLS library.
    pub(crate) fn by_mesh_link(last_error: &str) -> Self {
        if last_error.ends_with("received fatal alert: CertificateRevoked") { Self::Evicted } else { Self::Other }
    }

    /// The released `RegisterError::Unreachable` has only a description.
    pub(crate) fn by_quicpipe(why: &str) -> Self {
        if why.contains("certificate") { Self::UntrustedCertificate } else { Self::Other }
    }
}
