//! Lints a map in the YAML form of Headscale's `derp.paths`, whose keys are Go's field names in lower case, matched
//! exactly. Headscale silently ignores unknown keys, and rejects the file if a value has the wrong type.

use serde_json::Value;

use super::shape::{Fields, Kind, MAP, all_fields, is_in_range};
use super::{DerpMap, Finding, Findings, Level, Reading, check_map};
use crate::json::same_field;
use crate::limits::DERP_MAP_LEN_MAX;
use crate::text;
use crate::yaml::{self, Scalar, Yaml};

/// Lints a DERP map in YAML as Headscale reads it. Returns errors first, and otherwise follows the map's order. Paths
/// are spelt as in the file.
#[must_use]
pub fn lint_yaml(yaml: &[u8]) -> Vec<Finding> {
    read_yaml(yaml).findings
}

/// As [`lint_yaml`], with the map.
#[must_use]
pub fn read_yaml(yaml: &[u8]) -> Reading {
    let mut findings = Findings::default();
    let map = read(yaml, &mut findings);
    if let Some(map) = &map {
        let mut judged = Findings::default();
        check_map(map, &mut judged);
        findings.0.extend(judged.0.into_iter().map(in_lower_case));
    }
    findings.of(map)
}

/// Returns the map, unless Headscale would reject the file or there is nothing further to lint.
fn read(yaml: &[u8], findings: &mut Findings) -> Option<DerpMap> {
    if yaml.len() > DERP_MAP_LEN_MAX {
        findings.error("", format!("has {} bytes", yaml.len()), format!("keep it below {DERP_MAP_LEN_MAX}"));
        return None;
    }
    let text = match text::decode(yaml) {
        Ok(text) => text,
        Err(error) => {
            findings.error("", error.to_string(), "expected a DERP map as text");
            return None;
        }
    };
    let file = match yaml::read(&text) {
        Ok(file) => file,
        Err(problem) => {
            findings.error("", problem, "fix the syntax at that position");
            return None;
        }
    };
    if file.has_more {
        findings.warning(
            "",
            "has several documents: Headscale reads the first",
            "put each in its own file, and list them all in `derp.paths`",
        );
    }
    let entries = match &file.document {
        Some(Yaml::Map(entries)) => entries,
        other => {
            let what = other.as_ref().filter(|value| !value.is_null()).map_or("empty", Yaml::name);
            findings.error("", format!("is {what}"), "expected a YAML mapping with `regions`");
            return None;
        }
    };
    let has = |field: &str| entries.iter().any(|(name, _)| matches!(name, Yaml::Scalar(_, name) if name == field));
    if has("derp") && !has("regions") {
        let advice = "the map belongs in a separate file, listed in `derp.paths`";
        findings.error("", "is Headscale's own configuration", advice);
        return None;
    }
    let mut reader = Reader { findings, removes: false };
    let mut map = reader.object(entries, MAP, "");
    let removes = reader.removes;
    if findings.0.iter().any(|finding| finding.level == Level::Error) {
        return None;
    }
    if map.remove("omitDefaultRegions").is_some() {
        let advice = "remove it; to omit Tailscale's default regions, set `urls: []` in Headscale's configuration";
        findings.note("omitdefaultregions", "Headscale drops it", advice);
    }
    let map = DerpMap::from_json(Value::Object(map).to_string().as_bytes());
    match map {
        Ok(map) if map.regions.is_empty() && removes => None,
        // Headscale sends clients only the regions that it was given, so Tailscale's default regions never apply.
        Ok(map) => Some(DerpMap { omit_default_regions: true, ..map }),
        Err(error) => {
            findings.error("", error.to_string(), "fix the reported field");
            None
        }
    }
}

/// Rewrites a finding with the lower-case field names of the YAML form.
fn in_lower_case(finding: Finding) -> Finding {
    let names = |text: &str| {
        let parts = text.split('`').map(|part| match all_fields().find(|field| *field == part) {
            Some(field) => field.to_ascii_lowercase(),
            None => part.to_owned(),
        });
        parts.collect::<Vec<_>>().join("`")
    };
    let (path, problem, advice) = (finding.path.to_ascii_lowercase(), names(&finding.problem), names(&finding.advice));
    Finding { path, problem, advice, ..finding }
}

/// Converts the YAML tree into the JSON of a map, and reports the values that do not fit.
struct Reader<'f> {
    findings: &'f mut Findings,
    /// Set if a region is null, which removes it from the maps that Headscale has read before.
    removes: bool,
}

