//! Finds the gateway of a container's bridge network (`stun.md`).

mod route;

use std::net::IpAddr;
use std::sync::LazyLock;

use causeway_secret_file::input;

/// Files that show that the process runs in a container. Docker and Podman each create one of them.
const MARKERS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];

/// The host's addresses on this container's bridge. Empty outside a container, and with host networking. Read once.
#[must_use]
pub fn bridge_gateways() -> &'static [IpAddr] {
    static GATEWAYS: LazyLock<Vec<IpAddr>> = LazyLock::new(|| find(|path| input::read_string(path).ok()));
    &GATEWAYS
}

/// Whether this process runs in a container of Docker or Podman.
#[must_use]
pub fn is_in_container() -> bool {
    MARKERS.iter().any(|marker| std::path::Path::new(marker).exists())
}

fn find(read: impl Fn(&str) -> Option<String>) -> Vec<IpAddr> {
    if MARKERS.iter().all(|marker| read(marker).is_none()) {
        return Vec::new();
    }
    // A veth device is linked to its peer. A VLAN is linked to its parent, but has a device type.
    let is_veth = |device: &str| {
        let attribute = |name| read(&format!("/sys/class/net/{device}/{name}")).unwrap_or_default();
        attribute("iflink") != attribute("ifindex") && !attribute("uevent").contains("DEVTYPE=")
    };
    let tables = ["/proc/net/route", "/proc/net/ipv6_route"].map(&read);
    let routes = tables.iter().flatten().flat_map(|table| table.lines()).filter_map(route::parse_default);
    routes.filter(|(gateway, device)| !gateway.is_unspecified() && is_veth(device)).map(|(gateway, _)| gateway).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn only_a_container_on_a_bridge_has_gateways() {
        let ipv4 = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n\
                    eth0\t00000000\t01001EAC\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
                    eth0\t0000000A\t09001EAC\t0003\t0\t0\t0\t000000FF\t0\t0\t0\n";
        let any = "0".repeat(32);
        let ipv6 = format!(
            "{any} 00 {any} 00 fd000000000000000000000000000001 00000400 00000001 00000000 00000003     eth0\n\
             {any} 00 {any} 00 {any} ffffffff 00000001 00000000 00200200       lo\n"
        );
        for (marker, link, uevent, expected) in [
            ("/.dockerenv", "8", "INTERFACE=eth0", "[172.30.0.1, fd00::1]"),
            ("/run/.containerenv", "8", "INTERFACE=eth0", "[172.30.0.1, fd00::1]"),
            ("/no-container", "8", "INTERFACE=eth0", "[]"),
            ("/.dockerenv", "7", "INTERFACE=eth0", "[]"),
            ("/.dockerenv", "2", "DEVTYPE=vlan", "[]"),
        ] {
            let files = HashMap::from([
                (marker, ""),
                ("/proc/net/route", ipv4),
                ("/proc/net/ipv6_route", &ipv6),
                ("/sys/class/net/eth0/ifindex", "7"),
                ("/sys/class/net/eth0/iflink", link),
                ("/sys/class/net/eth0/uevent", uevent),
            ]);
            let found = find(|path| files.get(path).copied().map(str::to_owned));
            assert_eq!(format!("{found:?}"), expected, "{marker} {link} {uevent}");
        }
    }
}
