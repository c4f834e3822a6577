//! Implements the `ListRefusals` RPC: lists the client keys that this node or the fleet recently refused.

use std::cmp::Reverse;
use std::sync::Arc;

use causeway_proto::presence::KeySpace;
use causeway_proto::time::whole_us;
use causeway_rpc::wire::monitor::monitor_client::MonitorClient;
use causeway_rpc::wire::monitor::{ListClientsRequest, Node, Note, Refusal, RefusalPage, Unanswered};
use tonic::Status;

use super::Monitor;
use super::clients::{Search, page_end};
use crate::admin::fanout::LOOKUP;
use crate::base::lifecycle::clock::{now, wall_clock_us};
use crate::base::lifecycle::tasks::spawn_blocking;
use crate::dataplane::clients::refusals::RefusedKey;
use crate::dataplane::networks::Machine;

/// The note that machines keep being refused, if any are. A machine may try several nodes, so their counts are not added.
pub(super) fn refusal_note(nodes: &[Node]) -> Option<Note> {
    let machines = match nodes.iter().flat_map(|node| &node.stats).map(|stats| stats.refused_machines).max()? {
        0 => return None,
        1 => "a machine keeps".to_owned(),
        count => format!("{count} machines keep"),
    };
    Some(Note {
        code: "machines_refused".to_owned(),
        message: format!("{machines} being refused: `causeway client refusals` says why"),
    })
}

impl Monitor {
    /// How many keys keep being refused here. Strangers may try at any time, so they count only while no client is connected.
    pub(super) fn refused_machines(&self) -> u64 {
        let (is_deserted, now) = (self.view.count(KeySpace::Derp).keys == 0, now());
        let is_known = |key| self.missing.contains(key) || self.registry.networks().machine(key, None).is_some();
        let refused = self.registry.refusals().list(now);
        refused.iter().filter(|refused| refused.is_retrying(now) && (is_deserted || is_known(&refused.latest.key))).count() as u64
    }

    /// Lists the keys that this node refused: first those that are still retrying, and then the most recent.
    ///
    /// Includes the entries before the request's offset, so that the lists of several nodes can be merged.
    pub(super) async fn own_refusals(self: &Arc<Self>, request: &ListClientsRequest) -> Result<RefusalPage, Status> {
        let (monitor, search, count) = (Arc::clone(self), Search::new(request), page_end(request)? as usize);
        spawn_blocking(move || monitor.find_refusals(&search, count)).await.map_err(|error| Status::internal(error.to_string()))
    }

    pub(super) async fn fleet_refusals(self: &Arc<Self>, request: &ListClientsRequest) -> Result<RefusalPage, Status> {
        let (end, mut page) = (page_end(request)? as usize, self.own_refusals(request).await?);
        let ask = |_, channel| async move { Ok(MonitorClient::new(channel).list_refusals(request.clone()).await?.into_inner()) };
        for (node, answer) in self.others.ask(LOOKUP, ask).await {
            match answer {
                Ok(theirs) => {
                    page.total = page.total.saturating_add(theirs.total);
                    page.refusals.extend(theirs.refusals);
                }
                Err(why) => page.unanswered.push(Unanswered { node: node.record.name, why }),
            }
        }
        page.refusals.sort_by_key(|refusal| Reverse((refusal.retrying, refusal.last_us)));
        page.refusals = page.refusals.into_iter().take(end).skip(request.offset as usize).collect();
        Ok(page)
    }

    fn find_refusals(&self, search: &Search, count: usize) -> RefusalPage {
        let (networks, now, now_us) = (self.registry.networks().all(), now(), wall_clock_us());
        let wall_us = |at| now_us.saturating_sub(whole_us(now.saturating_duration_since(at)));
        let matching = |refused: RefusedKey| {
            let machine = self.registry.networks().machine(&refused.latest.key, refused.latest.network).unwrap_or_default();
            search.matches(&refused.latest.key, &machine).then_some((refused, machine))
        };
        let describe = |(refused @ RefusedKey { latest, first_at, attempts }, machine): (RefusedKey, Machine)| {
            let network = networks.iter().find(|network| Some(network.id) == latest.network);
            Refusal {
                key: latest.key.to_text(),
                name: machine.name.into(),
                user: machine.user.into(),
                network: network.map(|network| network.name()).unwrap_or_default(),
                node: self.name.clone(),
                remote: latest.remote.to_string(),
                reason: latest.reason.label.to_owned(),
                cause: latest.reason.cause.to_owned(),
                attempts,
                first_us: wall_us(first_at),
                last_us: wall_us(latest.at),
                retrying: refused.is_retrying(now),
            }
        };
        let found: Vec<_> = self.registry.refusals().list(now).into_iter().filter_map(matching).collect();
        let total = found.len() as u64;
        RefusalPage { refusals: found.into_iter().take(count).map(describe).collect(), total, unanswered: Vec::new() }
    }
}
