//! The `Policy` service: reads, previews and changes the fleet's policy.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use causeway_control::{NodeEntry, Resolution, on_disk};
use causeway_proto::network::NetworkId;
use causeway_rpc::invitations::name_some;
use causeway_rpc::policy::MESSAGE_LEN_MAX;
use causeway_rpc::wire::policy::policy_server::{Policy, PolicyServer};
use causeway_rpc::wire::policy::{
    Applied, ApplyPolicyRequest, AwaitRevisionRequest, Content, CountedKeys, Draft, Effect, ExportRulesRequest, GetPolicyRequest,
    Missing, Plan, Revision,
};
use tonic::{Request, Response, Status};

use super::{OperatorParts, audit, caller_with_signer};
use crate::admin::fanout::{BULK, LOOKUP, Pace, answer_within};
use crate::admin::invitations::Invitations;
use crate::admin::links::{Link, Links};
use crate::admin::policy::document::Document;
use crate::admin::policy::{Enforcer, sync_client};

/// The connection and time limit for sending a draft to a node, which then queries its sources.
const PREVIEW: Pace = (BULK.0, Duration::from_secs(60));
/// The connection and time limit for a node to enforce a committed revision.
const SPREAD: Pace = (LOOKUP.0, Duration::from_secs(20));
/// The same for a revision that was committed earlier.
const CONFIRM: Pace = (LOOKUP.0, Duration::from_secs(5));

pub(super) struct PolicyService {
    pub(super) parts: Arc<OperatorParts>,
    pub(super) enforcer: Arc<Enforcer>,
}

impl PolicyService {
    pub(super) fn server(self) -> PolicyServer<Self> {
        PolicyServer::new(self).max_decoding_message_size(MESSAGE_LEN_MAX)
    }

    /// Warns of each `causeway link` whose network the policy `content` would remove, close, or leave without its admission
    /// sources.
    async fn orphaned_links(&self, content: Content) -> Result<Vec<String>, Status> {
        let mut links = self.parts.handles.get::<Links>().map(|links| links.all()).unwrap_or_default();
        if links.is_empty() {
            return Ok(Vec::new());
        }
        let new = self.enforcer.interpret(content).await.map_err(Status::invalid_argument)?.rules.admission;
        let opens = new.is_open() && !self.enforcer.enforced().rules.admission.is_open();
        let named = &new.networks.named;
        links.retain(|link| match link.network.id {
            NetworkId::DEFAULT => !named.is_empty() && (new.networks.is_default_closed || opens),
            id => named.iter().all(|network| NetworkId::of(&network.settings.key) != id),
        });
        let warning = |link: &Link| {
            format!("network `{}` would lose its clients, but has a link. {}", link.network.name, link.steps_to_move())
        };
        Ok(links.iter().map(warning).collect())
    }

    /// Warns about the invitations that a change would revoke.
    fn ending_invitations(&self, network_ids: &[String]) -> Option<String> {
        let ending = self.parts.handles.get::<Invitations>()?.status()?.ending(network_ids);
        if ending.is_empty() {
            return None;
        }
        Some(format!(
            "an invitation ends with its network ({}): after `causeway policy undo`, it also needs `causeway tunnel extend`",
            name_some(&ending)
        ))
    }

    async fn commit(&self, ApplyPolicyRequest { draft, signed }: ApplyPolicyRequest) -> Result<(), Status> {
        let draft = draft.ok_or_else(|| Status::invalid_argument("field draft: must be set"))?;
        let resolution = on_disk(|| self.enforcer.store.resolve(&draft))?;
        self.enforcer.interpret(resolution.content.clone()).await.map_err(Status::invalid_argument)?;
        check_removals(&self.parts, &draft, &resolution)?;
        Ok(self.parts.admin.signed(signed).apply_policy(draft).await?)
    }

    /// Waits until each member enforces revision `number`. Returns the names of those that do, and the others.
    async fn confirmations(&self, number: u64, pace: Pace) -> (Vec<String>, Vec<Missing>) {
        let here = async {
            self.enforcer.reach(number).await;
            Ok(Response::new(Default::default()))
        };
        let ask = |_, channel| async move { sync_client(channel).await_revision(AwaitRevisionRequest { number }).await };
        let (own, mut answers) = tokio::join!(answer_within(pace.1, here), self.enforcer.others.ask_members(pace, ask));
        let nodes = self.enforcer.others.all();
        answers.extend(nodes.get(nodes.own()).map(|node| (node.clone(), own)));
        let (answered, missing) = sort_out(answers);
        (answered.into_iter().map(|(node, _)| node).collect(), missing)
    }
}

/// Refuses a draft that would undo a removal without naming it. The leader checks that too, unless it runs a release before 0.7.0,
/// which also ignores `keep_removals`.
pub(super) fn check_removals(parts: &OperatorParts, draft: &Draft, resolution: &Resolution) -> Result<(), Status> {
    resolution.check(draft)?;
    if resolution.kept_out.is_empty() {
        return Ok(());
    }
    let fleet = parts.status.cluster_status();
    let mut nodes = fleet.nodes.iter().filter_map(|summary| summary.node.as_ref());
    match nodes.find(|node| node.node_id == fleet.leader && node.version != crate::VERSION) {
        Some(leader) => Err(Status::failed_precondition(format!(
            "the change could readmit {}, because the leader {} runs another release: finish the upgrade first",
            name_some(&resolution.kept_out),
            leader.name
        ))),
        None => Ok(()),
    }
}

