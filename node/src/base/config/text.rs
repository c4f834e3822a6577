//! Reads the text of a configuration: TOML, with `--set` overrides.
//!
//! No field is required at this stage. A [`super::Check`] finds the missing ones, so that all problems are reported together.

use std::path::Path;

use causeway_proto::text::{decode, lookalike_hint};
use causeway_secret_file::input;
use serde::de::DeserializeOwned;

use super::error::{ConfigError, Problem};

/// The most parts in a `--set` key. No section is nested nearly as deeply.
const KEY_PARTS_MAX: usize = 8;

/// Reads the file and applies the `--set` overrides in order.
///
/// # Errors
/// [`ConfigError`] naming the file and line, or the override.
pub(crate) fn load<T: DeserializeOwned>(path: &Path, sets: &[String]) -> Result<T, ConfigError> {
    parse(path, &read(path)?, sets)
}

pub(crate) fn read(path: &Path) -> Result<String, ConfigError> {
    let refused =
        |why: String| ConfigError::new(path, vec![Problem::new("", format!("cannot read the configuration file: {why}"))]);
    let bytes = input::read(path, input::SMALL).map_err(|error| refused(error.to_string()))?;
    decode(&bytes).map(String::from).map_err(|error| refused(error.to_string()))
}

/// As `load`, for a text that has already been read; `path` is for messages.
///
/// # Errors
/// As `load`.
pub fn parse<T: DeserializeOwned>(path: &Path, text: &str, sets: &[String]) -> Result<T, ConfigError> {
    parse_with_table(path, text, sets).map(|(_, config)| config)
}

/// As [`parse`]. The table holds only what `text` and `sets` give, without defaults.
pub(crate) fn parse_with_table<T: DeserializeOwned>(
    path: &Path,
    text: &str,
    sets: &[String],
) -> Result<(toml::Table, T), ConfigError> {
    // Parse the text without overrides first, because only then do errors have line numbers.
    let refused = |error: toml::de::Error| {
        let hint = error.span().and_then(|span| lookalike_hint(text, span.start));
        let hint = hint.map(|hint| format!("\n{hint}")).unwrap_or_default();
        ConfigError::new(path, vec![Problem::new("", format!("{}{hint}", error.to_string().trim_end()))])
    };
    let mut config: T = toml::from_str(text).map_err(refused)?;
    let mut table: toml::Table = toml::from_str(text).map_err(refused)?;
    for set in sets {
        let refused = |why: String| ConfigError::new(path, vec![Problem::new(format!("--set {set}"), why)]);
        (table, config) = overridden(&table, set).map_err(refused)?;
    }
    Ok((table, config))
}

/// Applies one `KEY=VALUE`, using the first interpretation of VALUE that the field accepts.
fn overridden<T: DeserializeOwned>(table: &toml::Table, set: &str) -> Result<(toml::Table, T), String> {
    let (key, value) = set.split_once('=').ok_or("expected KEY=VALUE, such as region.id=901")?;
    let mut first_error = None;
    for value in meanings(value.trim()) {
        let mut table = table.clone();
        apply_set(&mut table, key, value)?;
        // Go through text, because a second deserializer for all sections would add 0.7 MB of code.
        match toml::from_str(&table.to_string()) {
            Ok(config) => return Ok((table, config)),
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.map(|error: toml::de::Error| error.message().to_owned()).unwrap_or_default())
}

/// The possible interpretations of a value, the most likely first: TOML, an unquoted string, and a list without brackets.
fn meanings(value: &str) -> Vec<toml::Value> {
    let parsed = toml::from_str::<toml::Table>(&format!("v = {value}")).ok().and_then(|mut parsed| parsed.remove("v"));
    let list = value.split(',').map(str::trim).filter(|item| !item.is_empty()).map(toml::Value::from).collect();
    // If TOML would treat part of the value as a comment, prefer to read it as a string.
    let whole = parsed.clone().filter(|_| value.parse::<toml::Value>().is_ok());
    whole.into_iter().chain([toml::Value::String(value.to_owned())]).chain(parsed).chain([toml::Value::Array(list)]).collect()
}

/// Puts one value into the table.
fn apply_set(table: &mut toml::Table, key: &str, value: toml::Value) -> Result<(), String> {
    let mut parts: Vec<&str> = key.trim().split('.').collect();
    if parts.len() > KEY_PARTS_MAX {
        return Err(format!("the key has more than {KEY_PARTS_MAX} parts"));
    }
    let last = parts.pop().filter(|last| !last.is_empty()).ok_or("the key is empty")?;
    let mut at = table;
    for part in parts {
        let section = at.entry(part).or_insert_with(|| toml::Value::Table(toml::Table::new()));
        at = section.as_table_mut().ok_or_else(|| format!("`{part}` is a field, not a section"))?;
    }
    at.insert(last.to_owned(), value);
    Ok(())
}

/// A URL as it may be shown: without user name, password and query.
pub(crate) fn without_credentials(url: &str) -> String {
    if let Some((before, _)) = url.split_once('?') {
        return format!("{}?redacted", without_credentials(before));
    }
    let Some((scheme, rest)) = url.split_once("://") else { return url.to_owned() };
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    match authority.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}://redacted@{host}{path}"),
        None => url.to_owned(),
    }
}
