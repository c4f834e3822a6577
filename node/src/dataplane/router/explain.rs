//! The gRPC service `Routing`, which traces the route of a packet without sending one.
//!
//! It makes the same decisions as the router. The request follows the packet's route, so it gets through wherever the packet
//! would.

use std::sync::Arc;
use std::time::Duration;

use causeway_control::presence::Validity;
use causeway_control::{ChannelUse, PeerChannels};
use causeway_proto::id::NodeId;
use causeway_proto::packet::{PATH_LEN_MAX, Path, Route};
use causeway_rpc::convert::{MalformedMessage, node_public};
use causeway_rpc::v1;
use causeway_rpc::v1::explain_step::Step;
use causeway_rpc::v1::routing_client::RoutingClient;
use causeway_rpc::v1::routing_server::{Routing, RoutingServer};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use tonic::{Request, Response, Status};

use super::Router;
use super::decide::{Action, Arrival, Decision, RouteQuery};

/// How long a node may take to report its own hop.
const HOP_DEADLINE: Duration = Duration::from_secs(2);

/// Extra time for each node that may still follow on the route, so that the neighbour of a silent node times out first and names
/// it.
const RELAY_ALLOWANCE: Duration = Duration::from_millis(200);

/// The steps of a route, as its nodes report them.
type Steps = BoxStream<'static, Result<v1::ExplainStep, Status>>;

/// The traced route of a packet.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Explanation {
    /// The hops that were reported.
    pub(crate) hops: Vec<v1::ExplainResponse>,
    /// The node that did not report its hop, if the route is incomplete.
    pub(crate) unanswered: Option<v1::Unanswered>,
}

/// Reports this node's hop, and relays the request to the next node.
#[derive(Debug, Clone)]
pub(crate) struct RoutingService {
    router: Arc<Router>,
    peers: PeerChannels,
}

impl RoutingService {
    /// Uses `router` for decisions, and `peers` to reach other nodes.
    #[must_use]
    pub(crate) const fn new(router: Arc<Router>, peers: PeerChannels) -> Self {
        Self { router, peers }
    }

    /// The service, to be added to the routes of the mesh port.
    pub(crate) fn live_server(self) -> RoutingServer<Self> {
        RoutingServer::new(self)
    }

    /// Traces a packet from the node `origin`. Without a link to the origin, the request goes through a transit node.
    ///
    /// The trace ends at a node that does not answer, and names it.
    ///
    /// # Errors
    /// The request is malformed.
    pub(crate) async fn explain_path(&self, origin: NodeId, mut question: v1::ExplainRequest) -> Result<Explanation, Status> {
        let router = &self.router;
        let mut steps = if origin == router.own() {
            self.steps_from_here(question)?
        } else {
            let mut ask = origin;
            if !router.parts.links.is_up(origin) {
                let hears_it = router.parts.view.transits(origin).into_iter().find(|node| router.parts.links.is_up(*node));
                ask = hears_it.unwrap_or(origin);
            }
            question.at = if ask == origin { 0 } else { origin.0 };
            self.ask(ask, question)
        };
        let mut way = Explanation::default();
        while let Some(step) = steps.try_next().await? {
            match step.step {
                Some(Step::Hop(hop)) => way.hops.push(hop),
                Some(Step::Unanswered(unanswered)) => way.unanswered = Some(unanswered),
                None => {}
            }
        }
        Ok(way)
    }

    /// This node's hop, followed by those of the later nodes.
    fn steps_from_here(&self, mut question: v1::ExplainRequest) -> Result<Steps, Status> {
        let own = self.router.own();
        let hop = self.router.explain_hop(&question)?;
        let next = (hop.action == "forward").then_some(NodeId(hop.next_hop));
        if question.origin == 0 {
            question.origin = own.0;
        }
        question.target = hop.target;
        question.rank_used = hop.rank_used;
        question.redirects = hop.redirects;
        question.path.push(own.0);
        let first = stream::iter([Ok(v1::ExplainStep { step: Some(Step::Hop(hop)) })]);
        Ok(match next {
            Some(next) => first.chain(self.ask(next, question)).boxed(),
            None => first.boxed(),
        })
    }

    /// The hops of `node` and of the later nodes.
    fn ask(&self, node: NodeId, question: v1::ExplainRequest) -> Steps {
        let timeouts = Timeouts::of(&question);
        let channel = self.peers.channel(node, ChannelUse::Fleet);
        let asked = async move {
            let answer = match channel {
                Ok(channel) => RoutingClient::new(channel).explain(question).await,
                Err(error) => Err(Status::unavailable(error.to_string())),
            };
            match answer {
                Ok(steps) => steps.into_inner().boxed(),
                Err(status) => stream::iter([Err(status)]).boxed(),
            }
        };
        with_timeouts(node, timeouts, asked.flatten_stream().boxed())
    }
}

