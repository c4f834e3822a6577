//! Fetches the fleet's DERP map and verifies its new entries, so that it can be published.

use causeway_rpc::wire::tokens::MapReport;

use super::fleet::Fleet;
use super::map::Map;
use super::own_port::add_own_ports;
use super::roots::Roots;
use super::source::Sources;
use super::verify::{Verified, named_relays, verify};
use crate::base::failure::Failure;

pub(super) struct Feed<'a> {
    pub(super) sources: Sources<'a>,
    /// The roots for verifying entries. `None` with `--no-verify`.
    pub(super) roots: Option<&'a Roots>,
    /// Whether this process runs as `causeway link`. Only then does it learn the direct ports (`--own-port`) of relays behind a
    /// reverse proxy.
    pub(super) is_link: bool,
}

impl Feed<'_> {
    /// Fetches the map, and verifies the entries that are not in `known`.
    pub(super) async fn next(&mut self, known: &Map, report: Option<MapReport>) -> Result<Fleet, Failure> {
        let mut fleet = self.sources.fetch(known, report).await?;
        if self.is_link {
            add_own_ports(&mut fleet, known, self.roots).await;
        }
        let Some(roots) = self.roots else { return Ok(fleet) };
        let Verified { map, held_back, warnings } = verify(roots, fleet.map, known).await;
        if map.regions.is_empty() {
            return Err(anyhow::anyhow!("nothing was published: {}", held_back.join("; ")).into());
        }
        fleet.held_back.extend(held_back);
        Ok(Fleet { named: named_relays(&map).await, map, warnings, ..fleet })
    }
}
