//! What the protocols in `ingress` share to accept clients: listeners, TLS certificates, HTTP and admission.

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod admission;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub(crate) mod certificates;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub(crate) mod debug;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub(crate) mod http;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub(crate) mod listener;
pub(crate) mod protocol;
