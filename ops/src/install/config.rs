//! A node's configuration file. Every installer builds, edits and renders it here.

pub(crate) mod key;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use anyhow::Context;
use causeway_rpc::v1::Region;
use serde::Serialize;
use toml_edit::{DocumentMut, Item, Table, TomlError, Value};

use self::key::{Key, ToToml};

/// A TOML document with typed keys. An edit preserves the other keys, their order and their comments.
#[derive(Clone, Default)]
pub(crate) struct Config(DocumentMut);

impl Config {
    /// Builds a configuration from arbitrary sections. They are not validated, because only `causewayd` knows all keys.
    pub(crate) fn from_sections(sections: &impl Serialize) -> anyhow::Result<Self> {
        Ok(toml::to_string(sections)?.parse()?)
    }

    /// The same settings in alphabetical order, without comments.
    pub(crate) fn sorted(&self) -> anyhow::Result<Self> {
        let sections: toml::Table = self.to_string().parse().context("failed to encode the configuration")?;
        Self::from_sections(&sections)
    }

    pub(crate) fn set<T: ToToml>(&mut self, key: Key<T>, value: impl Into<T>) {
        *self.entry(key.name) = Item::Value(value.into().to_toml());
    }

    /// Sets a key, with a comment on its line.
    pub(crate) fn explain<T: ToToml>(&mut self, key: Key<T>, value: impl Into<T>, comment: &str) {
        let mut value = value.into().to_toml();
        // Omit the comment inside an inline table, where it would hide the rest of the table.
        if self.section(key.name).0.is_table() {
            value.decor_mut().set_suffix(format!("    # {comment}"));
        }
        *self.entry(key.name) = Item::Value(value);
    }

    /// Sets a path that does not depend on the node's working directory.
    pub(crate) fn set_absolute(&mut self, key: Key<PathBuf>, path: &Path) {
        self.set(key, std::path::absolute(path).as_deref().unwrap_or(path));
    }

    /// Turns a listener off.
    pub(crate) fn disable(&mut self, key: Key<SocketAddr>) {
        *self.entry(key.name) = toml_edit::value("");
    }

    pub(crate) fn remove<T>(&mut self, key: Key<T>) {
        if self.contains(key.name) {
            *self.entry(key.name) = Item::None;
        }
    }

    /// Takes the value of the key `name` from `other`, if that has one.
    pub(crate) fn copy_from(&mut self, other: &Self, name: &str) {
        if let Some(item) = other.item(name)
            && let Ok(mut value) = item.clone().into_value()
        {
            value.decor_mut().clear();
            *self.entry(name) = Item::Value(value);
        }
    }

    /// Replaces the whole section.
    pub(crate) fn set_region(&mut self, region: &Region) {
        if let Some(section) = self.0.get_mut("region").and_then(Item::as_table_like_mut) {
            section.clear();
        }
        self.set(key::REGION_ID, region.id);
        self.set(key::REGION_CODE, &region.code);
        self.set(key::REGION_NAME, &region.name);
        if let Some(latitude) = region.latitude {
            self.set(key::REGION_LATITUDE, latitude);
        }
        if let Some(longitude) = region.longitude {
            self.set(key::REGION_LONGITUDE, longitude);
        }
    }

    pub(crate) fn advertise_address(&mut self, address: IpAddr) {
        self.set(key::advertised(address), address.to_string());
    }

    pub(crate) fn set_certificate(&mut self, cert_file: &Path, key_file: &Path) {
        self.set_absolute(key::TLS_CERT_FILE, cert_file);
        self.set_absolute(key::TLS_KEY_FILE, key_file);
    }

    /// `None` if the key is not set, is empty, or has an invalid value.
    pub(crate) fn get<T: FromStr>(&self, key: Key<T>) -> Option<T> {
        match self.item(key.name)?.as_value()? {
            Value::String(text) if !text.value().is_empty() => text.value().parse().ok(),
            Value::Integer(number) => number.value().to_string().parse().ok(),
            Value::Float(number) => number.value().to_string().parse().ok(),
            Value::Boolean(flag) => flag.value().to_string().parse().ok(),
            _ => None,
        }
    }

