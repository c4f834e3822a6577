//! Falls back to IPv4 where another program has the port of a default listener on IPv6.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::Type;

use super::settings::{Config, FileConfig, Source};
use crate::server::listener::socket::try_bind;

/// Restricts a default dual-stack listener to IPv4 if its port is taken on IPv6. An explicitly configured address is left
/// unchanged, and fails when it is bound.
pub(super) fn narrow_defaults(config: &mut Config, source: &Source) {
    let explicit = source.explicit_listeners();
    let FileConfig { derp, stun, mesh, .. } = FileConfig::default();
    for (section, default, kind, address) in [
        ("derp", derp.listen, Type::STREAM, Some(&mut config.derp.listen)),
        ("stun", stun.listen, Type::DGRAM, config.stun.as_mut().map(|stun| &mut stun.listen)),
        ("mesh", mesh.listen, Type::STREAM, config.mesh.listen.as_mut()),
    ] {
        let Some(address) = address.filter(|address| address.to_string() == default && !explicit.contains(section)) else {
            continue;
        };
        if let Some(ipv4) = ipv4_instead(*address, kind) {
            tracing::warn!(
                listener = section,
                address = %ipv4,
                "the default port is in use on IPv6, so the node listens on IPv4 only; set {section}.listen to choose the address"
            );
            *address = ipv4;
        }
    }
}

/// Returns `0.0.0.0` with the port of `address`, if that port is in use on IPv6 only.
fn ipv4_instead(address: SocketAddr, kind: Type) -> Option<SocketAddr> {
    let ipv4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port()));
    let is_taken = try_bind(address, kind).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
    (is_taken && try_bind(ipv4, kind).is_ok()).then_some(ipv4)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv6Addr, TcpListener, UdpSocket};

    use super::*;

    #[test]
    fn only_a_port_that_is_free_on_ipv4_falls_back() {
        let instead = |taken: io::Result<SocketAddr>, kind| {
            let port = taken.expect("bound").port();
            ipv4_instead((Ipv6Addr::UNSPECIFIED, port).into(), kind).map(|address| (address.ip(), address.port() == port))
        };
        let on_ipv4 = TcpListener::bind("127.0.0.1:0").expect("a port");
        assert_eq!(instead(on_ipv4.local_addr(), Type::STREAM), None);
        // A host without IPv6 has no such conflict.
        let (Ok(tcp), Ok(udp)) = (TcpListener::bind("[::1]:0"), UdpSocket::bind("[::1]:0")) else { return };
        let expected = Some((Ipv4Addr::UNSPECIFIED.into(), true));
        assert_eq!(instead(tcp.local_addr(), Type::STREAM), expected);
        assert_eq!(instead(udp.local_addr(), Type::DGRAM), expected);
    }
}
