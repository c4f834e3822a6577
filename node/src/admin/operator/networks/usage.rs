//! Implements the `GetUsage` RPC: sums the usage records (ledgers) of all nodes. For a node that cannot answer, it uses the copy
//! that another node holds.

use causeway_control::PeerChannel;
use causeway_proto::id::NodeId;
use causeway_rpc::wire::networks::networks_client::NetworksClient;
use causeway_rpc::wire::networks::{GetUsageRequest, Report, UsageRow};
use tonic::Status;

use super::{NetworksService, received};
use crate::admin::fanout::{BULK, OtherNodes};
use crate::admin::usage::ledgers::{Catalogue, Response};
use crate::admin::usage::report;

impl NetworksService {
    /// This node's part of the report. Blocks.
    pub(super) fn own_usage(&self, request: &GetUsageRequest) -> Result<Report, Status> {
        let (days, is_own) = (request.first_day..=request.last_day, request.copies.is_empty());
        let mut totals = report::Totals::new(request.by());
        let add = |row: UsageRow| {
            if request.network.is_empty() || row.network == request.network {
                totals.add(row);
            }
        };
        let read = if is_own { self.usage.visit_rows(days, add) } else { self.usage.visit_copies(&request.copies, &days, add) };
        read.map_err(Status::unavailable)?;
        let mut report = Report { usage: totals.into_rows(), ..Report::default() };
        if request.with_holdings {
            report.holdings.push(self.usage.holdings());
        }
        Ok(report)
    }

    pub(super) async fn fleet_usage(&self, fleet: &OtherNodes, request: GetUsageRequest) -> Result<Report, Status> {
        let (nodes, by) = (fleet.all(), request.by());
        // Between nodes, a network is identified by its key.
        let network = self.registry.networks().find(&request.network).map_or(request.network, |network| network.key.clone());
        let request = GetUsageRequest { network, with_holdings: false, copies: Vec::new(), ..request };
        let mut all = self.ask_usage(nodes.own(), |_| Some(GetUsageRequest { with_holdings: true, ..request.clone() })).await;

        let holdings = std::mem::take(&mut all.holdings);
        let silent: Vec<String> = all.unanswered.iter().map(|silent| silent.node.clone()).collect();
        let response = |name| if silent.contains(name) { Response::Silent } else { Response::Answered };
        let current = nodes.iter().map(|node| (node.id().0, response(&node.record.name))).collect();
        let plan = Catalogue::new(&holdings).plan(&current, &(request.first_day..=request.last_day));
        let for_holder = |node: NodeId| Some(GetUsageRequest { copies: plan.copies.get(&node.0)?.clone(), ..request.clone() });
        let mut copied = self.ask_usage(nodes.own(), for_holder).await;
        copied.unanswered.retain(|holder| !silent.contains(&holder.node));
        all.append(copied);
        all.unanswered.extend(plan.gaps);

        let rows = std::mem::take(&mut all.usage);
        let named = |service: &Self, row: UsageRow| UsageRow { network: service.registry.networks().name_of(row.network), ..row };
        all.usage =
            self.here(move |service| Ok(report::group(rows, by).into_iter().map(|row| named(service, row)).collect())).await?;
        // Report an unknown network only if there are no rows, because a network that was removed still has its records.
        if all.usage.is_empty() && !request.network.is_empty() {
            self.network(&request.network)?;
        }
        Ok(all)
    }

    /// Asks each node for which there is a request.
    async fn ask_usage(&self, own: NodeId, request_for: impl Fn(NodeId) -> Option<GetUsageRequest>) -> Report {
        let request = request_for(own);
        let own = move |service: &Self| request.map_or(Ok(Report::default()), |request| service.own_usage(&request));
        let ask = |id, mut node: NetworksClient<PeerChannel>| {
            let request = request_for(id);
            async move {
                let Some(request) = request else { return Ok(Report::default()) };
                received(node.get_usage(request)).await
            }
        };
        self.gather(BULK, own, ask).await
    }
}
