//! The `[operator]` section.

use std::net::SocketAddr;
use std::path::PathBuf;

use socket2::Type;

use crate::base::config::{Check, Section, optional_path, section};

section! {
    pub struct OperatorSection {
        /// Unix socket of the operator API. Empty: operator.sock in data_dir.
        socket: String;
        /// TCP address of the operator API over mutual TLS. Callers need a certificate from the operator
        /// CA. Empty: off.
        listen: String;
    }
}

/// The operator API's listeners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operator {
    /// Path of the Unix socket.
    pub socket: PathBuf,
    /// The address of the mutual TLS listener, or `None` if it is disabled.
    pub listen: Option<SocketAddr>,
}

impl Section for OperatorSection {
    type Settings = Operator;

    fn settings(&self, check: &mut Check) -> Operator {
        Operator {
            socket: optional_path(&self.socket).unwrap_or_else(|| check.data_dir.join("operator.sock")),
            listen: check.optional_listener("operator.listen", Type::STREAM, &self.listen),
        }
    }
}
