//! The inputs of the DERP map other than the node records: settings, unlisted nodes and retired regions. They are part of the
//! replicated state, so this module is deterministic and does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::id::{NodeId, RegionId};
use causeway_rpc::v1;

/// Maximum number of empty regions that stay in the map. Any further region is removed at once.
pub(crate) const RETIRED_REGIONS_MAX: usize = 64;

/// The records of the fleet's nodes.
pub(crate) type Nodes = BTreeMap<NodeId, v1::NodeRecord>;

/// The replicated state of the map.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct MapState {
    /// `None` if the settings were never set, in which case clients have never received region scores.
    pub(crate) settings: Option<v1::DerpMapSettings>,
    /// Members that have been unavailable for too long to stay in the map.
    pub(crate) unlisted: BTreeSet<NodeId>,
    /// Regions whose last node has gone, until their grace period ends.
    pub(crate) retired: BTreeMap<RegionId, v1::Region>,
}

impl MapState {
    /// The fleet's DERP map mode.
    pub(crate) fn mode(&self) -> v1::DerpMapMode {
        self.settings.as_ref().map_or(v1::DerpMapMode::Plain, v1::DerpMapSettings::mode)
    }

    /// The settings of one region.
    pub(crate) fn region_settings(&self, region: RegionId) -> Option<&v1::DerpRegionSettings> {
        self.settings.as_ref()?.regions.iter().find(|settings| settings.id == region.0)
    }

    /// The nodes that the map lists, in the order of their regions and names.
    pub(crate) fn listed<'a>(&self, nodes: &'a Nodes) -> Vec<&'a v1::NodeRecord> {
        let mut listed: Vec<_> = nodes.iter().filter(|(id, _)| !self.unlisted.contains(id)).map(|(_, record)| record).collect();
        listed.sort_by_key(|record| (region_id(record), &record.name, record.node_id));
        let mut names = BTreeSet::new();
        listed.retain(|record| record.region.is_some() && record.relay.is_some() && names.insert(&record.name));
        listed
    }

    /// The regions of the listed nodes, as they appear in the map. In `single-region` mode, only that region.
    pub(crate) fn regions(&self, nodes: &Nodes) -> BTreeMap<RegionId, v1::Region> {
        let listed = self.listed(nodes);
        let single = self.settings.as_ref().and_then(|settings| settings.single_region.clone());
        match single {
            Some(_) if listed.is_empty() => BTreeMap::new(),
            Some(region) if self.mode() == v1::DerpMapMode::SingleRegion => BTreeMap::from([(RegionId(region.id), region)]),
            _ => {
                let mut regions = BTreeMap::new();
                for record in listed {
                    // If nodes describe their region differently, the first one wins.
                    regions.entry(region_id(record)).or_insert_with(|| record.region.clone().unwrap_or_default());
                }
                regions
            }
        }
    }

    /// Updates the retired regions after a change: adds those in `before` that are now empty, and removes those that
    /// have nodes again.
    pub(crate) fn retire(&mut self, before: BTreeMap<RegionId, v1::Region>, nodes: &Nodes) {
        self.unlisted.retain(|node| nodes.contains_key(node));
        let now = self.regions(nodes);
        self.retired.retain(|id, _| !now.contains_key(id));
        for (id, region) in before {
            if !now.contains_key(&id) && self.retired.len() < RETIRED_REGIONS_MAX {
                self.retired.insert(id, region);
            }
        }
    }

    /// Whether an unlisted node may be listed again, which requires that no listed node has its name.
    pub(crate) fn may_list(&self, node: NodeId, nodes: &Nodes) -> bool {
        let Some(record) = nodes.get(&node) else { return false };
        !self.listed(nodes).iter().any(|other| other.name == record.name && other.node_id != node.0)
    }

    pub(crate) fn to_snapshot(&self) -> v1::DerpMapState {
        v1::DerpMapState {
            settings: self.settings.clone(),
            unlisted: self.unlisted.iter().map(|node| node.0).collect(),
            retired: self.retired.values().cloned().collect(),
        }
    }

    pub(crate) fn from_snapshot(snapshot: v1::DerpMapState) -> Self {
        Self {
            settings: snapshot.settings,
            unlisted: snapshot.unlisted.into_iter().map(NodeId).collect(),
            retired: snapshot.retired.into_iter().map(|region| (RegionId(region.id), region)).collect(),
        }
    }
}

pub(crate) fn region_id(record: &v1::NodeRecord) -> RegionId {
    RegionId(record.region.as_ref().map_or(0, |region| region.id))
}

/// Whether the node serves DERP, and not only STUN.
pub(crate) fn is_relay(record: &v1::NodeRecord) -> bool {
    !record.relay.as_ref().is_some_and(|relay| relay.stun_only)
}
