//! Notices that the machine has lost an address that the node advertises (`addresses.md`).

use std::time::Duration;

use causeway_client::is_private;
use causeway_client::probe::{dns, udp_socket_to};
use causeway_control::readdress_step;
use causeway_proto::checks::{Code, Finding};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::served::Served;

const DIAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Reports the lost address, unless it still accepts a connection, as it does if a NAT has taken it over. Probes from other nodes
/// are evaluated separately, in the node's health verdict.
pub(super) async fn finding(current: &Served) -> Option<Finding> {
    let lost = current.lost_address()?;
    let dialled = timeout(DIAL_TIMEOUT, TcpStream::connect((lost, current.entry.derp_port()?))).await;
    if matches!(dialled, Ok(Ok(_))) {
        return None;
    }
    // Without a route the network is down, which is another fault.
    let source = udp_socket_to((lost, 9).into()).await?.local_addr().ok()?.ip();
    // The address can return during the dial, as it does at boot.
    if source == lost {
        return None;
    }
    let is_successor = dns::is_publishable(source) && is_private(source) == is_private(lost);
    let new = if is_successor { source.to_string() } else { "NEW_ADDRESS".to_owned() };
    Some(Code::AddressChanged.of_fleet(format!(
        "it advertises {lost}, but its machine no longer has that address, and connects from {source}. To publish the new \
         address, {}",
        readdress_step(&current.entry.host_name, &new)
    )))
}