impl Reader<'_> {
    fn object(&mut self, entries: &[(Yaml, Yaml)], fields: Fields, path: &str) -> serde_json::Map<String, Value> {
        let mut object = serde_json::Map::new();
        for (name, value) in entries {
            let Yaml::Scalar(_, name) = name else {
                self.refused(path, name, "field names as keys");
                continue;
            };
            let at = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
            let known = fields.iter().find(|(field, _)| same_field(name, field));
            let Some((field, kind)) = known.filter(|(field, _)| field.to_ascii_lowercase() == *name) else {
                self.ignored(&at, known.map(|(field, _)| *field), fields);
                continue;
            };
            if object.contains_key(*field) {
                self.findings.error(at, "appears twice: Headscale rejects the file", "remove one");
                continue;
            }
            if let Some(value) = self.value(value, *kind, &at) {
                object.insert((*field).to_owned(), value);
            }
        }
        object
    }

    fn ignored(&mut self, at: &str, meant: Option<&str>, fields: Fields) {
        let (problem, advice) = match meant {
            Some(field) => ("is not in lower case: Headscale ignores it", format!("`{}`", field.to_ascii_lowercase())),
            None => {
                let names: Vec<String> = fields.iter().map(|(field, _)| field.to_ascii_lowercase()).collect();
                ("is not a DERP map field: Headscale ignores it", format!("valid fields are {}", names.join(", ")))
            }
        };
        self.findings.warning(at, problem, advice);
    }

    /// Returns `None` if the field counts as absent.
    fn value(&mut self, value: &Yaml, kind: Kind, path: &str) -> Option<Value> {
        if value.is_null() {
            return None;
        }
        let expected = match (kind, value) {
            (Kind::Bool, Yaml::Scalar(Scalar::Bool(value), _)) => return Some((*value).into()),
            (Kind::Bool, Yaml::Scalar(Scalar::Text, text)) if truth(text).is_some() => return truth(text).map(Value::from),
            (Kind::Integer, Yaml::Scalar(Scalar::Integer(number), _)) => return self.integer(*number, path),
            (Kind::Integer, Yaml::Scalar(Scalar::Float(number), _)) if number.is_finite() => {
                return self.integer_of_float(*number, path);
            }
            #[expect(clippy::cast_precision_loss, reason = "as Go does it")]
            (Kind::Number, Yaml::Scalar(Scalar::Integer(number), _)) => return Some((*number as f64).into()),
            (Kind::Number, Yaml::Scalar(Scalar::Float(number), _)) if number.is_finite() => return Some((*number).into()),
            (Kind::Number, Yaml::Scalar(Scalar::Float(_), text)) => {
                self.findings.error(path, format!("Headscale cannot send {text} to clients"), "expected a finite number");
                return None;
            }
            (Kind::Text, Yaml::Scalar(_, text)) => return Some(text.clone().into()),
            (Kind::Object(fields), Yaml::Map(entries)) => return Some(self.object(entries, fields, path).into()),
            (Kind::List(fields), Yaml::List(values)) => return Some(self.list(values, fields, path).into()),
            (Kind::ByRegion(kind), Yaml::Map(entries)) => return Some(self.by_region(entries, *kind, path).into()),
            (Kind::Bool, _) => "true or false",
            (Kind::Integer, _) => "an integer, without quotes",
            (Kind::Number, _) => "a number, without quotes",
            (Kind::Text, _) => "a string",
            (Kind::Object(_) | Kind::ByRegion(_), _) => "a mapping",
            (Kind::List(_), _) => "a list",
        };
        self.refused(path, value, expected);
        None
    }

    fn list(&mut self, values: &[Yaml], fields: Fields, path: &str) -> Vec<Value> {
        let mut list = Vec::new();
        for (index, value) in values.iter().enumerate() {
            let path = format!("{path}[{index}]");
            if value.is_null() {
                self.findings.error(path, "is null: upstream clients crash on it", "replace it with a node, or remove it");
            } else {
                list.extend(self.value(value, Kind::Object(fields), &path));
            }
        }
        list
    }

    fn by_region(&mut self, entries: &[(Yaml, Yaml)], kind: Kind, path: &str) -> serde_json::Map<String, Value> {
        let mut regions = serde_json::Map::new();
        for (key, value) in entries {
            let id = match key {
                Yaml::Scalar(Scalar::Integer(id), _) => Some(*id),
                #[expect(clippy::cast_possible_truncation, reason = "as Go does it; the range is checked below")]
                Yaml::Scalar(Scalar::Float(id), _) if id.is_finite() => Some(*id as i128),
                _ => None,
            };
            let Some(id) = id.filter(|id| (1..=i128::from(i64::MAX)).contains(id)) else {
                let text = if let Yaml::Scalar(_, text) = key { text } else { key.name() };
                let problem = "is not a region id: Headscale rejects the file, or clients reject the map";
                self.findings.error(format!("{path}[{text}]"), problem, "expected a number above 0, without quotes, such as 900");
                continue;
            };
            let at = format!("{path}[{id}]");
            if regions.contains_key(&id.to_string()) {
                self.findings.error(at, "appears twice: Headscale rejects the file", "remove one");
            } else if value.is_null() {
                self.removes = true;
                let problem = "is null: Headscale removes the region from the maps that it read earlier";
                self.findings.note(at, problem, "no action is needed if that is intended");
            } else if let Some(value) = self.value(value, kind, &at) {
                regions.insert(id.to_string(), value);
            }
        }
        regions
    }

    #[expect(clippy::cast_possible_truncation, reason = "as Go does it; the range is checked after")]
    fn integer_of_float(&mut self, number: f64, path: &str) -> Option<Value> {
        if number.fract() != 0.0 {
            self.findings.warning(path, "has a fraction, which Headscale truncates", "expected an integer");
        }
        self.integer(number as i128, path)
    }

    fn integer(&mut self, number: i128, path: &str) -> Option<Value> {
        is_in_range(number, &path.to_ascii_lowercase(), self.findings)
            .then(|| i64::try_from(number).map(Value::from).ok())
            .flatten()
    }

    fn refused(&mut self, path: &str, value: &Yaml, expected: &str) {
        self.findings.error(path, format!("is {}: Headscale rejects the file", value.name()), expected);
    }
}

/// Parses the booleans of YAML 1.1, which Go still accepts for a boolean field.
fn truth(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
