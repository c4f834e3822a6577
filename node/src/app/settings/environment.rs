//! Configuration from the environment: `CAUSEWAYD_TLS_ACME_CONTACT` sets `tls.acme.contact`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use super::FileConfig;
use crate::base::config::{self, ConfigError, Declaration, Declared, Problem};

const PREFIX: &str = "CAUSEWAYD_";

/// The name that errors give in place of a file.
const ORIGIN: &str = "environment";

const UNKNOWN: &str = "matches no configuration field and is ignored: expected its path in capitals, such as CAUSEWAYD_REGION_ID";

/// The settings in the `CAUSEWAYD_*` variables.
#[derive(Debug, Default)]
#[non_exhaustive]
pub(crate) struct Environment {
    /// Overrides in the form of `--set`.
    pub overrides: Vec<String>,
    /// The variables that match no field. They may belong to a wrapper script, or to a later release.
    pub ignored: Vec<Problem>,
}

/// Reads the `CAUSEWAYD_*` variables.
///
/// # Errors
/// Names each variable whose value is invalid for its field. Ignoring one could leave the node more open than intended.
pub(crate) fn environment_overrides(variables: impl Iterator<Item = (OsString, OsString)>) -> Result<Environment, ConfigError> {
    let fields: BTreeMap<String, String> = field_paths(&FileConfig::DECLARATION).map(|path| (variable(&path), path)).collect();
    let variables = variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
    let ours: BTreeMap<_, _> = variables.filter(|(name, _)| name.starts_with(PREFIX)).collect();
    let (mut environment, mut problems) = (Environment::default(), Vec::new());
    for (name, value) in ours {
        // A field's variable may collide with a Kubernetes service link, as in
        // CAUSEWAYD_ADVERTISE_DERP_PORT=tcp://10.0.0.1:443.
        let is_link_url = value.to_str().is_some_and(|value| value.starts_with("tcp://") || value.starts_with("udp://"));
        match fields.get(&name) {
            field if is_service_link(&name) && (field.is_none() || is_link_url) => {}
            None => environment.ignored.push(Problem::new(name, UNKNOWN)),
            Some(field) => match to_override(field, value) {
                Ok(set) => environment.overrides.push(set),
                Err(message) => problems.push(Problem::new(name, message)),
            },
        }
    }
    if problems.is_empty() { Ok(environment) } else { Err(ConfigError::new(Path::new(ORIGIN), problems)) }
}

fn to_override(field: &str, value: OsString) -> Result<String, String> {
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

/// Whether `name` looks like a service link: a variable that Kubernetes sets in every pod of a namespace that has a Service named
/// `causewayd` or `causewayd-something`.
fn is_service_link(name: &str) -> bool {
    name.ends_with("_PORT") || name.contains("_PORT_") || name.contains("_SERVICE_")
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    fn overrides(variables: &[(&str, &str)]) -> Result<Environment, ConfigError> {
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
            ("CAUSEWAYD_ADVERTISE_DERP_PORT", "tcp://10.0.0.1:443"),
            ("CAUSEWAYD_SERVICE_HOST", "10.0.0.1"),
            ("CAUSEWAYD", "/usr/bin/causewayd"),
        ]);
        let file: FileConfig = config::parse(Path::new("file"), "name = 'a'", &sets.expect("valid").overrides).expect("valid");
        assert_eq!((file.name.as_str(), file.stun.listen.as_str()), ("007", ""));
        assert_eq!(file.tls.acme.expect("enabled").contact, "ops@example.org");
        assert_eq!((file.derp_mesh.with.len(), file.discovery.r#static.len()), (2, 0));
    }

    #[test]
    fn each_wrong_variable_is_named() {
        let error =
            overrides(&[("CAUSEWAYD_REGION_ID", "fra"), ("CAUSEWAYD_REGOIN_CODE", "fra")]).expect_err("invalid").to_string();
        assert!(error.contains("environment: CAUSEWAYD_REGION_ID: invalid type"), "{error}");
    }

    #[test]
    fn a_variable_that_matches_no_field_is_only_reported() {
        let variables = [("CAUSEWAYD_OPTS", OsString::from_vec(vec![0xff])), ("CAUSEWAYD_PORT", "tcp://10.0.0.1:443".into())];
        let environment = environment_overrides(variables.into_iter().map(|(name, value)| (name.into(), value))).expect("valid");
        assert!(environment.overrides.is_empty());
        let ignored: Vec<String> = environment.ignored.iter().map(ToString::to_string).collect();
        assert_eq!(ignored, [format!("CAUSEWAYD_OPTS: {UNKNOWN}")]);
    }
}