/// Splits `answers` into the nodes that answered, each with its name, and those that did not.
pub(super) fn sort_out<T>(answers: Vec<(NodeEntry, Result<Response<T>, String>)>) -> (Vec<(String, T)>, Vec<Missing>) {
    let (mut answered, mut missing) = (Vec::new(), Vec::new());
    for (node, answer) in answers {
        match answer {
            Ok(answer) => answered.push((node.record.name, answer.into_inner())),
            Err(why) => missing.push(Missing { node: node.record.name, why }),
        }
    }
    (answered, missing)
}

/// Sums the nodes' `effects`, counting each client once, and removes the keys from them.
fn take_total(effects: &mut [Effect]) -> Effect {
    let mut distinct = <[HashSet<u64>; 4]>::default();
    for CountedKeys { clients, refused, moved, undecided } in effects.iter_mut().filter_map(|effect| effect.keys.take()) {
        distinct.iter_mut().zip([clients, refused, moved, undecided]).for_each(|(all, keys)| all.extend(keys));
    }
    let [clients, refused, moved, undecided] = distinct.map(|keys| keys.len() as u64);
    Effect { clients, refused, moved, undecided, ..Effect::default() }
}

impl Policy for PolicyService {
    async fn get_policy(&self, request: Request<GetPolicyRequest>) -> Result<Response<Revision>, Status> {
        let store = &self.enforcer.store;
        if self.parts.status.fleet_id().is_empty() {
            return Err(Status::unavailable("this node has not joined a fleet yet"));
        }
        // If the revision cannot be decrypted, return only its number, so that it can still be replaced.
        let unreadable = |_| Revision { number: store.number(), ..Revision::default() };
        let mut revision = store.committed(request.get_ref().previous.into()).unwrap_or_else(unreadable);
        revision
            .content
            .iter_mut()
            .flat_map(|content| &mut content.files)
            .filter(|file| file.secret)
            .for_each(|file| file.data = Bytes::new());
        Ok(Response::new(revision))
    }

    async fn export_rules(&self, request: Request<ExportRulesRequest>) -> Result<Response<Content>, Status> {
        if self.enforcer.store.committed(0).is_ok_and(|revision| revision.content.is_some_and(|content| !content.toml.is_empty()))
        {
            return Err(Status::failed_precondition("the fleet has a policy already: `causeway policy get` shows it"));
        }
        let exported = on_disk(|| self.enforcer.export());
        let exported = audit::record(&caller_with_signer(&self.parts, &request, None), "export_rules", "", exported);
        exported.map(Response::new).map_err(|error| Status::failed_precondition(error.to_string()))
    }

    async fn plan_policy(&self, request: Request<Draft>) -> Result<Response<Plan>, Status> {
        let Enforcer { store, others, .. } = &*self.enforcer;
        let resolution = on_disk(|| store.resolve(request.get_ref()))?;
        let readmission = resolution.readmission();
        let Resolution { content, readmitted, kept_out, .. } = resolution;
        let current = store.committed(0).map(|revision| revision.content.unwrap_or_default());
        if current.as_ref() == Ok(&content) {
            let missing = match store.number() {
                0 => Vec::new(),
                number => self.confirmations(number, CONFIRM).await.1,
            };
            return Ok(Response::new(Plan { unchanged: true, missing, kept_out, ..Plan::default() }));
        }
        let (nodes, current) = (others.all(), current.unwrap_or_default());
        let document = Document::parse(&content).map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut warnings = document.sections().unused(&nodes.iter().map(|node| &node.record).collect::<Vec<_>>());
        warnings.extend(
            nodes
                .others()
                .filter(|node| !node.admitted)
                .map(|node| format!("{} gets the policy only once it has joined", node.record.name)),
        );
        let changed_files =
            content.files.iter().filter(|file| !current.files.contains(file)).map(|file| file.name.clone()).collect();
        let ask = |_, channel| {
            let content = content.clone();
            async move { sync_client(channel).preview(content).await }
        };
        let (own, answers) = tokio::join!(self.enforcer.preview(content.clone()), others.ask_members(PREVIEW, ask));
        if !own.invalid.is_empty() {
            return Err(Status::invalid_argument(own.invalid));
        }
        let new = self.enforcer.interpret(content.clone()).await.map_err(Status::invalid_argument)?;
        let network_ids: Vec<String> = new.network_ids().into_iter().map(|(_, id)| id).collect();
        warnings.extend(self.orphaned_links(content).await?);
        warnings.extend(self.ending_invitations(&network_ids));
        let (answered, missing) = sort_out(answers);
        let mut effects: Vec<Effect> = answered.into_iter().map(|(_, effect)| effect).chain([own]).collect();
        Ok(Response::new(Plan {
            unchanged: false,
            changed_files,
            total: Some(take_total(&mut effects)),
            effects,
            missing,
            warnings,
            raises_level: store.raises_level(),
            network_ids,
            readmitted,
            readmission,
            kept_out,
        }))
    }

    async fn apply_policy(&self, request: Request<ApplyPolicyRequest>) -> Result<Response<Applied>, Status> {
        let caller = caller_with_signer(&self.parts, &request, request.get_ref().signed.as_ref());
        let Draft { base, content, .. } = request.get_ref().draft.clone().unwrap_or_default();
        let (number, action) = (base.saturating_add(1), if content.is_some() { "apply_policy" } else { "undo_policy" });
        let committed = self.commit(request.into_inner()).await;
        drop(audit::record(
            &caller,
            action,
            &format!("revision={number}"),
            committed.as_ref().map_err(|status| status.message().to_owned()),
        ));
        committed?;
        let (in_force, missing) = self.confirmations(number, SPREAD).await;
        Ok(Response::new(Applied { revision: number, in_force, missing }))
    }
}
