//! Notices that the machine has lost an address that the node advertises (`addresses.md`).

use causeway_client::is_private;
use causeway_client::probe::{dns, udp_socket_to};
use causeway_control::readdress_step;
use causeway_proto::checks::{Code, Finding};

use super::served::Served;

/// The verdict drops this finding if probes still reach the node, as they do through a NAT.
pub(super) async fn finding(current: &Served) -> Option<Finding> {
    let lost = current.lost_address()?;
    // Without a route the network is down, which is another fault.
    let source = udp_socket_to((lost, 9).into()).await?.local_addr().ok()?.ip();
    let is_successor = dns::is_publishable(source) && is_private(source) == is_private(lost);
    let new = if is_successor { source.to_string() } else { "NEW_ADDRESS".to_owned() };
    Some(Code::AddressChanged.of_fleet(format!(
        "it advertises {lost}, but its machine no longer has that address, and connects from {source}. To publish the new \
         address, {}",
        readdress_step(&current.entry.host_name, &new)
    )))
}
