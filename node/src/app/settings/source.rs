//! Rereads the configuration, and determines which changes a running node can apply.

use std::collections::BTreeSet;
use std::path::PathBuf;

use super::{Config, FileConfig};
use crate::base::config::{self, ConfigError, Declared, Files, Problem};

/// Where the running configuration comes from.
#[derive(Debug, Clone, Default)]
pub(crate) struct Source {
    /// `--config`. Empty if there is no file; a reload then only rereads the files that the configuration names.
    pub path: PathBuf,
    /// `--set`, in order.
    pub sets: Vec<String>,
    /// The current configuration.
    pub file: FileConfig,
}

impl Source {
    /// The sections that set `listen` explicitly. This rereads the file, because the parsed configuration cannot distinguish a
    /// default from the same address written out. An embedded node may have no file.
    pub(in crate::app) fn explicit_listeners(&self) -> BTreeSet<String> {
        let written: toml::Table = config::load(&self.path, &self.sets).unwrap_or_default();
        written.into_iter().filter(|(_, section)| section.get("listen").is_some()).map(|(name, _)| name).collect()
    }

    /// The file as it is now, if it parses. Overrides are merged into it, which drops its comments.
    pub(in crate::app) fn text(&self) -> Option<String> {
        let text = config::read(&self.path).ok()?;
        // Omit the `log.*` overrides. They belong to whatever started the node, such as `causeway init` in the foreground.
        let sets: Vec<String> = self.sets.iter().filter(|set| !set.starts_with("log.")).cloned().collect();
        let (table, _) = config::parse_with_table::<FileConfig>(&self.path, &text, &sets).ok()?;
        Some(if sets.is_empty() { text } else { table.to_string() })
    }

    /// Rereads the configuration and makes it the current one. Returns it with the names of the changed fields.
    ///
    /// # Errors
    /// [`ConfigError`]: it is invalid, or a changed field needs a restart. The current configuration is kept.
    pub(crate) fn reload(&mut self) -> Result<(Config, Vec<String>), ConfigError> {
        let file = if self.path.as_os_str().is_empty() { self.file.clone() } else { self.read_file()? };
        let config = Config::validate(&self.path, &file)?;
        config.check_choices(&self.path, &file)?;
        let changed = changed_fields(&self.file, &file);
        let problems: Vec<Problem> = restart_keys(&self.file, &file)
            .iter()
            .map(|field| {
                Problem::new(field.as_str(), "cannot be changed without a restart: restart the node, or revert the change")
            })
            .chain(config.admission.unusable_files().filter(|_| !file.has_policy(Files::Here)).cloned())
            .collect();
        if !problems.is_empty() {
            return Err(ConfigError::new(&self.path, problems));
        }
        self.file = file;
        Ok((config, changed))
    }

    /// Reads the file, and refuses an empty one. A failed command can leave an empty file, which the environment and `--set`
    /// may complete to a valid configuration.
    fn read_file(&self) -> Result<FileConfig, ConfigError> {
        let text = config::read(&self.path)?;
        let file = config::parse(&self.path, &text, &self.sets)?;
        if text.trim().is_empty() && file != self.file {
            let problem = "the file is empty: restore it, or write a comment such as `# defaults` to reset its settings";
            return Err(ConfigError::new(&self.path, vec![Problem::new("", problem)]));
        }
        Ok(file)
    }
}

/// The changed fields that a reload cannot apply.
pub(in crate::app) fn restart_keys(old: &FileConfig, new: &FileConfig) -> Vec<String> {
    changed_fields(old, new).into_iter().filter(|field| !is_live(field)).collect()
}

/// Whether a reload can apply a change of the field.
fn is_live(path: &str) -> bool {
    FileConfig::DECLARATION.field(path).is_some_and(|field| field.live)
}

/// TOML paths of the fields in which two configurations differ.
pub(crate) fn changed_fields(old: &FileConfig, new: &FileConfig) -> Vec<String> {
    let table = |file: &FileConfig| toml::Value::try_from(file).unwrap_or_else(|_| toml::Value::Table(toml::Table::new()));
    let mut changed = Vec::new();
    compare(None, Some(&table(old)), Some(&table(new)), &mut changed);
    changed
}

fn compare(path: Option<&str>, old: Option<&toml::Value>, new: Option<&toml::Value>, changed: &mut Vec<String>) {
    if let (Some(toml::Value::Table(old)), Some(toml::Value::Table(new))) = (old, new) {
        let added = new.keys().filter(|key| !old.contains_key(*key));
        for key in old.keys().chain(added) {
            let path = path.map_or_else(|| key.clone(), |path| format!("{path}.{key}"));
            compare(Some(&path), old.get(key), new.get(key), changed);
        }
    } else if old != new {
        changed.extend(path.map(str::to_owned));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods, reason = "tests read their own files")]

    use super::*;

    const PROTOCOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/protocols");

    #[test]
    fn changed_fields_are_named_by_their_path_and_only_some_need_a_restart() {
        let old = FileConfig { name: "a".into(), ..FileConfig::default() };
        assert!(changed_fields(&old, &old).is_empty());
        let mut new = old.clone();
        new.limits.connections += 1;
        new.admission.fail_open = true;
        new.log.filter = "debug".into();
        let changed = changed_fields(&old, &new);
        assert_eq!(changed, ["admission.fail_open", "limits.connections", "log.filter"]);
        assert!(changed.iter().all(|field| is_live(field)));
        new.name = "b".into();
        new.region.code = "fra".into();
        new.region.latitude = Some(1.0);
        let fixed: Vec<String> = changed_fields(&old, &new).into_iter().filter(|field| !is_live(field)).collect();
        assert_eq!(fixed, ["name", "region.code"]);
    }

    #[test]
    fn the_page_names_every_field_that_is_taken_up() {
        let page = causeway_test_support::document("docs/operations/configuration.md");
        let (mut named, mut sections) = (0, FileConfig::DECLARATION.sections.to_vec());
        while let Some((section, declaration)) = sections.pop() {
            // Each protocol has a page of its own.
            let door = std::fs::read_to_string(format!("{PROTOCOLS}/{section}.md")).unwrap_or_default();
            for field in declaration.fields.iter().filter(|field| field.live) {
                let (all, one) = (format!("`[{section}]` (all keys)"), format!("`{section}.{}`", field.name));
                assert!(page.contains(&all) || page.contains(&one) || door.contains(&one), "{one} is not on the page");
                named += 1;
            }
            sections.extend(declaration.sections);
        }
        assert!(named > 20, "{named}");
    }
}
