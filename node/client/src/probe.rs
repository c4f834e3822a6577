//! The checks of a DERP server that `causeway doctor` and the nodes' prober share. They use the proxy and the trust of a
//! [`ClientBuilder`].

mod addresses;
mod bridge;
mod check;
pub mod dns;
mod https;
#[doc(hidden)]
pub mod reverse_proxy;
mod stun;
mod visitor;

use std::path::Path;
use std::time::Duration;

use causeway_proto::key::NodePrivate;
use zeroize::Zeroizing;

use crate::error::{ConfigError, MapError};
use crate::{ClientBuilder, Endpoint, derpmap, private_file};
pub use addresses::{check_port, is_own_address, resolve, udp_socket_to};
pub use bridge::{bridge_gateways, is_in_container};
pub use check::{Check, Status, Step};
pub use https::{check_certificate, check_https, classify, needs_trusted_ca, presented_certificate, without_verification};
pub use stun::{STUN_PREFIX, check_stun};
pub use visitor::{PACKET_LEN, RESEND_PAUSE, Visitor, classify_login};

/// The time limit of each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// The proxy through which `client` reaches `endpoint`, as `HOST:PORT`.
#[must_use]
pub fn proxy_for<'a>(client: &'a ClientBuilder, endpoint: &Endpoint) -> Option<&'a str> {
    client.login.route.proxy_for(endpoint).map(|proxy| proxy.endpoint().name.as_str())
}

/// Requests `path`, and returns the status and the body. `url` names the request in errors.
///
/// # Errors
///
/// Returns a [`MapError`] if there is no complete response.
pub async fn get(client: &ClientBuilder, endpoint: &Endpoint, path: &str, url: &str) -> Result<(u16, Vec<u8>), MapError> {
    derpmap::get_by(&client.login.route, endpoint, path, url).await
}

/// Reads a client key from a private file, which is created if it does not exist.
///
/// # Errors
///
/// Returns [`ConfigError::KeyFile`] if the file is invalid, or cannot be read or created.
pub fn load_or_make_key(path: &Path) -> Result<NodePrivate, ConfigError> {
    let text = private_file::load_or_make(path, || Zeroizing::new(NodePrivate::generate().expose_text() + "\n"))?;
    let invalid = |_| ConfigError::KeyFile { path: path.to_owned(), why: "expected `privkey:` and 64 hex digits".to_owned() };
    text.trim_start_matches('\u{feff}').trim().parse().map_err(invalid)
}

/// The app name in the logins of `causeway doctor`.
pub const DOCTOR_APP_NAME: &str = "causeway-doctor";

/// The name of a lock file in a node's data directory. `causeway init` and `join` hold the lock while they change the node's
/// ports.
///
/// A node that starts during that time also keeps the ports of its last run open.
#[doc(hidden)]
pub const PORT_CHANGE_LOCK_FILE: &str = "port-change.lock";
