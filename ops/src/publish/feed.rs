//! Supplies maps that are fit to be published.

use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_rpc::wire::tokens::MapReport;

use super::roots::Roots;
use super::source::Sources;
use super::verify::{Verified, verify};
use crate::base::failure::Failure;

pub(super) struct Feed<'a> {
    pub(super) sources: Sources<'a>,
    /// `None` with `--no-verify`.
    pub(super) roots: Option<&'a Roots>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Fetched {
    pub(super) map: DerpMap,
    /// The regions whose entries a failover map leaves as they are.
    pub(super) fixed_regions: Vec<RegionId>,
    pub(super) held_back: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Feed<'_> {
    /// Fetches the map, and verifies the entries that are not in `known`.
    pub(super) async fn next(&mut self, known: &DerpMap, report: Option<MapReport>) -> Result<Fetched, Failure> {
        let (map, fixed_regions) = self.sources.fetch(known, report).await?;
        let Some(roots) = self.roots else { return Ok(Fetched { map, fixed_regions, ..Fetched::default() }) };
        let Verified { map, held_back, warnings } = verify(roots, map, known).await;
        if map.regions.is_empty() {
            return Err(anyhow::anyhow!("nothing was published: {}", held_back.join("; ")).into());
        }
        Ok(Fetched { map, fixed_regions, held_back, warnings })
    }
}
