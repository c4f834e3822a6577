//! `[proxy_protocol]`: the load balancers in front of the DERP listeners.

use crate::config::{Check, Cidr, Section, section};
use crate::http::Port;

section! {
    /// Load balancers in front (networks): what connects from there to this listener must begin with
    /// a PROXY header, version 1 or 2, and counts as a connection of the client that it names. From
    /// elsewhere a PROXY header is refused. Empty: off.
    pub struct ProxyProtocolSection {
        /// `derp.listen`:
        derp: Vec<String>;
        /// `derp.plain_http_listen`:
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
