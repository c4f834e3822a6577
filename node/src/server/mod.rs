//! What the protocols in `ingress` share to accept clients: listeners, TLS certificates, HTTP and admission.

pub(crate) mod admission;
pub(crate) mod certificates;
pub(crate) mod debug;
pub(crate) mod http;
pub(crate) mod listener;
pub(crate) mod protocol;