/// The timeouts for the steps that a node reports.
#[derive(Debug, Clone, Copy)]
struct Timeouts {
    /// The timeout for the node's own hop.
    first: Duration,
    /// The timeout for each further hop. It includes the node's own timeout for the next node.
    further: Duration,
}

impl Timeouts {
    fn of(question: &v1::ExplainRequest) -> Self {
        // A node that only relays the request reports no hop of its own.
        let first = HOP_DEADLINE * (1 + u32::from(question.at != 0));
        Self { first, further: HOP_DEADLINE + RELAY_ALLOWANCE * nodes_to_come(question) }
    }
}

/// Applies timeouts to the steps from `node`. The node whose step is late is named, and ends the trace.
fn with_timeouts(node: NodeId, timeouts: Timeouts, steps: Steps) -> Steps {
    let waiting = Some((steps, node, timeouts.first));
    let told = stream::unfold(waiting, move |waiting| async move {
        let (mut steps, expected, deadline) = waiting?;
        let silent = |why: &str| {
            let unanswered = v1::Unanswered { node_id: expected.0, why: why.to_owned() };
            Some((Ok(v1::ExplainStep { step: Some(Step::Unanswered(unanswered)) }), None))
        };
        match tokio::time::timeout(deadline, steps.next()).await {
            Ok(Some(Ok(step))) => {
                let next = match &step.step {
                    Some(Step::Hop(hop)) => NodeId(hop.next_hop),
                    Some(Step::Unanswered(_)) | None => expected,
                };
                Some((Ok(step), Some((steps, next, timeouts.further))))
            }
            // An older release without this method returns only a status code.
            Ok(Some(Err(status))) if status.message().is_empty() => silent(status.code().description()),
            Ok(Some(Err(status))) => silent(status.message()),
            Ok(None) => None,
            Err(_) => silent("timed out"),
        }
    });
    told.take(STEPS_MAX).boxed()
}

/// The most steps accepted from a node: a full path, and the node that did not answer.
const STEPS_MAX: usize = PATH_LEN_MAX + 2;

/// How many nodes may still be on the route, including the one asked. It falls with each hop, so nodes further along the route
/// time out first.
fn nodes_to_come(question: &v1::ExplainRequest) -> u32 {
    // The last node on a full path only delivers or drops.
    let left = (PATH_LEN_MAX + 1).saturating_sub(question.path.len());
    u32::try_from(left).unwrap_or(u32::MAX).saturating_add(u32::from(question.at != 0))
}

impl Routing for RoutingService {
    type ExplainStream = Steps;

    async fn explain(&self, request: Request<v1::ExplainRequest>) -> Result<Response<Steps>, Status> {
        let mut question = request.into_inner();
        let at = NodeId(std::mem::take(&mut question.at));
        // A request is relayed at most once: `at` has been cleared, and the node that it named is asked directly.
        let from_here = at == NodeId(0) || at == self.router.own();
        Ok(Response::new(if from_here { self.steps_from_here(question)? } else { self.ask(at, question) }))
    }
}

impl Router {
    /// Explains the next step of a packet at this node.
    ///
    /// # Errors
    /// [`MalformedMessage`] naming the field.
    pub(crate) fn explain_hop(&self, request: &v1::ExplainRequest) -> Result<v1::ExplainResponse, MalformedMessage> {
        let src = node_public("src", &request.src)?;
        let dst = node_public("dst", &request.dst)?;
        let arrival = arrival_of(request)?;
        let question = RouteQuery { src: &src, dst: &dst, arrival: &arrival, ignore_local: false };
        let decision = self.explain(&question);
        let mut response = response_of(self.own(), &decision);
        if let Action::Forward { rank_used, next_hop, .. } = decision.action {
            let claims = self.parts.view.claims(&dst.into());
            if let Some(mut claim) = claims.into_iter().find(|claim| claim.rank == rank_used) {
                // Several peers may reach the claim's node, and the presence table names an arbitrary one. Show the one that the
                // packet takes.
                if let Validity::Vouched(transit) = &mut claim.validity
                    && next_hop != claim.node
                {
                    *transit = next_hop;
                }
                response.why = format!("{}: {}", response.why, claim.why());
            }
        }
        Ok(response)
    }
}

