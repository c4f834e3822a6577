//! Compiles `schema/` with protox: no system `protoc` is needed.

use std::path::PathBuf;

const LISTENERS: &str = ".causeway.v1.Listeners";

/// Enumerations that may get further members: programs that match them have an arm for those.
const GROWING: [&str; 8] =
    ["JoinPolicy", "RaftRole", "RaftState", "PresenceChangeKind", "HopRole", "HopAction", "DropReason", "DrainStage"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = ["identity", "watch", "raft", "fleet", "routing", "configuration", "tx3", "maintenance", "operator"]
        .map(|name| format!("causeway/v1/{name}.proto"));
    let hidden = ["tunnels", "networks", "monitor"].map(|name| format!("causeway/{name}/{name}.proto"));
    let descriptors = protox::compile(files.into_iter().chain(hidden), ["schema"])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&descriptors))?;
    let schema = GROWING.iter().fold(tonic_prost_build::configure(), |schema, name| {
        schema.enum_attribute(format!("causeway.v1.{name}"), "#[non_exhaustive]")
    });
    schema
        .bytes(".")
        .btree_map(".")
        // Ready files name the listeners as this message does.
        .message_attribute(LISTENERS, "#[derive(Eq, Hash, ::serde::Serialize, ::serde::Deserialize)] #[serde(default)]")
        .field_attribute(format!("{LISTENERS}.by_name"), "#[serde(rename = \"listeners\")]")
        // The console and `--output json` show these messages as they are.
        .message_attribute(".causeway.monitor", "#[derive(::serde::Serialize, ::serde::Deserialize)] #[serde(default)]")
        .compile_fds(descriptors)?;
    tonic_prost_build::configure().bytes(".").compile_fds(protox::compile(["causeway/peer/peer.proto"], ["schema"])?)?;
    println!("cargo::rerun-if-changed=schema");
    Ok(())
}
