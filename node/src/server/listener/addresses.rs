//! Where this node listens, by the names that operators and programs find in every listing. What is off has none.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use causeway_control::Published;
use causeway_rpc::wire::v1;
use tokio::sync::watch;

/// The host by which clients reach a door. Nobody else's machine reaches loopback, whatever the node's name leads to.
pub fn host_of(bound: SocketAddr, host_name: &str) -> String {
    if bound.ip().is_loopback() { bound.ip().to_string() } else { host_name.to_owned() }
}

/// HOST:PORT of a door, as clients dial it.
pub fn reached_at(bound: SocketAddr, host_name: &str) -> String {
    let host = host_of(bound, host_name);
    match host.parse::<IpAddr>() {
        Ok(ip) => SocketAddr::new(ip, bound.port()).to_string(),
        Err(_) => format!("{host}:{}", bound.port()),
    }
}

/// Addresses as bound, and in place of some what doors have published. Cheap to ask, and always of now.
#[derive(Clone, Debug)]
pub struct Listing {
    bound: BTreeMap<String, String>,
    published: watch::Receiver<Published>,
}

impl Listing {
    /// Of these addresses.
    #[must_use]
    pub const fn new(bound: BTreeMap<String, String>, published: watch::Receiver<Published>) -> Self {
        Self { bound, published }
    }

    /// All of them.
    #[must_use]
    pub fn now(&self) -> v1::Listeners {
        let published = self.published.borrow().clone();
        v1::Listeners::new(self.bound.clone().into_iter().chain(published).collect())
    }

    /// Waits until a door has published something else. Cancel safe.
    pub async fn changed(&mut self) {
        if self.published.changed().await.is_err() {
            // The doors have gone.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::reached_at;

    #[test]
    fn clients_dial_the_nodes_name_unless_the_door_is_on_loopback() {
        for (bound, host_name, address) in [
            ("0.0.0.0:8443", "relay.example", "relay.example:8443"),
            ("[::]:8443", "2001:db8::1", "[2001:db8::1]:8443"),
            ("127.0.0.1:5", "relay.example", "127.0.0.1:5"),
        ] {
            assert_eq!(reached_at(bound.parse().expect("an address"), host_name), address);
        }
    }
}
