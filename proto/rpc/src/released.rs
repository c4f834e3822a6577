//! The public Rust types of release 0.2.0, kept for compatibility as adapters to [`wire`]. Causeway's own code never imports
//! them.

use std::time::Duration;

use causeway_proto::id::NodeId;
use causeway_proto::presence::{ClaimKind, KeySpace, Rank};
use prost::Message;

use crate::naming::Named;
use crate::reason::{self, Reason};
use crate::{legacy, wire};

/// Implements `From` in both directions between a released message and the live one of the same name.
macro_rules! convertible {
    ($name:ident) => {
        convertible!($name, $crate::wire::v1::$name);
        convertible!($crate::wire::v1::$name, $name);
    };
    ($from:ty, $to:ty) => {
        #[doc(hidden)]
        impl From<$from> for $to {
            // Inlined, so that only the conversions in use are compiled.
            #[inline]
            fn from(message: $from) -> Self {
                $crate::released::transcode(&message)
            }
        }
    };
}

/// The messages, clients and servers of the package `causeway.v1`, as of release 0.2.0.
///
/// Fields and methods that were added later are available through gRPC reflection and in `proto/rpc/schema`.
#[allow(clippy::all, clippy::allow_attributes_without_reason, clippy::use_self, unused_qualifications, reason = "generated code")]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/released/causeway.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/released/adapters.rs"));
}

/// Converts as the wire would: fields that `T` lacks are dropped, and those that `message` lacks get their defaults.
fn transcode<T: Message + Default>(message: &impl Message) -> T {
    T::decode(message.encode_to_vec().as_slice()).expect("the live schema only adds to the released one")
}

#[doc(hidden)]
impl<T> From<v1::operator_client::OperatorClient<T>> for wire::v1::operator_client::OperatorClient<T> {
    fn from(client: v1::operator_client::OperatorClient<T>) -> Self {
        Self { inner: client.inner }
    }
}

#[doc(hidden)]
impl<T> From<wire::v1::operator_client::OperatorClient<T>> for v1::operator_client::OperatorClient<T> {
    fn from(client: wire::v1::operator_client::OperatorClient<T>) -> Self {
        Self { inner: client.inner }
    }
}

impl<'a> Named<'a> {
    /// The node that `summary` describes, or `None` if it has no record.
    #[must_use]
    pub fn of(summary: &'a v1::NodeSummary) -> Option<Self> {
        Some(Self::of_record(summary.node.as_ref()?, summary.heard))
    }
}

impl v1::Lease {
    /// The reason that a node gives when it leaves: the fleet evicts it once it has stopped.
    pub const LEAVES: &str = reason::LEAVES;
    /// The reason that a node gives when its machine is replaced: the fleet evicts it once a new node of its name is serving, or
    /// after [`Self::SUCCESSOR_MAX`].
    pub const IS_REPLACED: &str = reason::IS_REPLACED;
    /// How long the fleet waits for the replacement: a cloud machine must be created, boot and get its certificate.
    pub const SUCCESSOR_MAX: Duration = wire::v1::Lease::SUCCESSOR_MAX;

    /// Whether a node that is away for this reason will not return.
    #[must_use]
    pub fn is_for_good(why: &str) -> bool {
        Reason::decode(why).is_permanent()
    }
}

impl v1::ClusterStatus {
    /// The start of the warning that a mesh key rotation can be completed.
    pub const NEXT_MESH_KEY_IN_USE: &str = legacy::NEXT_MESH_KEY_IN_USE;
}

impl From<Rank> for v1::Rank {
    fn from(rank: Rank) -> Self {
        Self { clock_us: rank.clock_us, node_id: rank.node.0 }
    }
}

impl From<v1::Rank> for Rank {
    fn from(rank: v1::Rank) -> Self {
        Self { clock_us: rank.clock_us, node: NodeId(rank.node_id) }
    }
}

impl From<KeySpace> for v1::KeySpace {
    fn from(space: KeySpace) -> Self {
        Self::try_from(i32::from(wire::v1::KeySpace::from(space))).unwrap_or_default()
    }
}

impl From<ClaimKind> for v1::ClaimKind {
    fn from(kind: ClaimKind) -> Self {
        Self::try_from(i32::from(wire::v1::ClaimKind::from(kind))).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

    use super::*;

    /// One line for each field, enumeration value and method, with everything that a peer or a generated client relies on.
    fn declarations(schema: &[u8]) -> BTreeSet<String> {
        fn values(scope: &str, set: &EnumDescriptorProto) -> Vec<String> {
            set.value.iter().map(|value| format!("{scope}.{}.{} = {}", set.name(), value.name(), value.number())).collect()
        }
        fn fields(scope: &str, message: &DescriptorProto) -> Vec<String> {
            let scope = format!("{scope}.{}", message.name());
            let own = message.field.iter().map(|field| {
                let oneof = field.oneof_index.map(|index| message.oneof_decl[usize::try_from(index).expect("an index")].name());
                let kind = (field.label(), field.r#type(), field.type_name(), oneof);
                format!("{scope}.{} = {} {kind:?}", field.name(), field.number())
            });
            own.chain(message.nested_type.iter().flat_map(|nested| fields(&scope, nested)))
                .chain(message.enum_type.iter().flat_map(|set| values(&scope, set)))
                .collect()
        }
        let mut all = BTreeSet::new();
        for file in FileDescriptorSet::decode(schema).expect("a descriptor set").file {
            all.extend(file.message_type.iter().flat_map(|message| fields(file.package(), message)));
            all.extend(file.enum_type.iter().flat_map(|set| values(file.package(), set)));
            for service in &file.service {
                all.extend(service.method.iter().map(|method| format!("{}.{} {method:?}", file.package(), service.name())));
            }
        }
        all
    }

    #[test]
    fn the_live_schema_keeps_every_released_declaration() {
        let released = declarations(include_bytes!(concat!(env!("OUT_DIR"), "/released/descriptors.bin")));
        assert!(released.iter().any(|line| line.starts_with("causeway.v1.Lease.why = 3 ")), "{released:?}");
        let live = declarations(crate::FILE_DESCRIPTOR_SET);
        assert_eq!(released.difference(&live).collect::<Vec<_>>(), [""; 0]);
    }

    #[test]
    fn messages_convert_in_both_directions() {
        let node = v1::NodeRecord { name: "a-1".to_owned(), ..Default::default() };
        let nodes = vec![v1::NodeSummary { node: Some(node), heard: true, ..Default::default() }];
        let released = v1::ClusterStatus { voters: vec![1, 2], nodes, ..Default::default() };
        let live = wire::v1::ClusterStatus::from(released.clone());
        assert_eq!((&live.voters, &live.nodes[0].node), (&released.voters, &released.nodes[0].node));
        assert_eq!(v1::ClusterStatus::from(live), released);
    }
}
