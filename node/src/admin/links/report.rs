//! Parses the reports of `causeway link`, and limits their size.

use std::sync::Arc;

use bytes::Bytes;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::network::clean_name;
use causeway_proto::text::one_line;
use causeway_rpc::wire::tokens::{Delivery, MapChange, MapReport};

/// The largest map in a report, enough for about 4,000 entries.
pub(super) const MAP_LEN_MAX: usize = 1 << 20;
pub(super) const PROBLEMS_MAX: usize = 8;
pub(super) const PROBLEM_LEN_MAX: usize = 1_024;
const REGION_IDS_MAX: usize = 256;
pub(super) const SILENT_MAX: usize = 64;
const ANSWERING_MAX: usize = 256;
pub(super) const CHANGES_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) message: MapReport,
    /// The map that the link has written. This and `served` are `None` if unknown.
    pub(super) written: Option<Arc<DerpMap>>,
    pub(super) served: Option<Arc<DerpMap>>,
}

impl Report {
    /// Validates a received report. A map that is too long or invalid counts as unknown.
    pub(super) fn sanitised(sent: &MapReport) -> Self {
        let written = parse(&sent.written);
        let served = match sent.delivery() {
            Delivery::Unknown => None,
            Delivery::Behind | Delivery::Current => parse(&sent.served),
        };
        // A link may know that the control server is behind, but not what it serves.
        let delivery = if served.is_none() && sent.delivery() == Delivery::Current { Delivery::Unknown } else { sent.delivery() };
        let latest_changes = &sent.changes[sent.changes.len().saturating_sub(CHANGES_MAX)..];
        // Copy the fields, so that the request's buffer can be freed.
        let message = MapReport {
            server: sent.server().into(),
            interval_ms: sent.interval_ms,
            written: if written.is_some() { Bytes::copy_from_slice(&sent.written) } else { Bytes::new() },
            delivery: delivery.into(),
            served: if served.is_some() { Bytes::copy_from_slice(&sent.served) } else { Bytes::new() },
            failover: sent.failover,
            problems: sent.problems.iter().take(PROBLEMS_MAX).map(String::as_str).map(bounded).collect(),
            warnings: sent.warnings.iter().take(PROBLEMS_MAX).map(String::as_str).map(bounded).collect(),
            other_region_ids: sent.other_region_ids.iter().take(REGION_IDS_MAX).copied().collect(),
            failover_obstacle: sent.failover_obstacle.as_deref().map(bounded),
            silent: sent.silent.iter().take(SILENT_MAX).map(|name| clean_name(name)).collect(),
            answering: sent.answering.iter().take(ANSWERING_MAX).map(|name| clean_name(name)).collect(),
            changes: latest_changes.iter().map(|change| MapChange { text: bounded(&change.text), ..*change }).collect(),
        };
        Self { message, written, served }
    }
}

fn parse(json: &[u8]) -> Option<Arc<DerpMap>> {
    if json.len() > MAP_LEN_MAX {
        return None;
    }
    let mut map = DerpMap::from_json(json).ok()?;
    // Headscale's debug page does not show the code of a region that the link no longer writes, so use the region's ID instead.
    for (id, region) in &mut map.regions {
        if region.region_code.is_empty() {
            region.region_code = id.to_string();
        }
    }
    map.validate().ok()?;
    Some(Arc::new(map))
}

fn bounded(text: &str) -> String {
    cut(&one_line(cut(text))).to_owned()
}

fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(PROBLEM_LEN_MAX)]
}
