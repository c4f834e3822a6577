//! The `[derp]` and `[own_port]` configuration sections and their validation.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use causeway_proto::key::NodePrivate;
use socket2::Type;

use crate::base::config::{Check, Section, optional_path, section};

section! {
    pub struct DerpSection {
        /// TCP address for DERP over TLS and the HTTP endpoints for clients. In every listener, `[::]`
        /// accepts IPv4 and IPv6, and also works on a host without IPv6.
        listen: String = "[::]:443".into();
        /// TCP address for plain HTTP: the captive portal check and redirects to HTTPS. It serves DERP only
        /// to loopback addresses and trusted proxies. Empty: off.
        plain_http_listen: String;
        /// Serve DERP and all other endpoints to any address on plain_http_listen. Use this only behind a
        /// proxy that terminates TLS: connections without TLS are unprotected.
        plain_http_serves_derp: bool = false;
        /// File that preserves the DERP server key across restarts (created if missing, mode 600). Empty: a
        /// new key for each process, which is safer because a captured login cannot be replayed after a
        /// restart. If it is read-only, a new or restored key goes into `data_dir` instead.
        server_key_file: String;
    }
}

/// The validated settings of the DERP listeners.
#[derive(Debug, Clone)]
pub(crate) struct Derp {
    /// The address of the TLS listener.
    pub listen: SocketAddr,
    /// The address of the plain HTTP listener, if enabled.
    pub plain_http_listen: Option<SocketAddr>,
    /// Whether the plain listener serves DERP and all other endpoints to any address.
    pub plain_http_serves_derp: bool,
    /// The file that preserves the server key across restarts.
    pub server_key_file: Option<PathBuf>,
    /// The key in that file, if it exists already.
    pub server_key: Option<NodePrivate>,
}

impl Section for DerpSection {
    type Settings = Derp;

    fn settings(&self, check: &mut Check) -> Derp {
        let mut server_key_file = optional_path(&self.server_key_file);
        let mut server_key = None;
        if let Some(file) = &mut server_key_file {
            server_key = read_server_key(file, check);
            let stand_in = stand_in(&check.data_dir, server_key.as_ref());
            if check.files.exists(&stand_in) || (!check.files.exists(file) && is_read_only(file)) {
                server_key = read_server_key(&stand_in, check);
                *file = stand_in;
            }
        }
        Derp {
            listen: check.listener("derp.listen", Type::STREAM, &self.listen),
            plain_http_listen: check.optional_listener("derp.plain_http_listen", Type::STREAM, &self.plain_http_listen),
            plain_http_serves_derp: self.plain_http_serves_derp,
            server_key,
            server_key_file,
        }
    }
}

/// Returns `None` if the file is missing. It is then created at startup.
fn read_server_key(file: &Path, check: &mut Check) -> Option<NodePrivate> {
    if !check.files.exists(file) {
        return None;
    }
    check.secret("derp.server_key_file", &file.to_string_lossy(), NodePrivate::from_typed)
}

/// Where the node keeps a key that it cannot write to `derp.server_key_file`. The name depends on the `configured` key, so that
/// the operator's next edit of `derp.server_key_file` takes effect.
pub(crate) fn stand_in(data_dir: &Path, configured: Option<&NodePrivate>) -> PathBuf {
    let replaces = configured.map(|key| format!("-{}", data_encoding::HEXLOWER.encode(&key.public().as_bytes()[..8])));
    data_dir.join(format!("server-key{}", replaces.unwrap_or_default()))
}

/// Whether the file's directory is on a read-only mount, as /etc/causeway is for the service.
pub(crate) fn is_read_only(file: &Path) -> bool {
    let existing = file.ancestors().skip(1).find(|dir| dir.exists());
    existing.is_some_and(|dir| rustix::fs::access(dir, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ROFS))
}

section! {
    /// For a node behind a reverse proxy that terminates TLS (docs/operations/behind-a-proxy.md).
    pub struct OwnPortSection {
        /// Have links list the port of derp.listen before the proxy's, once another node has reached it.
        /// Clients then fail over at once when this node stops. Requires tls.self_signed.
        enabled: bool = false;
    }
}

impl Section for OwnPortSection {
    /// Whether it is enabled.
    type Settings = bool;

    fn settings(&self, _: &mut Check) -> bool {
        self.enabled
    }
}
