//! The addresses of the node's listeners, keyed by the listener names that the ready file and the CLI show. Disabled listeners
//! are omitted.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use causeway_control::Published;
use causeway_rpc::v1;
use tokio::sync::watch;

/// The host that clients dial for a listener. A listener on loopback is not reachable under the node's host name.
pub(crate) fn host_of(bound: SocketAddr, host_name: &str) -> String {
    if bound.ip().is_loopback() { bound.ip().to_string() } else { host_name.to_owned() }
}

/// HOST:PORT of a listener, as clients dial it.
pub(crate) fn reached_at(bound: SocketAddr, host_name: &str) -> String {
    let host = host_of(bound, host_name);
    match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, bound.port()).to_string(),
        Err(_) => format!("{host}:{}", bound.port()),
    }
}

/// The bound addresses, overridden by those that the protocols have published. Reading is cheap and always current.
#[derive(Clone, Debug)]
pub(crate) struct Listing {
    bound: BTreeMap<String, String>,
    published: watch::Receiver<Published>,
}

impl Listing {
    /// Creates a listing of the `bound` and `published` addresses.
    #[must_use]
    pub(crate) const fn new(bound: BTreeMap<String, String>, published: watch::Receiver<Published>) -> Self {
        Self { bound, published }
    }

    /// The current addresses of all listeners.
    #[must_use]
    pub(crate) fn now(&self) -> v1::Listeners {
        let published = self.published.borrow().clone();
        v1::Listeners::new(self.bound.clone().into_iter().chain(published).collect())
    }

    /// Waits until a protocol publishes a different address. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.published.changed().await.is_err() {
            // The sender has been dropped, so nothing will change again.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::reached_at;

    #[test]
    fn clients_dial_the_nodes_name_unless_the_listener_is_on_loopback() {
        for (bound, host_name, address) in [
            ("0.0.0.0:8443", "relay.example", "relay.example:8443"),
            ("[::]:8443", "2001:db8::1", "[2001:db8::1]:8443"),
            ("127.0.0.1:5", "relay.example", "127.0.0.1:5"),
        ] {
            assert_eq!(reached_at(bound.parse().expect("an address"), host_name), address);
        }
    }
}
