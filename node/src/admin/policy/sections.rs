//! The sections of a policy that apply to one region or one node.

use causeway_rpc::v1::NodeRecord;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sections {
    /// The codes of the regions that have a section.
    pub(super) regions: Vec<String>,
    /// The names of the nodes that have a section.
    pub(super) nodes: Vec<String>,
}

impl Sections {
    /// The keys of the sections that apply to one node.
    pub(crate) fn matching(&self, node: &str, region: &str) -> Vec<String> {
        let regions = self.regions.iter().filter(|code| *code == region).map(|code| format!("regions.{code}"));
        regions.chain(self.nodes.iter().filter(|name| *name == node).map(|name| format!("nodes.{name}"))).collect()
    }

    /// A warning for each section that applies to none of these nodes.
    pub(crate) fn unused(&self, nodes: &[&NodeRecord]) -> Vec<String> {
        let regions =
            self.regions.iter().filter(|code| !nodes.iter().flat_map(|node| &node.region).any(|region| region.code == **code));
        let names = self.nodes.iter().filter(|name| nodes.iter().all(|node| node.name != **name));
        let regions = regions.map(|code| format!("regions.{code}: the fleet has no region with this code"));
        regions.chain(names.map(|name| format!("nodes.{name}: the fleet has no node of this name"))).collect()
    }
}
