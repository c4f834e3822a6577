//! Builds the node's record, which its peers see and from which its DERP map entry is derived, and the control plane's
//! configuration.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use causeway_control::{Config as ControlConfig, Deps, Tracing};
use causeway_proto::key::NodePublic;
use causeway_rpc::v1;

use super::listeners::Bound;
use super::mesh_port;
use super::reach::Reach;
use super::settings::Config;
use crate::base::lifecycle::clock::wall_clock;
use crate::base::lifecycle::tasks::Tasks;
use crate::base::telemetry::traces::{inject, proposal};
use crate::ingress::stun;
use crate::server::listener::advertise::Advertise;

/// The node's record; the control plane fills in its identity. `pin` is that of a self-signed certificate.
pub(super) fn node_record(
    config: &Config,
    bound: &Bound,
    reach: &Reach,
    derp_public_key: &NodePublic,
    pin: Option<String>,
) -> v1::NodeRecord {
    let advertise = &reach.listed;
    let region = &config.region;
    v1::NodeRecord {
        name: config.node.name.clone(),
        region: Some(v1::Region {
            id: region.id.0,
            code: region.code.clone(),
            name: region.name.clone(),
            latitude: region.latitude,
            longitude: region.longitude,
        }),
        mesh_addr: mesh_addr(advertise, bound.get(mesh_port::LABEL)),
        relay: Some(v1::RelayEndpoint {
            host_name: advertise.host_name.clone(),
            ipv4: advertise.ipv4.clone(),
            ipv6: advertise.ipv6.clone(),
            derp_port: advertise.derp_port.unwrap_or(bound.derp.port()).into(),
            stun_port: bound
                .get(stun::NAME)
                .filter(|_| reach.lists_stun)
                .map_or(-1, |stun| advertise.stun_port.unwrap_or(stun.port()).into()),
            can_port80: advertise.can_port80,
            stun_only: advertise.stun_only,
            cert_name: Some(advertise.cert_name.clone()).filter(|name| !name.is_empty()).or(pin).unwrap_or_default(),
            insecure_for_tests: advertise.insecure_for_tests,
            derp_public_key: derp_public_key.as_bytes().to_vec().into(),
        }),
        voter_eligible: config.raft.voter_eligible,
        // Not inlined, because rollout tests create a second version by patching the string in the shipped binary.
        version: std::hint::black_box(crate::VERSION).to_owned(),
        ..v1::NodeRecord::default()
    }
}

/// The address that peers dial. The port is 0 for a standalone node without a mesh port.
pub(super) fn mesh_addr(advertise: &Advertise, bound: Option<SocketAddr>) -> String {
    let host = mesh_host(advertise, has_ipv4_route);
    let Some(mesh) = bound else { return format!("{host}:0") };
    advertise.mesh.clone().unwrap_or_else(|| format!("{host}:{}", mesh.port()))
}

/// The host that peers dial. A fixed address is preferred, because it needs no DNS. IPv6 is chosen only on a node without IPv4,
/// because other nodes may lack it.
fn mesh_host(advertise: &Advertise, has_ipv4: impl FnOnce() -> bool) -> String {
    match (advertise.ipv4.as_str(), advertise.ipv6.parse::<Ipv6Addr>()) {
        ("none", Ok(ipv6)) => format!("[{ipv6}]"),
        ("", Ok(ipv6)) if !has_ipv4() => format!("[{ipv6}]"),
        ("" | "none", _) if advertise.host_name.contains(':') => format!("[{}]", advertise.host_name),
        ("" | "none", _) => advertise.host_name.clone(),
        (ipv4, _) => ipv4.to_owned(),
    }
}

/// Whether this host has a default route for IPv4. Sends nothing.
fn has_ipv4_route() -> bool {
    const DOCUMENTATION: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| socket.connect((DOCUMENTATION, 9))).is_ok()
}

/// Names of a self-signed certificate: everything that clients may dial.
pub(super) fn certificate_names(advertise: &Advertise) -> Vec<String> {
    let addresses = [&advertise.ipv4, &advertise.ipv6].into_iter().filter(|address| !matches!(address.as_str(), "" | "none"));
    std::iter::once(&advertise.host_name).chain(addresses).cloned().collect()
}

/// The control plane's part of the configuration.
pub(super) fn control_config(config: &Config, record: v1::NodeRecord) -> ControlConfig {
    ControlConfig {
        name: config.node.name.clone(),
        data_dir: config.node.data_dir.clone(),
        mesh_key: config.node.mesh_key.clone(),
        mesh_key_next: config.node.mesh_key_next.clone(),
        record,
        seeds: config.discovery.clone(),
        profile: config.raft.profile,
        voter_eligible: config.raft.voter_eligible,
        settle_time: Duration::from_secs(config.raft.settle_seconds),
        standalone: config.node.standalone,
    }
}

/// Where the control plane's tasks start and which clock it reads.
pub(super) fn control_deps(tasks: &Tasks) -> Deps {
    Deps {
        tracker: tasks.tracker.clone(),
        cancel: tasks.cancel.clone(),
        clock: Arc::new(wall_clock),
        tracing: Tracing { proposal, inject },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_dial_an_ipv6_address_only_if_the_node_has_no_ipv4() {
        for (host_name, ipv4, ipv6, has_ipv4, host) in [
            ("a.example", "192.0.2.7", "2001:db8::7", true, "192.0.2.7"),
            ("a.example", "", "2001:db8::7", true, "a.example"),
            ("a.example", "", "2001:db8::7", false, "[2001:db8::7]"),
            ("a.example", "none", "2001:db8::7", true, "[2001:db8::7]"),
            ("a.example", "none", "", false, "a.example"),
            ("2001:db8::7", "", "", true, "[2001:db8::7]"),
        ] {
            let advertise = Advertise {
                host_name: host_name.into(),
                ipv4: ipv4.into(),
                ipv6: ipv6.into(),
                derp_port: None,
                stun_port: None,
                can_port80: false,
                stun_only: false,
                cert_name: String::new(),
                insecure_for_tests: false,
                mesh: None,
            };
            assert_eq!(mesh_host(&advertise, || has_ipv4), host, "{advertise:?}");
        }
    }
}
