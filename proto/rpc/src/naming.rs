//! Resolves the name or id that an operator gives to a node. Nodes and the CLI share this rule.

use causeway_proto::id::NodeId;

use crate::v1;

/// A candidate node.
#[derive(Debug, Clone, Copy)]
pub struct Named<'a> {
    /// The node's id.
    pub id: NodeId,
    /// The node's name. Several nodes may share one, after a machine was rebuilt or its configuration
    /// was copied.
    pub name: &'a str,
    /// Code of its region.
    pub region: &'a str,
    /// Whether the node is reachable, according to the node that was asked.
    pub heard: bool,
}

impl<'a> Named<'a> {
    /// The node that `summary` describes, or `None` if it has no record.
    #[must_use]
    pub fn of(summary: &'a v1::NodeSummary) -> Option<Self> {
        let record = summary.node.as_ref()?;
        let region = record.region.as_ref().map_or("", |region| &region.code);
        Some(Self { id: NodeId(record.node_id), name: &record.name, region, heard: summary.heard })
    }
}

/// Why a name or id does not identify exactly one node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotOneNode {
    /// No node has this name or id.
    #[error("{0}")]
    None(String),
    /// Several nodes have this name.
    #[error("{0}")]
    Several(String),
}

/// The node with this id, or the only one with this name.
///
/// # Errors
/// [`NotOneNode`], whose message lists all nodes, or all that have the name.
pub fn find<'a>(nodes: impl IntoIterator<Item = Named<'a>>, name_or_id: &str) -> Result<NodeId, NotOneNode> {
    let nodes: Vec<Named<'_>> = nodes.into_iter().collect();
    // Ids take precedence, so that a name that looks like another node's id cannot shadow that node.
    if let Ok(id) = name_or_id.parse::<NodeId>()
        && nodes.iter().any(|node| node.id == id)
    {
        return Ok(id);
    }
    let namesakes: Vec<&Named<'_>> = nodes.iter().filter(|node| node.name == name_or_id).collect();
    match namesakes.as_slice() {
        [one] => Ok(one.id),
        [] => {
            let names: Vec<&str> = nodes.iter().map(|node| node.name).collect();
            Err(NotOneNode::None(format!("there is no node {name_or_id:?}; there are {}", names.join(", "))))
        }
        several => {
            let each: Vec<String> = several.iter().map(|node| described(node)).collect();
            Err(NotOneNode::Several(format!(
                "{} nodes have the name {name_or_id:?}: {}; use its id instead of the name",
                several.len(),
                each.join(", ")
            )))
        }
    }
}

fn described(node: &Named<'_>) -> String {
    let state = if node.heard { "reachable" } else { "unreachable" };
    format!("{} (region {}, {state})", node.id, node.region)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [Named<'static>; 4] = [
        Named { id: NodeId(1), name: "a-1", region: "a", heard: false },
        Named { id: NodeId(2), name: "a-1", region: "a", heard: true },
        Named { id: NodeId(3), name: "b-1", region: "b", heard: true },
        Named { id: NodeId(4), name: "0000000000000003", region: "b", heard: true },
    ];

    #[test]
    fn an_id_stands_for_its_node_and_a_name_for_the_only_one_that_has_it() {
        assert_eq!(find(NODES, "b-1"), Ok(NodeId(3)));
        assert_eq!(find(NODES, "0000000000000002"), Ok(NodeId(2)));
        assert_eq!(find(NODES, "0000000000000003"), Ok(NodeId(3)), "not the one that calls itself so");
        let Err(NotOneNode::None(unknown)) = find(NODES, "c-1") else { panic!("nobody has it") };
        assert!(unknown.contains("b-1"), "{unknown}");
    }

    #[test]
    fn a_name_of_two_nodes_is_refused_with_both_ids_and_which_one_is_alive() {
        let Err(NotOneNode::Several(why)) = find(NODES, "a-1") else { panic!("two have it") };
        assert!(why.contains("0000000000000001 (region a, unreachable)"), "{why}");
        assert!(why.contains("0000000000000002 (region a, reachable)") && why.contains("use its id"), "{why}");
    }
}
