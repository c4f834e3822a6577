//! The fields of the package `tfplugin6` that this provider uses.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

/// The values of [`Diagnostic::severity`].
pub(super) const ERROR: i32 = 1;
pub(super) const WARNING: i32 = 2;

/// A value as MessagePack.
#[derive(Message)]
pub(super) struct Dynamic {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) msgpack: Bytes,
}

/// A value of a state file.
#[derive(Message)]
pub(super) struct Stored {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) json: Bytes,
}

#[derive(Message)]
pub(super) struct Diagnostic {
    #[prost(int32, tag = "1")]
    pub(super) severity: i32,
    #[prost(string, tag = "2")]
    pub(super) summary: String,
    #[prost(string, tag = "3")]
    pub(super) detail: String,
}

/// The response of `GetProviderSchema`.
#[derive(Message)]
pub(super) struct Schemas {
    #[prost(message, optional, tag = "1")]
    pub(super) provider: Option<Schema>,
    #[prost(btree_map = "string, message", tag = "2")]
    pub(super) resources: BTreeMap<String, Schema>,
    #[prost(btree_map = "string, message", tag = "3")]
    pub(super) data_sources: BTreeMap<String, Schema>,
    #[prost(message, optional, tag = "6")]
    pub(super) capabilities: Option<Capabilities>,
}

#[derive(Message)]
pub(super) struct Capabilities {
    #[prost(bool, tag = "1")]
    pub(super) plan_destroy: bool,
    #[prost(bool, tag = "2")]
    pub(super) schema_optional: bool,
    #[prost(bool, tag = "3")]
    pub(super) move_state: bool,
}

#[derive(PartialEq, Message)]
pub(super) struct Schema {
    #[prost(message, optional, tag = "2")]
    pub(super) block: Option<Block>,
}

#[derive(PartialEq, Message)]
pub(super) struct Block {
    #[prost(message, repeated, tag = "2")]
    pub(super) attributes: Vec<Attribute>,
}

#[derive(PartialEq, Message)]
pub(super) struct Attribute {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) kind: Bytes,
    #[prost(bool, tag = "4")]
    pub(super) required: bool,
    #[prost(bool, tag = "6")]
    pub(super) computed: bool,
    #[prost(bool, tag = "7")]
    pub(super) sensitive: bool,
    #[prost(bool, tag = "11")]
    pub(super) write_only: bool,
}

/// The request of `ReadResource` and of `ReadDataSource`.
#[derive(Message)]
pub(super) struct Read {
    #[prost(message, optional, tag = "2")]
    pub(super) value: Option<Dynamic>,
}

/// The request of `UpgradeResourceState`.
#[derive(Message)]
pub(super) struct Upgrade {
    #[prost(message, optional, tag = "3")]
    pub(super) state: Option<Stored>,
}

/// The request of `MoveResourceState`.
#[derive(Message)]
pub(super) struct Move {
    #[prost(string, tag = "2")]
    pub(super) kind: String,
    #[prost(message, optional, tag = "4")]
    pub(super) state: Option<Stored>,
}

/// The response to each of those.
#[derive(Message)]
pub(super) struct Outcome {
    #[prost(message, optional, tag = "1")]
    pub(super) value: Option<Dynamic>,
    #[prost(message, repeated, tag = "2")]
    pub(super) diagnostics: Vec<Diagnostic>,
}

/// The request of `PlanResourceChange` and of `ApplyResourceChange`.
#[derive(Message)]
pub(super) struct Change {
    #[prost(message, optional, tag = "2")]
    pub(super) prior: Option<Dynamic>,
    #[prost(message, optional, tag = "3")]
    pub(super) planned: Option<Dynamic>,
    #[prost(message, optional, tag = "4")]
    pub(super) config: Option<Dynamic>,
}

#[derive(Message)]
pub(super) struct Planned {
    #[prost(message, optional, tag = "1")]
    pub(super) value: Option<Dynamic>,
    #[prost(message, repeated, tag = "4")]
    pub(super) diagnostics: Vec<Diagnostic>,
}

#[derive(Message)]
pub(super) struct Applied {
    #[prost(message, optional, tag = "1")]
    pub(super) value: Option<Dynamic>,
    #[prost(message, repeated, tag = "3")]
    pub(super) diagnostics: Vec<Diagnostic>,
}
