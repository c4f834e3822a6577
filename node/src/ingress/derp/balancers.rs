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

/// From whom PROXY headers are taken, who then must send them; per listener.
#[derive(Clone, Debug, Default)]
pub struct Balancers {
    /// Of the TLS listener.
    pub derp: Vec<Cidr>,
    /// Of the plain one.
    pub plain_http: Vec<Cidr>,
}

impl Balancers {
    /// Of that listener.
    #[must_use]
    pub fn of(&self, port: Port) -> &[Cidr] {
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
