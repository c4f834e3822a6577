//! All that the doctor can find. Codes are stable, and `troubleshooting.md` lists them.

use serde::{Serialize, Serializer};

use super::Status;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    pub(crate) name: &'static str,
    /// [`Status::Failed`] or [`Status::Warning`].
    pub(crate) severity: Status,
    pub(crate) cause: &'static str,
    pub(crate) remedy: &'static str,
}

macro_rules! catalogue {
    ($($code:ident, $name:literal, $severity:ident, $cause:literal, $remedy:literal;)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Code {
            $($code,)*
        }

        const ENTRIES: &[Entry] = &[$(Entry { name: $name, severity: Status::$severity, cause: $cause, remedy: $remedy },)*];
    };
}

catalogue! {
    MapUnavailable, "map_unavailable", Failed,
        "the DERP map cannot be loaded",
        "check its URL; a node serves `/derpmap` once it has joined a fleet";
    MapInvalid, "map_invalid", Failed,
        "clients cannot use this DERP map",
        "fix what `causeway derpmap check` reports; a client prints its map in JSON with `tailscale debug derp-map`";
    MapDoubtful, "map_doubtful", Warning,
        "the DERP map probably has a mistake",
        "review what `causeway derpmap check` reports";
    DnsNoAddress, "dns_no_address", Failed,
        "the host name has no address",
        "create its A or AAAA record, or wait for caches to expire";
    PortRefused, "port_refused", Failed,
        "nothing listens on the DERP port",
        "start the server, and compare its port with the map's; publish a container's port";
    PortUnreachable, "port_unreachable", Failed,
        "the DERP port does not answer",
        "check the address, and allow the TCP port in the host's and the provider's firewalls";
    AddressUnreachable, "address_unreachable", Warning,
        "the server answers on only some of its addresses",
        "listen and open the firewall for both IPv4 and IPv6, or remove the address from DNS and the map";
    HttpsProxyFailed, "https_proxy_failed", Failed,
        "the proxy in `HTTPS_PROXY` does not connect to the server",
        "check its address and credentials, and that it allows CONNECT to this port; or add the server to `NO_PROXY`";
    TlsFailed, "tls_failed", Failed,
        "the port does not complete a TLS handshake",
        "check that the server has a certificate for this name, and that it and its load balancer agree on TLS and the PROXY protocol";
    CertificateUntrusted, "certificate_untrusted", Failed,
        "the certificate is not from a trusted CA",
        "serve the full chain; for a private CA pass `--tls-ca`; for a self-signed certificate check the map that pins it";
    CertificateWrongName, "certificate_wrong_name", Failed,
        "the certificate is for another name",
        "issue one for the name that clients use, or correct that name";
    CertificateNotPinned, "certificate_not_pinned", Failed,
        "the certificate is not the one that the map pins",
        "publish the current map; if that does not help, a proxy is intercepting TLS";
    CertificateExpired, "certificate_expired", Failed,
        "the certificate has expired, or is not valid yet",
        "renew it, and check the server's log for why renewal failed";
    CertificateExpiring, "certificate_expiring", Warning,
        "the certificate is overdue for renewal",
        "renew it, and check the server's log for why renewal failed";
    ClockWrong, "clock_wrong", Failed,
        "the certificate is valid by the server's clock, but not by this machine's",
        "enable time synchronisation on both";
    UpgradeDropped, "upgrade_dropped", Failed,
        "a reverse proxy drops the `Upgrade` header",
        "make it pass `Upgrade` and `Connection` over HTTP/1.1, or forward TCP instead";
    Redirected, "redirected", Failed,
        "the request for `/derp` is redirected",
        "exempt it from logins and redirects; list a proxy that terminates TLS in `http.trusted_proxies`";
    ServerUnavailable, "server_unavailable", Failed,
        "the server or its reverse proxy reports an error",
        "check that the relay runs and is not drained, and the proxy's upstream address";
    NotDerp, "not_derp", Failed,
        "the server does not speak DERP",
        "check the name and the port, and route `/derp` to the relay";
    ClockSkew, "clock_skew", Warning,
        "the server's clock differs from this machine's",
        "enable time synchronisation on both";
    StunUnanswered, "stun_unanswered", Failed,
        "STUN gets no answer, so clients cannot form direct paths through this server",
        "allow the UDP port in all firewalls, including this network's, and publish a container's port as UDP";
    StunAddressPrivate, "stun_address_private", Warning,
        "STUN sees clients at a private address, so direct paths fail",
        "preserve source addresses: use host networking, and no UDP proxy";
    LoginRefused, "login_refused", Failed,
        "the server refuses the login",
        "if it admits only your tailnet, pass `--expect-refusal`, or admit the key of `--node-key`; otherwise check its log";
    LoginOpen, "login_open", Failed,
        "the server admits a client that it should refuse",
        "configure `[admission]`, or derper's `-verify-clients`";
    PacketLost, "packet_lost", Failed,
        "the server accepts the login, but relays no packet",
        "check its log and drop counters, a proxy's buffering, and the path's MTU";
    ServerUnhealthy, "server_unhealthy", Warning,
        "the server reports a problem to its clients",
        "see the detail; `causeway budget` shows whether a node has spent its budget";
    RegionNotMeshed, "region_not_meshed", Failed,
        "the nodes of a region do not forward to each other",
        "put them in one fleet or mesh, or give each a region of its own";
}

impl Code {
    pub(crate) const fn entry(self) -> Entry {
        ENTRIES[self as usize]
    }
}

impl Serialize for Code {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.entry().name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_troubleshooting_page_has_every_entry() {
        let row = |Entry { name, severity, cause, remedy }: &Entry| {
            format!("| `{name}`{} | {cause} | {remedy} |\n", if *severity == Status::Warning { " (warning)" } else { "" })
        };
        let table: String = ENTRIES.iter().map(row).collect();
        assert!(include_str!("../../../docs/operations/troubleshooting.md").contains(&table), "expected:\n{table}");
    }
}
