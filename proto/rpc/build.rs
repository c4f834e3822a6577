//! Generates the live schema (`schema/`) and the frozen `v1` of release 0.2.0 (`released/`). protox replaces a system `protoc`.

#![allow(clippy::disallowed_methods, reason = "a build reads its own files")]

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};

const LISTENERS: &str = ".causeway.v1.Listeners";

/// Enumerations that are `non_exhaustive`, so one Rust type serves both schemas.
const GROWING: [&str; 8] =
    ["JoinPolicy", "RaftRole", "RaftState", "PresenceChangeKind", "HopRole", "HopAction", "DropReason", "DrainStage"];

/// Messages that released structs, such as `causeway_control::NodeEntry`, have as public fields. One Rust type serves both
/// schemas, so these cannot gain a field.
const FROZEN: [&str; 5] = ["NodeRecord", "Region", "RelayEndpoint", "Listeners", "SignedOrder"];

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let (live, released) = (parse("schema")?, parse("released")?);
    for name in FROZEN {
        let [live, released] = [&live, &released].map(|schema| v1_messages(schema).find(|message| message.name() == name));
        if live != released {
            return Err(
                format!("{name} is part of released Rust structs and cannot change: extend a message that contains it").into()
            );
        }
    }
    generate_live(live, &out)?;
    generate_released(released, &out.join("released"))
}

/// Parses the files `ROOT/causeway/PACKAGE/*.proto`.
fn parse(root: &str) -> Result<FileDescriptorSet> {
    println!("cargo::rerun-if-changed={root}");
    let mut files = Vec::new();
    for package in fs::read_dir(Path::new(root).join("causeway"))? {
        for file in fs::read_dir(package?.path())? {
            files.push(file?.path());
        }
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    Ok(protox::compile(files, [root])?)
}

fn v1_messages(schema: &FileDescriptorSet) -> impl Iterator<Item = &DescriptorProto> {
    schema.file.iter().filter(|file| file.package() == "causeway.v1").flat_map(|file| &file.message_type)
}

fn generate_live(schema: FileDescriptorSet, out: &Path) -> Result<()> {
    // Only nodes call the services of this package, so reflection does not list it.
    let reflected = schema.file.iter().filter(|file| file.package() != "causeway.peer").cloned().collect();
    fs::write(out.join("descriptors.bin"), FileDescriptorSet { file: reflected }.encode_to_vec())?;

    let with_services = schema.file.iter().filter(|file| !file.service.is_empty());
    let packages: BTreeSet<String> = with_services.map(|file| file.package().to_owned()).collect();

    let mut generator = tonic_prost_build::configure().bytes(".").btree_map(".");
    for name in GROWING {
        generator = generator.enum_attribute(format!("causeway.v1.{name}"), "#[non_exhaustive]");
    }
    generator
        // Ready files name the listeners as this message does.
        .message_attribute(LISTENERS, "#[derive(Eq, Hash, ::serde::Serialize, ::serde::Deserialize)] #[serde(default)]")
        .field_attribute(format!("{LISTENERS}.by_name"), "#[serde(rename = \"listeners\")]")
        // The console and `--output json` show these messages as they are.
        .message_attribute(".causeway.monitor", "#[derive(::serde::Serialize, ::serde::Deserialize)] #[serde(default)]")
        .compile_fds(schema)?;
    for package in packages {
        let generated = out.join(format!("{package}.rs"));
        // See `src/calls.rs`.
        patch(&generated, "self.inner.unary(", "crate::calls::unary(&mut self.inner, ")?;
        patch(&generated, "tonic::server::Grpc::new(", "crate::calls::Server::new(")?;
        // The lifetime bounds of `async_trait` keep rustc from caching that a type is `Send`, so it checks the whole node again
        // in every method.
        patch(&generated, "#[async_trait]", "#[trait_variant::make(Send)]")?;
    }
    expose_connections(&out.join("causeway.v1.rs"))
}

/// Also writes `adapters.rs`, which re-exports the shared types and converts all other messages to and from the live ones.
fn generate_released(schema: FileDescriptorSet, out: &Path) -> Result<()> {
    fs::create_dir_all(out)?;
    fs::write(out.join("descriptors.bin"), schema.encode_to_vec())?;
    let mut generator = tonic_prost_build::configure().bytes(".").btree_map(".").out_dir(out);
    let mut adapters = String::new();
    for name in GROWING.into_iter().chain(FROZEN) {
        generator = generator.extern_path(format!(".causeway.v1.{name}"), format!("crate::wire::v1::{name}"));
        writeln!(adapters, "#[doc(inline)] pub use crate::wire::v1::{name};")?;
    }
    for name in v1_messages(&schema).map(DescriptorProto::name).filter(|name| !FROZEN.contains(name)) {
        writeln!(adapters, "convertible!({name});")?;
    }
    fs::write(out.join("adapters.rs"), adapters)?;
    generator.compile_fds(schema)?;
    expose_connections(&out.join("causeway.v1.rs"))
}

/// Makes the connection of each generated client visible in the crate, so that released and live clients can be converted.
fn expose_connections(generated: &Path) -> Result<()> {
    const FIELD: &str = "inner: tonic::client::Grpc<T>,";
    patch(generated, FIELD, &format!("pub(crate) {FIELD}"))
}

fn patch(generated: &Path, from: &str, to: &str) -> Result<()> {
    let code = fs::read_to_string(generated)?;
    if !code.contains(from) {
        return Err(format!("{} lacks `{from}`: adapt build.rs to this version of tonic", generated.display()).into());
    }
    Ok(fs::write(generated, code.replace(from, to))?)
}
