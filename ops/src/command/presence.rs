//! `causeway presence`: who holds which key.

use causeway_proto::turbo::mesh::SessionName;
use causeway_rpc::v1;
use serde::Serialize;

use super::{Names, interrupted, key_text, kind_text};
use crate::cli::{KeyArg, PresenceCommand, Space};
use crate::connect::{Operator, Settings};
use crate::failure::Failure;
use crate::output::{Format, Output, Table, count, timestamp, yes_no};

/// One key and all claims on it, preferred first.
#[derive(Debug, Clone, Serialize)]
pub struct Entry {
    /// `nodekey:` and 64 hex digits for a DERP client, `session:` and as many for a session, the digits only for others.
    pub key: String,
    /// All claims, in the asked node's order of preference.
    pub claims: Vec<Claim>,
    /// Whose key it is, as `--space` takes it.
    pub space: &'static str,
}

/// One node's claim on a key.
#[derive(Debug, Clone, Serialize)]
pub struct Claim {
    /// Name of the node.
    pub node: String,
    /// 16 hex digits.
    pub node_id: String,
    /// Code of its region.
    pub region: String,
    /// Whether the client called this its home.
    pub home: bool,
    /// derp, tx3, turbo or quicpipe.
    pub kind: &'static str,
    /// When it was minted, microseconds since the Unix epoch.
    pub clock_us: u64,
    /// Start of the node it belongs to.
    pub epoch: u64,
    /// Whether it counts.
    pub valid: bool,
    /// Whether packets go there.
    pub preferred: bool,
    /// What decided its place.
    pub why: String,
}

impl Entry {
    /// Asks a node who holds `key` of `space`.
    ///
    /// # Errors
    /// [`Failure::NotFound`] if nobody does; others see [`Failure`].
    pub async fn ask(operator: &mut Operator, key: KeyArg, space: Space, consistent: bool) -> Result<Self, Failure> {
        let key = bytes::Bytes::copy_from_slice(key.0.as_bytes());
        let request = v1::GetPresenceRequest { key, consistent, space: number(space) };
        Self::new(operator.get_presence(request).await?.into_inner(), space)
    }

    fn new(entry: v1::PresenceEntry, asked: Space) -> Result<Self, Failure> {
        check_space(asked, entry.space)?;
        let claim = |claim: v1::PresenceClaim| {
            let rank = claim.rank.unwrap_or_default();
            Claim {
                node: claim.node_name,
                node_id: super::node_id_text(rank.node_id),
                region: claim.region_code,
                home: claim.home,
                kind: kind_text(claim.kind),
                clock_us: rank.clock_us,
                epoch: claim.epoch,
                valid: claim.valid,
                preferred: claim.preferred,
                why: claim.why,
            }
        };
        let claims = entry.claims.into_iter().map(claim).collect();
        Ok(Self { key: text_of(asked, &entry.key), claims, space: asked.name() })
    }

    /// As a table for people.
    #[must_use]
    pub fn text(&self) -> String {
        let mut table = Table::new(["NODE", "REGION", "PREFERRED", "VALID", "HOME", "KIND", "CLAIMED (UTC)", "WHY"]);
        for claim in &self.claims {
            table.row([
                claim.node.clone(),
                claim.region.clone(),
                yes_no(claim.preferred),
                yes_no(claim.valid),
                yes_no(claim.home),
                claim.kind.to_owned(),
                timestamp(claim.clock_us),
                claim.why.clone(),
            ]);
        }
        format!("{}\n{table}", self.key)
    }

    fn summary(&self) -> [String; 3] {
        let preferred = self.claims.iter().find(|claim| claim.preferred);
        let others: Vec<String> = self.claims.iter().filter(|claim| !claim.preferred).map(|claim| claim.node.clone()).collect();
        [
            self.key.clone(),
            preferred.map(|claim| format!("{} ({})", claim.node, claim.region)).unwrap_or_default(),
            others.join(", "),
        ]
    }
}

fn number(space: Space) -> i32 {
    let space = match space {
        Space::Derp => v1::KeySpace::Derp,
        Space::Certificate => v1::KeySpace::Certificate,
        Space::Session => v1::KeySpace::Session,
        Space::ConnectionId => v1::KeySpace::ConnectionId,
    };
    space.into()
}

/// Checks that the node spoke of the space it was asked for: older releases always speak of DERP clients.
fn check_space(asked: Space, told: i32) -> Result<(), Failure> {
    if told == number(asked) {
        return Ok(());
    }
    Err(anyhow::anyhow!("this node runs an older release that tracks only DERP clients: connect to another node").into())
}

fn text_of(space: Space, key: &[u8]) -> String {
    let digits = || data_encoding::HEXLOWER.encode(key);
    match space {
        Space::Derp => key_text(key),
        Space::Session => key.try_into().map_or_else(|_| digits(), |name| SessionName::from_bytes(name).to_string()),
        Space::Certificate | Space::ConnectionId => digits(),
    }
}

#[derive(Serialize)]
struct Change {
    at_us: u64,
    change: String,
    key: String,
    node: String,
    node_id: String,
    home: bool,
    kind: &'static str,
    clock_us: u64,
    space: &'static str,
}

