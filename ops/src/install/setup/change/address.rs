//! Changes the node's host name and its published addresses, with the keys that repeat them.

use std::net::IpAddr;

use causeway_client::is_private;
use causeway_client::probe::{dns, is_own_address};

use super::reach::Reach;
use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::config::{Config, key};
use crate::install::setup::addresses::{self, published};
use crate::install::setup::options::{Options, PublicPorts, set_host};

/// Whether `--set` gives the address to advertise. Such an address is trusted without a reachability test.
pub(super) fn is_vouched_for(node: &Options) -> bool {
    node.set.iter().filter_map(|field| field.split_once('=')).any(|(name, value)| {
        value.trim_matches([' ', '"', '\'']).parse().is_ok_and(|address| key::advertised(address).name == name.trim())
    })
}

pub(super) fn unreachable(config: &Config) -> Failure {
    let host = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let port = PublicPorts::of(config).derp;
    let family = if host.contains(':') { key::ADVERTISE_IPV6 } else { key::ADVERTISE_IPV4 }.name;
    let address = if host.parse::<IpAddr>().is_ok() { &host } else { "ADDRESS" };
    Failure::Usage(format!(
        "a test does not reach this server at {host}, port {port}, although it does at the present address: check HOST, its DNS \
         records and any forwarded or published port. If only a NAT blocks the test, add --set {family}={address}"
    ))
}

pub(super) async fn edit(config: &mut Config, node: &Options, reach: &Reach<'_>) -> Result<(), Failure> {
    let old = config.clone();
    let old_host = old.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let host = if node.host.is_empty() { &old_host } else { &node.host };
    let is_name = host.parse::<IpAddr>().is_err();
    let is_new_host = *host != old_host;
    if is_new_host {
        if !is_vouched_for(node) {
            addresses::check_resolves(host).await?;
        }
        replace_host(config, &old_host, host, reach).await;
    }
    let follows_dns = old.get(key::PROBER_CHECK_ADDRESSES) != Some(false);
    if node.has_dynamic_dns {
        for address in published(config) {
            config.remove(key::advertised(address));
        }
        addresses::publish(config, node, async |_, _| false).await?;
    } else if is_name && !is_vouched_for(node) && (follows_dns || is_new_host && !published(&old).is_empty()) {
        follow_dns(config, node, is_new_host, reach).await?;
    }
    update_repetitions(config, &old);
    Ok(())
}

async fn replace_host(config: &mut Config, old_host: &str, host: &str, reach: &Reach<'_>) {
    let old_addresses = published(config);
    set_host(config, host);
    if let Ok(new) = host.parse::<IpAddr>() {
        for other in old_addresses {
            if other.is_ipv4() != new.is_ipv4() && other.to_string() != old_host && reach.leads_here(other).await {
                config.advertise_address(other);
            }
        }
    } else if let Ok(old) = old_host.parse::<IpAddr>()
        && old_addresses == [old]
    {
        // The other address family was set to `none` only because there was no name to resolve.
        config.remove(if old.is_ipv4() { key::ADVERTISE_IPV6 } else { key::ADVERTISE_IPV4 });
    }
}

/// Replaces the published addresses that the name no longer has.
async fn follow_dns(config: &mut Config, node: &Options, is_new_host: bool, reach: &Reach<'_>) -> Result<(), Failure> {
    let name = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let records = dns::publishable_addresses(&name).await;
    let addresses = published(config);
    let mut kept = Vec::new();
    for address in addresses.iter().copied() {
        if records.contains(&address) || !is_outdated(address, &records, is_new_host, reach).await {
            kept.push(address);
        }
    }
    if !is_new_host && kept == addresses {
        return Ok(());
    }
    for address in addresses {
        config.remove(key::advertised(address));
    }
    addresses::publish(config, node, async |address, _| kept.contains(&address) || reach.leads_here(address).await).await?;
    for address in kept {
        config.advertise_address(address);
    }
    Ok(())
}

/// Whether to stop publishing `address`, which is not among the name's DNS `records`. The operator may have chosen it on purpose.
async fn is_outdated(address: IpAddr, records: &[IpAddr], is_new_host: bool, reach: &Reach<'_>) -> bool {
    // With split DNS, a public server sees its own private address.
    let records: Vec<IpAddr> = records.iter().copied().filter(|record| is_private(address) || !is_private(*record)).collect();
    if records.is_empty() {
        return false;
    }
    if is_new_host || !reach.leads_here(address).await {
        return true;
    }
    let Some(record) = records.into_iter().find(|record| record.is_ipv4() == address.is_ipv4()) else { return false };
    let is_replaced = reach.leads_here(record).await;
    if !is_replaced {
        note(&format!("warning: {address} stays published: the name has {record}, but a test did not reach this server there"));
    }
    is_replaced
}

/// Updates the other configuration keys that contain the old host name or an old address.
fn update_repetitions(config: &mut Config, old: &Config) {
    let old_host = old.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let host = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let addresses = published(config);
    let dropped: Vec<IpAddr> = published(old).into_iter().filter(|address| !addresses.contains(address)).collect();
    if let Some((mesh_host, port)) = old.get(key::ADVERTISE_MESH).unwrap_or_default().rsplit_once(':') {
        let mesh_host = mesh_host.trim_matches(['[', ']']);
        if mesh_host == old_host || mesh_host.parse().is_ok_and(|address| dropped.contains(&address)) {
            config
                .set(key::ADVERTISE_MESH, if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") });
        }
    }
    let listeners = [
        key::DERP_LISTEN,
        key::DERP_PLAIN_HTTP_LISTEN,
        key::STUN_LISTEN,
        key::MESH_LISTEN,
        key::METRICS_LISTEN,
        key::OPERATOR_LISTEN,
    ];
    for listener in listeners {
        if let Some(bound) = old.get(listener)
            && dropped.contains(&bound.ip())
            && let Some(address) = addresses.iter().find(|new| new.is_ipv4() == bound.is_ipv4() && is_own_address(**new))
        {
            config.set(listener, (*address, bound.port()));
        }
    }
    let mut domains = old.list(key::TLS_ACME_DOMAINS);
    if !domains.is_empty() && host != old_host && !domains.contains(&host) {
        domains.retain(|domain| *domain != old_host);
        domains.insert(0, host);
        config.set(key::TLS_ACME_DOMAINS, domains);
    }
}
