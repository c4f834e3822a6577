//! `causeway presence`: shows which nodes claim which keys.

mod watch;

use std::collections::HashMap;

use bytes::Bytes;
use causeway_rpc::health::{UNSEEN_HEADER, absence, caveat};
use causeway_rpc::v1;
use futures::StreamExt;
use prost::Message;
use serde::Serialize;

use crate::base::failure::Failure;
use crate::base::output::{Format, Output, Table, count, note};
use crate::base::values::KeyArg;
use crate::cli::args::{ClientFilter, PresenceCommand, SpaceArg};
use crate::client::api::Operator;
use crate::client::connection::{Settings, open_monitored};
use crate::client::machines::{self, History, Identity, LastSeen, Unanswered, check_complete};
use crate::client::names::{Names, node_id_text};
use crate::observe::presence::{Entry, Space, bytes_of, number, serialize_names};

/// The maximum number of presence entries or changes whose client names are looked up in one request.
const BATCH_LEN: usize = 10_000;
const TABLE_ROWS: u32 = 1_000;

/// An [`Entry`] with the names of its client.
#[derive(Serialize)]
struct NamedEntry {
    #[serde(flatten)]
    entry: Entry,
    #[serde(flatten)]
    identity: Identity,
    /// Where the client was last seen. Set only if there are no claims.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_seen: Option<LastSeen>,
}

impl NamedEntry {
    fn summary(&self) -> [String; 7] {
        let Self { entry: Entry { key, claims, .. }, identity, .. } = self;
        let preferred = claims.iter().find(|claim| claim.preferred);
        let others: Vec<String> =
            claims.iter().filter(|claim| claim.valid && !claim.preferred).map(|claim| claim.node.clone()).collect();
        let Identity { name, user, network } = identity.clone();
        let preferred = preferred.map(|claim| format!("{} ({})", claim.node, claim.region)).unwrap_or_default();
        let home = claims.iter().filter(|claim| claim.home && claim.valid).max_by_key(|claim| claim.clock_us);
        let home = home.map(|claim| claim.node.clone()).unwrap_or_default();
        [key.clone(), preferred, others.join(", "), name, user, network, home]
    }
}

/// The keys whose names can be looked up. Only DERP clients have names.
fn with_names(space: Space, keys: impl Iterator<Item = Bytes>) -> Vec<Bytes> {
    keys.filter(|key| space == Space::Derp && !key.is_empty()).collect()
}

#[derive(Serialize)]
struct Counts {
    keys: u64,
    claims: u64,
    home_claims: u64,
    by_node: Vec<NodeCount>,
    space: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "serialize_names")]
    unseen: Vec<v1::UnseenNode>,
}

#[derive(Serialize)]
struct NodeCount {
    node: String,
    node_id: String,
    claims: u64,
}

/// Runs `causeway presence ...`.
pub(crate) async fn run(command: PresenceCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = match command {
        PresenceCommand::Watch { .. } => {
            open_monitored(&settings.target.clone().map_err(Failure::Usage)?, settings.timeout).await?
        }
        _ => settings.open().await?,
    };
    match command {
        PresenceCommand::Get { key: client, consistent, of: SpaceArg { space } } => {
            let key = machines::resolve(&operator, client).await?;
            get(&mut operator, key.key, space.of(&key), consistent, output).await
        }
        PresenceCommand::Ls { node, region, limit, of: SpaceArg { space }, filter } => {
            let asked = v1::ListPresenceRequest {
                node_id: find_node(&mut operator, node).await?,
                region_id: find_region(&mut operator, region).await?,
                limit: output.limit(limit, TABLE_ROWS),
                space: number(space),
            };
            list(&mut operator, asked, space, filter, output).await
        }
        PresenceCommand::Watch { key: client, changes_only, of: SpaceArg { space } } => {
            let key = match client {
                Some(client) => Some(machines::resolve(&operator, client).await?),
                None => None,
            };
            let space = key.as_ref().map_or(space, |key| space.of(key));
            watch::run(&mut operator, key.map(|key| key.key), space, changes_only, output).await
        }
        PresenceCommand::Count { of: SpaceArg { space } } => {
            let request = v1::CountPresenceRequest { space: number(space) };
            let counts = operator.count_presence(request).await?.into_inner();
            let by_node = counts.by_node.into_iter().map(|node| NodeCount {
                node: node.name,
                node_id: node_id_text(node.node_id),
                claims: node.claims,
            });
            let counts = Counts {
                keys: counts.keys,
                claims: counts.claims,
                home_claims: counts.home_claims,
                by_node: by_node.collect(),
                space: space.name(),
                unseen: counts.unseen,
            };
            warn_of(&counts.unseen);
            Ok(output.one(&counts, || counts_text(&counts))?)
        }
    }
}

