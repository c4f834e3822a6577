//! Puts the provider where `terraform init` and `tofu init` find it without a download.

use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::base::files::write_atomically;

/// The plugin only starts `causeway`, so its version and checksum never change, and lock files stay valid.
const PLUGIN: &str = r#"#!/bin/sh
"${CAUSEWAY_CLI:=causeway}" terraform provider --help >/dev/null 2>&1 || { echo "put causeway 0.7.0 or later on the PATH, or its path in CAUSEWAY_CLI"; exit 1; }
exec "$CAUSEWAY_CLI" terraform provider
"#;
const ADDRESS: &str = "causeway.invalid/causeway/causeway/1.0.0";
const PLATFORMS: [&str; 4] = ["darwin_amd64", "darwin_arm64", "linux_amd64", "linux_arm64"];

/// Writes the plugin for every platform into the file system mirror `mirror`, and returns its directory.
pub(crate) fn install(mirror: &Path) -> anyhow::Result<PathBuf> {
    for dir in PLATFORMS.map(|platform| mirror.join(ADDRESS).join(platform)) {
        std::fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
        write_atomically(&dir.join("terraform-provider-causeway"), PLUGIN, 0o755)?;
    }
    Ok(mirror.join(ADDRESS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_roots_have_the_same_plugin() {
        for platform in PLATFORMS {
            let file = format!("terraform/plugins/{ADDRESS}/{platform}/terraform-provider-causeway");
            assert_eq!(causeway_test_support::document(&file), PLUGIN, "{file}");
        }
    }
}
