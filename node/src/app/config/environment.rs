//! Configuration from the environment: `CAUSEWAYD_TLS_ACME_CONTACT` sets `tls.acme.contact`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use super::FileConfig;
use crate::base::config::{self, ConfigError, Declaration, Declared, Problem};

const PREFIX: &str = "CAUSEWAYD_";

/// Stands for the file in errors.
const ORIGIN: &str = "environment";

/// Converts the `CAUSEWAYD_*` variables to overrides in the form of `--set`.
///
/// # Errors
/// Names each variable that matches no field, or whose value has the wrong type.
pub fn environment_overrides(variables: impl Iterator<Item = (OsString, OsString)>) -> Result<Vec<String>, ConfigError> {
    let fields: BTreeMap<String, String> = field_paths(&FileConfig::DECLARATION).map(|path| (variable(&path), path)).collect();
    let variables = variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let is_ours = |name: &String| fields.contains_key(name) || name.starts_with(PREFIX) && !is_service_link(name);
    let ours: BTreeMap<_, _> = variables.filter(|(name, _)| is_ours(name)).collect();
    let (mut overrides, mut problems) = (Vec::new(), Vec::new());
    for (name, value) in ours {
        match to_override(fields.get(&name), value) {
            Ok(set) => overrides.push(set),
            Err(message) => problems.push(Problem::new(name, message)),
        }
    }
    if problems.is_empty() { Ok(overrides) } else { Err(ConfigError::new(Path::new(ORIGIN), problems)) }
}

fn to_override(field: Option<&String>, value: OsString) -> Result<String, String> {
    let field = field.ok_or("matches no configuration field: expected its path in capitals, such as CAUSEWAYD_REGION_ID")?;
    let set = format!("{field}={}", value.into_string().map_err(|_| "is not valid UTF-8")?);
    match config::parse::<FileConfig>(Path::new(ORIGIN), "", std::slice::from_ref(&set)) {
        Ok(_) => Ok(set),
        Err(error) => Err(error.problems.into_iter().map(|problem| problem.message).collect()),
    }
}

fn variable(path: &str) -> String {
    format!("{PREFIX}{}", path.replace('.', "_").to_ascii_uppercase())
}

fn field_paths(section: &Declaration) -> Box<dyn Iterator<Item = String>> {
    let own = section.fields.iter().map(|field| field.name.to_owned());
    let nested = section.sections.iter().flat_map(|(name, inner)| field_paths(inner).map(move |path| format!("{name}.{path}")));
    Box::new(own.chain(nested))
}

/// Kubernetes sets these in every pod of a namespace that has a Service named `causewayd`, or `causewayd-something`.
fn is_service_link(name: &str) -> bool {
    name.ends_with("_PORT") || name.contains("_PORT_") || name.contains("_SERVICE_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overrides(variables: &[(&str, &str)]) -> Result<Vec<String>, ConfigError> {
        environment_overrides(variables.iter().map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn every_field_has_a_variable_of_its_own() {
        let paths: Vec<String> = field_paths(&FileConfig::DECLARATION).collect();
        let variables: BTreeMap<String, &String> = paths.iter().map(|path| (variable(path), path)).collect();
        assert!(variables.len() == paths.len() && paths.len() > 100);
    }

    #[test]
    fn values_are_read_as_with_set_and_other_variables_are_ignored() {
        let sets = overrides(&[
            ("CAUSEWAYD_NAME", "007"),
            ("CAUSEWAYD_TLS_ACME_CONTACT", "ops@example.org"),
            ("CAUSEWAYD_DERP_MESH_WITH", "a.example, b.example"),
            ("CAUSEWAYD_DISCOVERY_STATIC", ""),
            ("CAUSEWAYD_STUN_LISTEN", ""),
            ("CAUSEWAYD_PORT", "tcp://10.0.0.1:443"),
            ("CAUSEWAYD_SERVICE_HOST", "10.0.0.1"),
            ("CAUSEWAYD", "/usr/bin/causewayd"),
        ]);
        let file: FileConfig = config::parse(Path::new("file"), "name = 'a'", &sets.expect("valid")).expect("valid");
        assert_eq!((file.name.as_str(), file.stun.listen.as_str()), ("007", ""));
        assert_eq!(file.tls.acme.expect("enabled").contact, "ops@example.org");
        assert_eq!((file.derp_mesh.with.len(), file.discovery.r#static.len()), (2, 0));
    }

    #[test]
    fn each_wrong_variable_is_named() {
        let error =
            overrides(&[("CAUSEWAYD_REGION_ID", "fra"), ("CAUSEWAYD_REGOIN_CODE", "fra")]).expect_err("invalid").to_string();
        assert!(error.contains("environment: CAUSEWAYD_REGION_ID: invalid type"), "{error}");
        assert!(error.contains("environment: CAUSEWAYD_REGOIN_CODE: matches no configuration field"), "{error}");
    }
}
