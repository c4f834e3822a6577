//! Who has sent a request.

use std::sync::Arc;

use causeway_control::identity::Role;

/// Who calls, as every request's extensions tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// What they may do.
    pub role: Role,
    /// By the Unix socket.
    pub local: bool,
    /// The account of this machine, or the certificate's name and where it comes from; for the audit log.
    pub who: Arc<str>,
}

impl Caller {
    /// Who sent a request; every request has a caller.
    #[must_use]
    pub fn of<T>(request: &tonic::Request<T>) -> Self {
        let unknown = || Self { role: Role::Viewer, local: false, who: "unknown".into() };
        request.extensions().get::<Self>().cloned().unwrap_or_else(unknown)
    }
}
