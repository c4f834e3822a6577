//! `[proxy_protocol]`: the load balancers in front of the DERP listeners.

use crate::base::config::{Check, Cidr, Section, section};
use crate::server::http::Port;

section! {
    /// Networks of TCP load balancers, per listener. Connections from these networks must start with a
    /// PROXY protocol header (version 1 or 2), which supplies the client's address. A PROXY header from
    /// any other address is refused. Empty: off.
    pub struct ProxyProtocolSection {
        /// For `derp.listen`.
        derp: Vec<String>;
        /// For `derp.plain_http_listen`.
        plain_http: Vec<String>;
    }
}

/// For each listener, the networks of the load balancers. Their connections must start with a PROXY
/// header.
#[derive(Clone, Debug, Default)]
pub(crate) struct Balancers {
    /// The load balancers in front of the TLS listener.
    pub derp: Vec<Cidr>,
    /// The load balancers in front of the plain HTTP listener.
    pub plain_http: Vec<Cidr>,
}

impl Balancers {
    /// Returns the load balancers in front of `port`.
    #[must_use]
    pub(crate) fn of(&self, port: Port) -> &[Cidr] {
        match port {
            Port::Derp => &self.derp,
            Port::Plain => &self.plain_http,
            Port::Metrics => &[],
        }
    }
}

impl Section for ProxyProtocolSection {
    type Settings = Balancers;

    fn settings(&self, check: &mut Check) -> Balancers {
        Balancers {
            derp: check.networks("proxy_protocol.derp", &self.derp),
            plain_http: check.networks("proxy_protocol.plain_http", &self.plain_http),
        }
    }
}
