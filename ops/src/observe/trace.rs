//! The route that a packet would take through the fleet.

use causeway_rpc::v1;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Table, one_line};
use crate::base::values::KeyArg;
use crate::client::api::Operator;
use crate::client::names::{Names, key_text, node_id_text};

/// The route of a packet, as `causeway trace` prints it.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Trace {
    /// Key of the sender.
    pub src: String,
    /// Key of the receiver.
    pub dst: String,
    /// Whether it would arrive.
    pub delivered: bool,
    /// The nodes it would pass.
    pub hops: Vec<Hop>,
    /// The node that could not be queried, if the route beyond the hops is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unanswered: Option<Unanswered>,
}

impl Trace {
    /// Asks a node which route a packet would take.
    ///
    /// # Errors
    /// See [`Failure`].
    pub(crate) async fn fetch(operator: &mut Operator, src: KeyArg, dst: KeyArg) -> Result<Self, Failure> {
        Ok(Self::fetch_with_start(operator, src, dst).await?.0)
    }

    /// Fetches the trace, and the reason why the path starts where it does or why there is none. Releases before 0.5.0 give no
    /// reason.
    pub(crate) async fn fetch_with_start(operator: &mut Operator, src: KeyArg, dst: KeyArg) -> Result<(Self, String), Failure> {
        let names = Names::fetch(operator).await?;
        let key = |key: KeyArg| bytes::Bytes::copy_from_slice(key.0.as_bytes());
        let response = operator.trace(v1::TraceRequest { src: key(src), dst: key(dst) }).await?.into_inner();
        let hop = |hop: v1::ExplainResponse| Hop {
            node: names.of(hop.node_id),
            node_id: node_id_text(hop.node_id),
            role: v1::HopRole::told(hop.hop_role, &hop.role),
            action: v1::HopAction::told(hop.hop_action, &hop.action),
            next: names.of(hop.next_hop),
            target: names.of(hop.target),
            why: hop.why,
            drop_reason: v1::DropReason::told(hop.dropped, &hop.drop_reason),
        };
        let trace = Self {
            src: key_text(src.0.as_bytes()),
            dst: key_text(dst.0.as_bytes()),
            delivered: response.delivered,
            hops: response.hops.into_iter().map(hop).collect(),
            unanswered: response.unanswered.map(|unanswered| Unanswered {
                node: names.of(unanswered.node_id),
                node_id: node_id_text(unanswered.node_id),
                why: unanswered.why,
            }),
        };
        Ok((trace, response.start))
    }

    /// `a-1 -> b-2`: the nodes passed.
    #[must_use]
    pub(crate) fn path(&self) -> String {
        let names: Vec<&str> = self.hops.iter().map(|hop| hop.node.as_str()).collect();
        names.join(" -> ")
    }

    pub(crate) fn text(&self, start: &str) -> String {
        let start = one_line(start);
        if self.hops.is_empty() && self.unanswered.is_none() {
            return format!("not delivered: {start}\n");
        }
        let mut table = Table::new(["NODE", "ROLE", "ACTION", "WHY"]);
        for hop in &self.hops {
            let action = match hop.action.as_str() {
                "forward" => format!("forward to {}", hop.next),
                "drop" => format!("drop ({})", hop.drop_reason),
                other => other.to_owned(),
            };
            table.row([hop.node.clone(), hop.role.clone(), action, hop.why.clone()]);
        }
        let start = if start.is_empty() { start } else { format!("start: {start}\n") };
        let table = if self.hops.is_empty() { start } else { format!("{start}{table}") };
        match &self.unanswered {
            Some(Unanswered { node, why, .. }) => {
                let path: String = self.hops.iter().map(|hop| format!("{} -> ", hop.node)).collect();
                format!("{table}trace incomplete: {path}{node} is unreachable: {why}\n")
            }
            None if self.delivered => format!("{table}delivered: {}\n", self.path()),
            None => format!("{table}not delivered: {}\n", self.path()),
        }
    }
}

/// A node on the route that could not be queried.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Unanswered {
    /// Its name.
    pub node: String,
    /// 16 hex digits.
    pub node_id: String,
    /// What went wrong.
    pub why: String,
}

/// One node on the route.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Hop {
    /// Its name.
    pub node: String,
    /// 16 hex digits.
    pub node_id: String,
    /// origin, transit or target.
    pub role: String,
    /// deliver, forward or drop.
    pub action: String,
    /// The name of the next node, if the action is `forward`.
    pub next: String,
    /// The name of the node that is to deliver the packet.
    pub target: String,
    /// The reason for the action, in one sentence.
    pub why: String,
    /// The reason for the drop, if the action is `drop`.
    pub drop_reason: String,
}