#[derive(Serialize)]
struct Counts {
    keys: u64,
    claims: u64,
    home_claims: u64,
    by_node: Vec<NodeCount>,
    space: &'static str,
}

#[derive(Serialize)]
struct NodeCount {
    node: String,
    node_id: String,
    claims: u64,
}

/// Runs `causeway presence ...`.
///
/// # Errors
/// See [`Failure`].
pub async fn run(command: PresenceCommand, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let mut operator = settings.connect().await?;
    match command {
        PresenceCommand::Get { key, consistent, of } => {
            let entry = Entry::ask(&mut operator, key.key, of.space.of(&key), consistent).await?;
            Ok(output.one(&entry, || entry.text())?)
        }
        PresenceCommand::Ls { node, region, limit, of } => {
            let asked = v1::ListPresenceRequest {
                node_id: find_node(&mut operator, node).await?,
                region_id: find_region(&mut operator, region).await?,
                limit,
                space: number(of.space),
            };
            list(&mut operator, asked, of.space, output).await
        }
        PresenceCommand::Watch { key, changes_only, of } => {
            let space = key.as_ref().map_or(of.space, |key| of.space.of(key));
            watch(&mut operator, key.map(|key| key.key), space, changes_only, output).await
        }
        PresenceCommand::Count { of } => {
            let request = v1::CountPresenceRequest { space: number(of.space) };
            let counts = operator.count_presence(request).await?.into_inner();
            check_space(of.space, counts.space)?;
            let by_node = counts.by_node.into_iter().map(|node| NodeCount {
                node: node.name,
                node_id: super::node_id_text(node.node_id),
                claims: node.claims,
            });
            let counts = Counts {
                keys: counts.keys,
                claims: counts.claims,
                home_claims: counts.home_claims,
                by_node: by_node.collect(),
                space: of.space.name(),
            };
            Ok(output.one(&counts, || counts_text(&counts))?)
        }
    }
}

fn counts_text(counts: &Counts) -> String {
    let mut table = Table::new(["NODE", "CLAIMS"]);
    for node in &counts.by_node {
        table.row([node.node.clone(), count(node.claims)]);
    }
    let (keys, claims, home) = (count(counts.keys), count(counts.claims), count(counts.home_claims));
    format!("{keys} keys, {claims} claims, {home} of them home\n\n{table}")
}

async fn list(
    operator: &mut Operator,
    asked: v1::ListPresenceRequest,
    space: Space,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let limit = asked.limit;
    // One more than is shown tells whether there are more.
    let one_more = if limit == 0 { 0 } else { limit.saturating_add(1) };
    let mut stream = operator.list_presence(v1::ListPresenceRequest { limit: one_more, ..asked }).await?.into_inner();
    let (mut entries, mut shown, mut more) = (Vec::new(), 0, false);
    while let Some(entry) = stream.message().await? {
        if limit != 0 && shown == limit {
            more = true;
            break;
        }
        shown += 1;
        let entry = Entry::new(entry, space)?;
        // Lines go out as they come, so that a million keys need no memory here; the other formats need the whole list.
        if output.format() == Format::Jsonl {
            output.event(&entry, String::new)?;
        } else {
            entries.push(entry);
        }
    }
    if output.format() != Format::Jsonl {
        output.list(&entries, |entries| {
            let mut table = Table::new(["KEY", "PREFERRED", "OTHER NODES"]);
            for entry in entries {
                table.row(entry.summary());
            }
            table
        })?;
    }
    if more {
        super::note(&format!("only the first {} keys are shown: `--limit 0` lists all", count(limit.into())));
    }
    Ok(())
}

/// The id of the node with this name or id; 0 if none is named.
async fn find_node(operator: &mut Operator, node: Option<String>) -> Result<u64, Failure> {
    let Some(node) = node else { return Ok(0) };
    Ok(Names::fetch(operator).await?.find(&node)?.node.as_ref().map_or(0, |record| record.node_id))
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

async fn watch(
    operator: &mut Operator,
    key: Option<KeyArg>,
    space: Space,
    changes_only: bool,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let stop = interrupted()?;
    let names = Names::fetch(operator).await?;
    let key = key.map(|key| bytes::Bytes::copy_from_slice(key.0.as_bytes())).unwrap_or_default();
    let mut stream =
        operator.watch_presence(v1::WatchPresenceRequest { key, changes_only, space: number(space) }).await?.into_inner();
    while let Some(message) = stop.run_until_cancelled(stream.message()).await {
        let Some(change) = message? else {
            return Err(Failure::Unreachable("the node closed the stream".to_owned()));
        };
        check_space(space, change.space)?;
        let rank = change.rank.unwrap_or_default();
        let change = Change {
            at_us: change.at_us,
            change: v1::PresenceChangeKind::told(change.what, &change.change),
            key: if change.key.is_empty() { String::new() } else { text_of(space, &change.key) },
            node: names.of(rank.node_id),
            node_id: super::node_id_text(rank.node_id),
            home: change.home,
            kind: kind_text(change.kind),
            clock_us: rank.clock_us,
            space: space.name(),
        };
        output.event(&change, || {
            let home = if change.home { " home" } else { "" };
            format!("{}  {:<10} {} {}{home}", timestamp(change.at_us), change.change, change.key, change.node)
        })?;
    }
    Ok(())
}