pub(super) fn warn_of(unseen: &[v1::UnseenNode]) {
    if let Some(caveat) = caveat(unseen) {
        note(&format!("warning: the answer may be incomplete, because {caveat}"));
    }
}

fn counts_text(counts: &Counts) -> String {
    let table = Table::of(["NODE", "CLAIMS"], &counts.by_node, |node| [node.node.clone(), count(node.claims)]);
    let (keys, claims, home) = (count(counts.keys), count(counts.claims), count(counts.home_claims));
    format!("{keys} keys, {claims} claims, {home} of them home\n\n{table}")
}

async fn get(
    operator: &mut Operator,
    key: KeyArg,
    space: Space,
    consistent: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let entry = match Entry::fetch(operator, key, space, consistent).await {
        Err(failure @ (Failure::NotFound(_) | Failure::Unreachable(_))) if space == Space::Derp => {
            return explain_absence(operator, key, failure, output).await;
        }
        entry => entry?,
    };
    let identity = machines::identify(operator, with_names(space, [bytes_of(key)].into_iter())).await.into_values().next();
    let named = NamedEntry { entry, identity: identity.unwrap_or_default(), last_seen: None };
    output.one(&named, || {
        named.entry.text().replacen('\n', &format!("{}\n", format!("  {}", named.identity.text()).trim_end()), 1)
    })?;
    if !named.entry.claims.iter().any(|claim| claim.valid) {
        return Err(match &named.entry.unseen[..] {
            [] => Failure::NotFound("no node in the fleet has a valid claim on this key".to_owned()),
            unseen => absence(unseen).into(),
        });
    }
    warn_of(&named.entry.unseen);
    Ok(())
}

/// Prints what the nodes remember of a client without claims, and returns `failure`.
async fn explain_absence(operator: &Operator, key: KeyArg, failure: Failure, output: &mut Output<'_>) -> Result<(), Failure> {
    let History { identity, last_seen, unanswered, .. } = machines::history(operator, bytes_of(key)).await;
    // A failed read says nothing about the client, so that only a departure is worth showing.
    if let Some(identity) = identity.filter(|_| last_seen.is_some() || matches!(failure, Failure::NotFound(_))) {
        let entry = Entry { key: key.0.to_text(), claims: Vec::new(), space: Space::Derp.name(), unseen: Vec::new() };
        let seen = LastSeen::describe(last_seen.as_ref());
        let text = format!("{}  {}\n{seen}", entry.key, identity.text());
        output.one(&NamedEntry { entry, identity, last_seen }, || text)?;
    }
    Err(match (failure, Unanswered::list(&unanswered)) {
        (Failure::NotFound(why), Some(nodes)) => {
            Failure::NotFound(format!("{why}; it may have been on a node that did not answer: {nodes}"))
        }
        (failure, _) => failure,
    })
}

