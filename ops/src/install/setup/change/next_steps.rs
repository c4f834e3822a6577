//! Updates the policy and each `causeway link` after a configuration change, and lists the steps that are left for the operator.

use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use causeway_client::probe::check_port;
use causeway_proto::time::unix_us;
use causeway_rpc::health::{LinkState, Server};
use causeway_rpc::v1::{ClusterStatus, NodeRecord, NodeStatus};
use causeway_rpc::wire::monitor::MapLink;
use tokio::time::Instant;

use super::listener::uses_port_80;
use super::{Change, policy, reach};
use crate::base::failure::Failure;
use crate::base::output::one_line;
use crate::base::poll::{Polled, poll};
use crate::base::quote;
use crate::client::api::Operator;
use crate::install::config::{Config, key};
use crate::install::setup::installation::Installation;
use crate::install::setup::options::PublicPorts;
use crate::install::setup::own_port;
use crate::install::setup::verify::RETRY_PAUSE;
use crate::operate::invitations::derp_ports;
use crate::operate::tokens;

/// How long to wait for `causeway link` to fetch the map. It polls every 30 s, and may first try an address that does not answer.
const LINK_POLL_TIME: Duration = Duration::from_secs(40);

impl Change<'_> {
    /// The ports that only the new configuration needs.
    pub(crate) fn ports_to_open(&self) -> Option<String> {
        ports_only_in(&self.new, &self.old)
    }

    /// Runs the follow-up steps. The change is already applied, so a failure only adds a step for the operator.
    pub(super) async fn follow_up(&self, installation: &mut Installation) -> Vec<String> {
        let mut steps = Vec::new();
        if let Some(ports) = self.ports_to_open() {
            steps.push(format!("In any firewall, open {ports}."));
        }
        if let Err(failure) = self.follow_up_in_fleet(installation, &mut steps).await {
            steps.push(format!("The links were not updated ({failure}): `causeway status` shows what they need."));
        }
        if let Some(ports) = ports_only_in(&self.old, &self.new) {
            steps.push(format!("Once clients have the new map, the node no longer needs {ports}."));
        }
        steps
    }

    async fn follow_up_in_fleet(&self, installation: &mut Installation, steps: &mut Vec<String>) -> Result<(), Failure> {
        let operator = &mut installation.start().await?;
        let status = operator.node_status().await?;
        let own = status.node.clone().unwrap_or_default();
        let (fleet, health) = operator.cluster_health().await?;
        steps.extend(self.finish_renaming(operator, &own, &fleet).await);
        if let Some((old, new)) = self.policy.as_ref().and_then(|policy| policy.moved_url.as_ref()) {
            steps.extend(self.request.links.follow_headscale(&fleet.fleet_id, &health.map_links, old, new).await?);
        }

        let is_new_map = self.has_changed_map(&own);
        // `causeway link` can fetch this node's new map entry from any other node, at the old address, or by an unchanged host
        // name.
        let is_alone = fleet.nodes.iter().filter(|node| node.heard).count() == 1;
        let is_old_entry_gone = is_alone && is_new_map && self.is_old_entry_gone().await;
        let is_found_by_name = self.old.get(key::ADVERTISE_HOST_NAME).is_some_and(|host| host.parse::<IpAddr>().is_err())
            && self.new.has_same_value(&self.old, key::ADVERTISE_HOST_NAME.name)
            && PublicPorts::of(&self.old).derp == PublicPorts::of(&self.new).derp
            && is_new_map;
        let has_new_host = !self.new.has_same_value(&self.old, key::ADVERTISE_HOST_NAME.name);
        for link in &health.map_links {
            let mut has_lost_fleet = is_alone && (is_old_entry_gone || link.no_working_entry) && !has_fetched(link, &status);
            // This server cannot tell whether the old host still works from where the link is.
            if is_alone && has_new_host && link.state() == LinkState::Alive && !has_lost_fleet {
                has_lost_fleet = !await_fetch(operator, link).await?;
            }
            if has_lost_fleet && !is_found_by_name && link.state() != LinkState::Finished {
                steps.push(if installation.is_in_volume {
                    relink_without_token(link)
                } else {
                    self.reconnect(operator, link).await?
                });
            } else if is_new_map || link.no_working_entry || own_port::of(&self.old) != own_port::of(&self.new) {
                steps.push(one_line(&format!("The clients of network `{}` need the new map: {}.", link.network, link.next_step)));
            }
        }
        if is_new_map && health.map_links.is_empty() {
            steps.push(
                "Clients need the new map, and the fleet knows of no link: run `causeway link` with a token from `causeway token \
                 link`, or update your own map from `causeway derpmap`. Then restart Headscale."
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn has_changed_map(&self, own: &NodeRecord) -> bool {
        let in_map = |node: &NodeRecord| {
            let mut relay = node.relay.clone().unwrap_or_default();
            relay.derp_public_key.clear();
            (relay, node.region.clone())
        };
        match self.before.as_ref().and_then(|status| status.node.as_ref()) {
            Some(before) => in_map(before) != in_map(own),
            None => !self.new.has_same_values(&self.old),
        }
    }

    async fn is_old_entry_gone(&self) -> bool {
        let addresses = reach::dialled(&self.old).await;
        let port = PublicPorts::of(&self.old).derp;
        let is_same = port == PublicPorts::of(&self.new).derp && addresses == reach::dialled(&self.new).await;
        self.has_moved || !is_same && check_port(&addresses, port).await.has_failed()
    }

    async fn reconnect(&self, operator: &mut Operator, link: &MapLink) -> Result<String, Failure> {
        let then = if matches!(link.server(), Server::Headscale | Server::Unknown) {
            " Once it has written the new map, restart Headscale (`systemctl restart headscale`)."
        } else {
            ""
        };
        if let Some(done) = self.request.links.follow_fleet(&link.token, &derp_ports(operator).await?).await? {
            return Ok(format!("{done}{then}"));
        }
        let token = tokens::create_link(operator, &link.network).await?.token;
        let old_addresses = reach::dialled(&self.old).await;
        let is_here = link.address.parse().is_ok_and(|address| old_addresses.contains(&address));
        let place = if is_here { "its server, which shared the old address" } else { &link.address };
        let flag = if link.server() == Server::Tailscale { " --tailscale" } else { "" };
        Ok(format!(
            "The link of network `{}` needs the new address. Run this on {}:\n\n    causeway link -{flag}\n\nIt asks for \
             this token:\n\n    {token}\n\nIt keeps its settings.{then} Finally, run `causeway token revoke {}` here.",
            one_line(&link.network),
            one_line(place),
            one_line(&link.token)
        ))
    }

    async fn finish_renaming(&self, operator: &mut Operator, own: &NodeRecord, fleet: &ClusterStatus) -> Option<String> {
        let id = self.new.get(key::REGION_ID)?;
        let code = self.new.get(key::REGION_CODE)?;
        let name = self.new.get(key::REGION_NAME).unwrap_or_else(|| code.clone());
        let old_code = self.old.get(key::REGION_CODE)?;
        if code == old_code && self.new.has_same_value(&self.old, key::REGION_NAME.name) {
            return None;
        }
        let others = fleet.nodes.iter().filter_map(|summary| summary.node.as_ref()).filter(|node| node.node_id != own.node_id);
        let differs = |node: &&NodeRecord| {
            node.region.as_ref().is_some_and(|region| region.id == id && (region.code != code || region.name != name))
        };
        let remaining: Vec<&str> = others.filter(differs).map(|node| node.name.as_str()).collect();
        if !remaining.is_empty() {
            return Some(format!(
                "The map may keep the region's old name until all its nodes agree. On {}, run `causeway init` or `causeway join` \
                 again with `--region {} --region-name {} --yes`.",
                one_line(&remaining.join(" and ")),
                quote::shell(&code),
                quote::shell(&name)
            ));
        }
        if code != old_code && policy::forget_region(operator, &old_code).await.is_err() {
            return Some(format!("On a voter, remove [regions.{old_code}] from the policy: no node has that code any more."));
        }
        None
    }
}

/// The advice for reconnecting `causeway link` when this command runs in a container, whose log must not contain a token.
fn relink_without_token(link: &MapLink) -> String {
    one_line(&format!(
        "The link of network `{}` needs the new address. With --link-token-file it follows by itself; otherwise give it a new token \
         from `causeway token link`.",
        link.network
    ))
}

/// Waits for the next poll of `causeway link`, and returns whether it has fetched the map.
async fn await_fetch(operator: &mut Operator, link: &MapLink) -> Result<bool, Failure> {
    let deadline = Instant::now() + LINK_POLL_TIME;
    poll(RETRY_PAUSE, async || {
        let (_, health) = operator.cluster_health().await?;
        let status = operator.node_status().await?;
        if health.map_links.iter().any(|current| current.token == link.token && has_fetched(current, &status)) {
            return Ok(Polled::Done(true));
        }
        let notice = one_line(&format!("waiting for the link of network `{}` to fetch the new map", link.network));
        Ok(Polled::pending_until(deadline, Ok(false)).noting(notice))
    })
    .await
}

/// Whether `causeway link` has asked for the map since the node started.
fn has_fetched(link: &MapLink, status: &NodeStatus) -> bool {
    link.fetched_at_us > unix_us(SystemTime::now() - Duration::from_millis(status.uptime_ms))
}

fn ports_only_in(config: &Config, other: &Config) -> Option<String> {
    let known = ports(other);
    let only: Vec<String> = ports(config).into_iter().filter(|port| !known.contains(port)).collect();
    if only.is_empty() { None } else { Some(only.join(" and ")) }
}

fn ports(config: &Config) -> Vec<String> {
    let PublicPorts { derp, stun, mesh } = PublicPorts::dialled(config);
    let mut ports = vec![format!("{derp}/tcp"), format!("{stun}/udp"), format!("{mesh}/tcp")];
    ports.extend(own_port::of(config).map(|port| format!("{port}/tcp")));
    if uses_port_80(config) {
        ports.push("80/tcp".to_owned());
    }
    ports
}
