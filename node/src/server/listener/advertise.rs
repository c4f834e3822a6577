//! `[advertise]`: the names, addresses and ports under which clients and other nodes reach the listeners.

use std::net::IpAddr;

use causeway_proto::derpmap::{is_cert_name, is_host_name};

use crate::base::config::{Check, Section, as_dialled, section};

section! {
    /// How this node appears in the DERP map and to other nodes.
    pub struct AdvertiseSection {
        /// DNS name or IP address that clients dial and verify the certificate against. Required.
        host_name: String, example: "fra-1.relay.example";
        /// Fixed IP addresses. Empty: clients use DNS. `none`: disable this address family.
        ipv4: String;
        ipv6: String;
        /// Ports that clients dial. 0: the bound port.
        derp_port: u16 = 0;
        stun_port: u16 = 0;
        /// Set this if port 80 reaches `derp.plain_http_listen`. Clients then use it to detect captive
        /// portals.
        can_port80: bool = false;
        /// List this node in the DERP map for STUN only. It still relays for clients that connect to it.
        stun_only: bool = false;
        /// Certificate name that clients verify, or `sha256-raw:` and the certificate's digest. Empty:
        /// host_name.
        cert_name: String;
        /// Make clients skip certificate verification. For tests only.
        insecure_for_tests: bool = false;
        /// HOST:PORT that other nodes dial. Empty: the bound mesh port at ipv4 if that is set, at ipv6 on a
        /// node without IPv4, and otherwise at host_name.
        mesh: String;
    }
}

/// The advertised address of this node. Unset ports mean the bound ones.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Advertise {
    /// DNS name or address that clients dial and verify.
    pub host_name: String,
    /// Fixed IPv4 address, `none`, or empty for DNS.
    pub ipv4: String,
    /// Fixed IPv6 address, `none`, or empty for DNS.
    pub ipv6: String,
    /// DERP port.
    pub derp_port: Option<u16>,
    /// STUN port.
    pub stun_port: Option<u16>,
    /// Port 80 is reachable.
    pub can_port80: bool,
    /// Listed for STUN alone, not as a relay.
    pub stun_only: bool,
    /// Expected certificate name, or `sha256-raw:` and the certificate's digest.
    pub cert_name: String,
    /// Tells clients to skip certificate checks.
    pub insecure_for_tests: bool,
    /// The `HOST:PORT` that other nodes dial. `None` means the bound mesh port at the advertised address or host name.
    pub mesh: Option<String>,
}

impl Section for AdvertiseSection {
    type Settings = Advertise;

    fn settings(&self, check: &mut Check) -> Advertise {
        if self.host_name.is_empty() {
            check.wrong("advertise.host_name", "is missing: set the DNS name or IP address that clients use to reach this node");
        } else if !is_host_name(&as_dialled(&self.host_name)) {
            check.wrong(
                "advertise.host_name",
                format!("invalid host name `{}`: expected a DNS name or IP address without a port", self.host_name),
            );
        }
        if !is_cert_name(&self.cert_name) {
            let message = format!("invalid value `{}`: expected a DNS name, or `sha256-raw:` and 64 hex digits", self.cert_name);
            check.wrong("advertise.cert_name", message);
        }
        family(check, "advertise.ipv4", &self.ipv4, IpAddr::is_ipv4);
        family(check, "advertise.ipv6", &self.ipv6, IpAddr::is_ipv6);
        if !self.mesh.is_empty() {
            check.host_port("advertise.mesh", &self.mesh);
        }
        Advertise {
            host_name: as_dialled(&self.host_name),
            ipv4: self.ipv4.clone(),
            ipv6: self.ipv6.clone(),
            derp_port: Some(self.derp_port).filter(|port| *port != 0),
            stun_port: Some(self.stun_port).filter(|port| *port != 0),
            can_port80: self.can_port80,
            stun_only: self.stun_only,
            cert_name: self.cert_name.clone(),
            insecure_for_tests: self.insecure_for_tests,
            mesh: Some(self.mesh.clone()).filter(|mesh| !mesh.is_empty()),
        }
    }
}

fn family(check: &mut Check, field: &str, text: &str, right: fn(&IpAddr) -> bool) {
    if !matches!(text, "" | "none") && !text.parse().is_ok_and(|address| right(&address)) {
        check.wrong(
            field,
            format!("invalid address `{text}`: expected an address of this IP version, `none`, or an empty string"),
        );
    }
}