async fn list(
    operator: &mut Operator,
    asked: v1::ListPresenceRequest,
    space: Space,
    filter: ClientFilter,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let limit = if asked.limit == 0 { usize::MAX } else { asked.limit as usize };
    let is_filtered = filter != ClientFilter::default();
    let (mut identities, unanswered) = if is_filtered {
        machines::connected(operator, filter.user.unwrap_or_default(), filter.network.unwrap_or_default()).await?
    } else {
        (HashMap::new(), Vec::new())
    };
    let nodes = if asked.region_id == 0 { Vec::new() } else { Names::fetch(operator).await?.0 };
    // Request one entry more than is shown, to find out whether there are more.
    let one_more = if is_filtered || asked.limit == 0 { 0 } else { asked.limit.saturating_add(1) };
    let response = operator.list_presence(v1::ListPresenceRequest { limit: one_more, ..asked }).await?;
    let header = response.metadata().get_bin(UNSEEN_HEADER).and_then(|value| value.to_bytes().ok());
    warn_of(&v1::PresenceEntry::decode(header.unwrap_or_default()).unwrap_or_default().unseen);
    let mut stream = response.into_inner().chunks(BATCH_LEN);
    let (mut entries, mut shown, mut more) = (Vec::new(), 0, false);
    while !more && let Some(batch) = stream.next().await {
        let mut batch = batch.into_iter().collect::<Result<Vec<_>, _>>()?;
        // Only the table hides keys without a valid claim. JSON output keeps invalid claims, and marks them.
        if output.format() == Format::Table {
            batch.retain(|entry| entry.claims.iter().any(|claim| claim.valid && is_asked_for(claim, &asked, &nodes)));
        }
        if is_filtered {
            batch.retain(|entry| identities.contains_key(&entry.key));
        } else {
            identities = machines::identify(operator, with_names(space, batch.iter().map(|entry| entry.key.clone()))).await;
        }
        more = batch.len() > limit - shown;
        for entry in batch.into_iter().take(limit - shown) {
            shown += 1;
            let identity = identities.remove(&entry.key).unwrap_or_default();
            let entry = NamedEntry { entry: Entry::new(entry, space), identity, last_seen: None };
            // Stream JSON lines, so that a million keys need no memory here. The other formats need the whole list.
            if output.format() == Format::Jsonl {
                output.event(&entry, String::new)?;
            } else {
                entries.push(entry);
            }
        }
    }
    if output.format() != Format::Jsonl {
        output.list(&entries, |entries| {
            Table::of(["KEY", "PREFERRED", "OTHER NODES", "NAME", "USER", "NETWORK", "HOME NODE"], entries, NamedEntry::summary)
        })?;
    }
    if more {
        note(&format!("only the first {} keys are shown: `--limit 0` lists all", count(asked.limit.into())));
    }
    check_complete(&unanswered)
}

/// Whether `claim` belongs to the node and the region that the request names. `nodes` is needed only for a region.
fn is_asked_for(claim: &v1::PresenceClaim, asked: &v1::ListPresenceRequest, nodes: &[v1::NodeSummary]) -> bool {
    let node_id = claim.rank.unwrap_or_default().node_id;
    let record = nodes.iter().filter_map(|summary| summary.node.as_ref()).find(|record| record.node_id == node_id);
    let region_id = record.and_then(|record| record.region.as_ref()).map(|region| region.id);
    (asked.node_id == 0 || asked.node_id == node_id) && (asked.region_id == 0 || Some(asked.region_id) == region_id)
}

/// The id of the node with this name or id; 0 if none is named.
async fn find_node(operator: &mut Operator, node: Option<String>) -> Result<u64, Failure> {
    let Some(node) = node else { return Ok(0) };
    Names::fetch(operator).await?.id_of(&node)
}

/// The id of the region with this code or id; 0 if none is named.
async fn find_region(operator: &mut Operator, region: Option<String>) -> Result<u64, Failure> {
    let Some(code_or_id) = region else { return Ok(0) };
    let regions = operator.list_regions(v1::ListRegionsRequest {}).await?.into_inner().regions;
    let known: Vec<v1::Region> = regions.into_iter().filter_map(|summary| summary.region).collect();
    let wanted = code_or_id.parse::<u64>().ok();
    let ids: Vec<u64> =
        known.iter().filter(|region| region.code == code_or_id || Some(region.id) == wanted).map(|region| region.id).collect();
    match ids.as_slice() {
        [id] => Ok(*id),
        [] => {
            let codes: Vec<&str> = known.iter().map(|region| region.code.as_str()).collect();
            Err(Failure::NotFound(format!("unknown region {code_or_id:?}; the regions are {}", codes.join(", "))))
        }
        several => {
            let ids: Vec<String> = several.iter().map(u64::to_string).collect();
            Err(Failure::Usage(format!("{code_or_id:?} matches the regions {}: use the region id", ids.join(" and "))))
        }
    }
}
