//! Generates the messages, clients and servers of `schema/`, which is public, and of `mesh-schema/`, which only nodes use.
//! protox replaces a system `protoc`.

#![allow(clippy::disallowed_methods, reason = "a build reads its own files")]

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

use prost::Message as _;
use prost_types::FileDescriptorSet;

const LISTENERS: &str = ".causeway.v1.Listeners";

/// Enumerations that may gain values.
const GROWING: [&str; 8] =
    ["JoinPolicy", "RaftRole", "RaftState", "PresenceChangeKind", "HopRole", "HopAction", "DropReason", "DrainStage"];

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    generate(parse(["schema", "mesh-schema"])?, &PathBuf::from(env::var("OUT_DIR")?))
}

/// Parses the files `ROOT/causeway/PACKAGE/*.proto`.
fn parse(roots: [&str; 2]) -> Result<FileDescriptorSet> {
    let mut files = Vec::new();
    for root in roots {
        println!("cargo::rerun-if-changed={root}");
        for package in fs::read_dir(Path::new(root).join("causeway"))? {
            for file in fs::read_dir(package?.path())? {
                files.push(file?.path());
            }
        }
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort_by(|one, other| one.iter().skip(1).cmp(other.iter().skip(1)));
    Ok(protox::compile(files, roots)?)
}

fn generate(schema: FileDescriptorSet, out: &Path) -> Result<()> {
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
    Ok(())
}

fn patch(generated: &Path, from: &str, to: &str) -> Result<()> {
    let code = fs::read_to_string(generated)?;
    if !code.contains(from) {
        return Err(format!("{} lacks `{from}`: adapt build.rs to this version of tonic", generated.display()).into());
    }
    Ok(fs::write(generated, code.replace(from, to))?)
}