/// The arrival that the request describes.
fn arrival_of(request: &v1::ExplainRequest) -> Result<Arrival, MalformedMessage> {
    if request.origin == 0 {
        return Ok(Arrival::Client);
    }
    let mut path = Path::default();
    for node in &request.path {
        path.push(NodeId(*node)).map_err(|_| MalformedMessage::new("path", "expected at most 5 nodes"))?;
    }
    let rank_used = request.rank_used.ok_or(MalformedMessage::new("rank_used", "is required when origin is set"))?.into();
    let redirects = u8::try_from(request.redirects).map_err(|_| MalformedMessage::new("redirects", "must be at most 2"))?;
    Ok(Arrival::Link(Route {
        origin: NodeId(request.origin),
        target: NodeId(request.target),
        rank_used,
        redirects,
        path,
        from_derper: false,
        trace: None,
    }))
}

fn response_of(own: NodeId, decision: &Decision) -> v1::ExplainResponse {
    let role = v1::HopRole::of_word(decision.role.label());
    let mut response = v1::ExplainResponse {
        node_id: own.0,
        role: role.word(),
        hop_role: role.into(),
        why: decision.why.to_owned(),
        ..v1::ExplainResponse::default()
    };
    let action = match decision.action {
        Action::Deliver | Action::ToDerper => v1::HopAction::Deliver,
        Action::Forward { next_hop, rank_used, redirects } => {
            response.next_hop = next_hop.0;
            response.target = rank_used.node.0;
            response.rank_used = Some(rank_used.into());
            response.redirects = redirects.into();
            v1::HopAction::Forward
        }
        Action::Drop { reason, .. } => {
            reason.label().clone_into(&mut response.drop_reason);
            response.dropped = v1::DropReason::of_word(reason.label()).into();
            v1::HopAction::Drop
        }
    };
    (response.action, response.hop_action) = (action.word(), action.into());
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataplane::forward::DropReason;
    use crate::dataplane::router::decide::Role;

    #[test]
    fn the_schema_has_every_role_and_every_reason() {
        for role in [Role::Origin, Role::Transit, Role::Target] {
            assert_eq!(v1::HopRole::of_word(role.label()).word(), role.label());
        }
        for reason in DropReason::ALL {
            assert_eq!(v1::DropReason::of_word(reason.label()).word(), reason.label());
        }
    }

    const FULL: Timeouts = Timeouts { first: HOP_DEADLINE, further: HOP_DEADLINE };

    fn hop(node: u64, next_hop: u64) -> Steps {
        let hop = v1::ExplainResponse { node_id: node, next_hop, ..v1::ExplainResponse::default() };
        stream::iter([Ok(v1::ExplainStep { step: Some(Step::Hop(hop)) })]).boxed()
    }

    /// The IDs of the hops, the node that did not answer, and the time that the trace took.
    async fn outcome(steps: Steps) -> (Vec<u64>, Option<u64>, Duration) {
        let started = tokio::time::Instant::now();
        let (mut hops, mut unanswered) = (Vec::new(), None);
        for step in steps.try_collect::<Vec<_>>().await.expect("steps") {
            match step.step.expect("a step") {
                Step::Hop(hop) => hops.push(hop.node_id),
                Step::Unanswered(node) => unanswered = Some(node.node_id),
            }
        }
        (hops, unanswered, started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_named_after_its_own_deadline_wherever_it_stands() {
        let question = |asked: usize| v1::ExplainRequest { path: vec![0; asked], ..v1::ExplainRequest::default() };
        let timeouts = |asked| Timeouts::of(&question(asked));
        // A silent first node, and a silent third node behind two that relay.
        let silent = |node, asked| with_timeouts(NodeId(node), timeouts(asked), stream::pending().boxed());
        assert_eq!(outcome(silent(1, 1)).await, (vec![], Some(1), HOP_DEADLINE));
        let behind_two = with_timeouts(NodeId(2), timeouts(2), hop(2, 3).chain(silent(3, 3)).boxed());
        let behind_one = with_timeouts(NodeId(1), timeouts(1), hop(1, 2).chain(behind_two).boxed());
        assert_eq!(outcome(behind_one).await, (vec![1, 2], Some(3), HOP_DEADLINE));
        // A node that answers and then dies takes a little longer, since the next might still answer through it.
        let died = with_timeouts(NodeId(1), timeouts(1), hop(1, 2).chain(stream::pending()).boxed());
        let (hops, unanswered, after) = outcome(died).await;
        assert_eq!((hops, unanswered), (vec![1], Some(2)));
        assert!(after < HOP_DEADLINE * 2, "{after:?}");
    }

    #[tokio::test]
    async fn a_node_that_breaks_off_or_goes_on_for_ever_ends_the_way() {
        let broken = with_timeouts(NodeId(1), FULL, stream::iter([Err(Status::unavailable("gone"))]).boxed());
        assert_eq!(outcome(broken).await.1, Some(1));
        let endless = stream::repeat_with(|| hop(1, 1)).flatten().boxed();
        assert_eq!(outcome(with_timeouts(NodeId(1), FULL, endless)).await.0.len(), STEPS_MAX);
    }
}
