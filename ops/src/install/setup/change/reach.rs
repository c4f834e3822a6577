//! Tests whether an address leads to this machine, while the installed node may hold its ports.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use causeway_client::{Endpoint, probe};
use causeway_rpc::v1::NodeStatus;
use futures::future::join_all;
use rustls_pki_types::CertificateDer;

use crate::install::config::{Config, key};
use crate::install::setup::addresses::published;
use crate::install::setup::hairpin;
use crate::install::setup::options::PublicPorts;
use crate::install::setup::ports::{Ports, listened_on_by};
use crate::install::setup::proxy::is_proxied;
use crate::observe::doctor;

/// How many of a name's addresses are tried.
const ADDRESSES_MAX: usize = 8;

pub(crate) struct Reach<'a> {
    installed: &'a Config,
    running: Option<&'a NodeStatus>,
}

impl<'a> Reach<'a> {
    pub(crate) const fn new(installed: &'a Config, running: Option<&'a NodeStatus>) -> Self {
        Self { installed, running }
    }

    /// The ports that are available once the node has stopped.
    pub(super) fn ports(&self) -> Ports {
        let Some(status) = self.running else { return Ports::of_this_machine() };
        // The node's status omits the old listeners that it keeps open after a configuration change, so ask the kernel.
        let mut released = listened_on_by(status.pid);
        for (name, address) in status.listeners.iter().flat_map(|listeners| &listeners.by_name) {
            let Ok(address) = address.trim_start_matches("http://").trim_end_matches("/metrics").parse::<SocketAddr>() else {
                continue;
            };
            if name == "derp" || name == "plain_http" {
                released.push(address.port());
            } else if name != "stun" {
                released.retain(|port| *port != address.port());
            }
        }
        Ports::of_this_machine().released(released)
    }

    /// Whether an address that clients dial with `config` leads here.
    pub(crate) async fn finds(&self, config: &Config) -> bool {
        // While the node is stopped, a new port can be tested too. A container may not have published it.
        let tests_port = self.running.is_none() && is_proxied(config) == is_proxied(self.installed);
        let reach = Reach::new(if tests_port { config } else { self.installed }, self.running);
        let tests = dialled(config).await.into_iter().map(|address| reach.leads_here(address));
        join_all(tests).await.contains(&true)
    }

    /// Whether `address` leads to this machine. False behind a NAT without hairpinning.
    pub(super) async fn leads_here(&self, address: IpAddr) -> bool {
        if probe::is_own_address(address) {
            return true;
        }
        let is_proxied = is_proxied(self.installed);
        if self.running.is_none() {
            return hairpin::leads_here(address, is_proxied, self.installed).await;
        }
        let port = PublicPorts::of(self.installed).derp;
        let mut local = match self.installed.get(key::DERP_LISTEN) {
            Some(listen) if !is_proxied => listen,
            _ => (Ipv4Addr::LOCALHOST, port).into(),
        };
        if local.ip().is_unspecified() {
            local.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let own = self.certificate_at(local).await;
        own.is_some() && self.certificate_at((address, port).into()).await == own
    }

    async fn certificate_at(&self, address: SocketAddr) -> Option<CertificateDer<'static>> {
        let endpoint = Endpoint::at(address, &self.installed.get(key::ADVERTISE_HOST_NAME)?);
        probe::presented_certificate(&doctor::client(None).ok()?, &endpoint).await
    }
}

/// The published addresses, or else those of the host name.
pub(super) async fn dialled(config: &Config) -> Vec<IpAddr> {
    let addresses = published(config);
    if !addresses.is_empty() {
        return addresses;
    }
    let host = config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let found = causeway_dial::resolve(&host, 0).await.into_iter().flatten();
    found.map(|address| address.ip()).rev().take(ADDRESSES_MAX).collect()
}
