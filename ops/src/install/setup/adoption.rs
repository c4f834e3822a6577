//! Lets `init` take over the volume of a standalone node that a container has configured from its variables.

use causeway_secret_file::input;
use serde_json::Value;

use super::installation::Installation;
use super::options::Options;
use crate::base::output::{note, one_line};
use crate::install::container::{GENERATED_DIR, REGION_ID, stored_name};
use crate::operate::mesh_key;

/// The key files in the data directory. A standalone node has the first one once it has created a join token.
const KEY_FILES: [&str; 2] = ["mesh.key", "standalone.key"];

/// If the volume holds a node that was configured from container variables, makes its name and region ID the defaults of `node`,
/// and keeps its mesh key.
pub(crate) fn prepare(installation: &mut Installation, node: &mut Options) {
    let volume = &installation.data_dir;
    if !installation.is_in_volume || installation.has_left() || !volume.join(GENERATED_DIR).exists() {
        return;
    }
    let Some(name) = stored_name(volume) else { return };
    let key_file = KEY_FILES.iter().map(|name| volume.join(name)).find(|file| file.exists());
    let Some(Ok(mesh_key)) = key_file.map(|file| mesh_key::read(&file)) else { return };
    note(&format!("the volume has the node {}, which keeps its identity and its fleet", one_line(&name)));
    // Releases before 0.4.0 do not have this file.
    let entries = input::read(volume.join("entries.json"), input::SMALL).unwrap_or_default();
    let entries: Value = serde_json::from_slice(&entries).unwrap_or_default();
    node.region_id.get_or_insert(entries["current"]["entry"]["RegionID"].as_u64().unwrap_or(REGION_ID));
    node.name.get_or_insert(name);
    installation.adopted_key = Some(mesh_key);
}