    /// The IP address in `advertise.ipv4` or `advertise.ipv6`, which may also be `none`.
    pub(crate) fn address(&self, key: Key<String>) -> Option<IpAddr> {
        self.get(key)?.parse().ok()
    }

    /// The strings of a list. Empty if the key is not set.
    pub(crate) fn list(&self, key: Key<Vec<String>>) -> Vec<String> {
        self.item(key.name).and_then(Item::as_array).into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
    }

    /// Whether `admission.sources` has a source other than a deny list, which alone would admit strangers.
    pub(crate) fn verifies_clients(&self) -> bool {
        self.list(key::ADMISSION_SOURCES).iter().any(|source| source != "deny_file")
    }

    /// Whether both configurations have the same values, regardless of comments, order and notation.
    pub(crate) fn has_same_values(&self, other: &Self) -> bool {
        self.values() == other.values()
    }

    /// As [`Self::has_same_values`], for the key `name`.
    pub(crate) fn has_same_value(&self, other: &Self, name: &str) -> bool {
        let value = |config: &Self| name.split('.').try_fold(config.values()?, |section, part| section.get(part).cloned());
        value(self) == value(other)
    }

    /// Each key with its section, and its value as TOML.
    pub(crate) fn settings(&self) -> Vec<(String, String)> {
        fn collect(name: &str, value: &toml::Value, found: &mut Vec<(String, String)>) {
            match value {
                toml::Value::Table(table) if !table.is_empty() || name.is_empty() => {
                    table.iter().for_each(|(key, value)| collect(format!("{name}.{key}").trim_start_matches('.'), value, found));
                }
                value => found.push((name.to_owned(), value.to_string())),
            }
        }
        let mut found = Vec::new();
        self.values().iter().for_each(|values| collect("", values, &mut found));
        found
    }

    fn values(&self) -> Option<toml::Value> {
        self.to_string().parse().ok().map(toml::Value::Table)
    }

    /// Whether it has a key or a section called `name`.
    pub(crate) fn contains(&self, name: &str) -> bool {
        self.item(name).is_some()
    }

    fn item(&self, name: &str) -> Option<&Item> {
        name.split('.').try_fold(self.0.as_item(), |section, part| section.get(part))
    }

    fn entry(&mut self, name: &str) -> &mut Item {
        let (section, field) = self.section(name);
        &mut section[field]
    }

    /// The section of the key `name`, which is created if necessary, and the key's name within it.
    fn section<'a>(&mut self, name: &'a str) -> (&mut Item, &'a str) {
        let Some((parent, field)) = name.rsplit_once('.') else { return (self.0.as_item_mut(), name) };
        let section = self.entry(parent);
        if !section.is_table_like() {
            let mut table = Table::new();
            table.set_implicit(true);
            *section = Item::Table(table);
        }
        (section, field)
    }
}

impl FromStr for Config {
    type Err = TomlError;

    fn from_str(text: &str) -> Result<Self, TomlError> {
        text.parse().map(Self)
    }
}

impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_preserves_the_rest_of_the_file() -> anyhow::Result<()> {
        let mut config: Config = "# mine\nother = 0x10\nstandalone = true\ntls = {self_signed = false}\n".parse()?;
        config.remove(key::STANDALONE);
        config.explain(key::TLS_SELF_SIGNED, true, "no room");
        config.explain(key::REGION_ID, 901_u64, "why");
        assert_eq!(config.to_string(), "# mine\nother = 0x10\ntls = {self_signed = true }\n\n[region]\nid = 901    # why\n");
        assert_eq!((config.get(key::REGION_ID), config.get(key::STANDALONE)), (Some(901), None));
        Ok(())
    }
}
