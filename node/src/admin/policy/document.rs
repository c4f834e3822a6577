//! Interprets a policy's TOML for one node (`policy.md`).

use std::collections::BTreeMap;
use std::path::Path;

use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::units;
use causeway_rpc::wire::policy::Content;
use serde::Deserialize;

use super::sections::Sections;
use crate::base::config::{Check, ConfigError, Declared, Files, parse};
use crate::dataplane::limits::config::{Limits, check_bit_rate};
use crate::server::admission::config::{Admission, AdmissionSection};

/// The part of a node's configuration that a policy can replace.
#[derive(Clone, Debug)]
pub(crate) struct Rules {
    pub(crate) admission: Admission,
    pub(crate) limits: Limits,
}

/// The settings in the node's own file.
#[derive(Clone, Debug)]
pub(crate) struct Local {
    pub(crate) name: String,
    /// The code of the node's region.
    pub(crate) region: String,
    pub(crate) section: AdmissionSection,
    pub(crate) rules: Rules,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Document {
    admission: Option<AdmissionSection>,
    limits: toml::Table,
    regions: BTreeMap<String, Override>,
    nodes: BTreeMap<String, Override>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Override {
    limits: toml::Table,
    networks: BTreeMap<String, NetworkLimits>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NetworkLimits {
    connections: Option<usize>,
    #[serde(default, deserialize_with = "units::bits_per_second")]
    rate_bits_per_second: Option<u64>,
}

impl Document {
    pub(crate) fn parse(content: &Content) -> Result<Self, ConfigError> {
        parse(Path::new(""), &content.toml, &[])
    }

    pub(crate) const fn sets_admission(&self) -> bool {
        self.admission.is_some()
    }

    /// The keys of `[limits]` that the policy sets for one node.
    pub(crate) fn limits_set_for(&self, local: &Local) -> Vec<String> {
        let overrides = self.regions.get(&local.region).into_iter().chain(self.nodes.get(&local.name));
        overrides.flat_map(|over| over.limits.keys()).chain(self.limits.keys()).cloned().collect()
    }

    pub(crate) fn sections(&self) -> Sections {
        Sections { regions: self.regions.keys().cloned().collect(), nodes: self.nodes.keys().cloned().collect() }
    }

    /// The rules for one node. The overrides for other nodes are checked too. Blocks.
    pub(crate) fn rules(mut self, content: &Content, local: &Local, files: Files) -> Result<Rules, ConfigError> {
        let check = &mut Check { policy: Some(content.clone()), ..Check::new(files) };
        let mut limits = with_limits(&local.rules.limits, &self.limits, "limits", check);
        let regions = self.regions.iter().map(|(code, over)| (format!("regions.{code}"), over, *code == local.region));
        let nodes = self.nodes.iter().map(|(name, over)| (format!("nodes.{name}"), over, *name == local.name));
        for (at, over, applies) in regions.chain(nodes) {
            let (mut admission, overridden) =
                (self.admission.clone(), with_limits(&limits, &over.limits, &format!("{at}.limits"), check));
            for (name, network) in &over.networks {
                network.apply(name, admission.as_mut(), &format!("{at}.networks.{name}"), check);
            }
            if applies {
                (self.admission, limits) = (admission, overridden);
            }
        }
        let admission = match self.admission {
            Some(section) => section.of_policy((&local.section, &local.rules.admission), check),
            None if local.section.require_policy => local.rules.admission.closed(),
            None => local.rules.admission.clone(),
        };
        let problems = std::mem::take(&mut check.problems);
        if problems.is_empty() { Ok(Rules { admission, limits }) } else { Err(ConfigError::new(Path::new(""), problems)) }
    }
}

impl NetworkLimits {
    fn apply(&self, name: &str, admission: Option<&mut AdmissionSection>, at: &str, check: &mut Check) {
        let fields = admission.and_then(|section| {
            let named = section.networks.iter_mut().find(|network| network.name == name);
            let default = (name == DEFAULT_NETWORK).then_some((&mut section.connections, &mut section.rate_bits_per_second));
            named.map(|network| (&mut network.connections, &mut network.rate_bits_per_second)).or(default)
        });
        let Some((connections, rate)) = fields else { return check.wrong(at, "the policy's [admission] has no such network") };
        check_bit_rate(check, &format!("{at}.rate_bits_per_second"), self.rate_bits_per_second.unwrap_or_default());
        (*connections, *rate) = (self.connections.unwrap_or(*connections), self.rate_bits_per_second.unwrap_or(*rate));
    }
}

/// `base` with the valid values of `table`, whose path is `at`.
fn with_limits(base: &Limits, table: &toml::Table, at: &str, check: &mut Check) -> Limits {
    let with = |limits: &Limits, key: &String, value: &toml::Value| {
        if Limits::DECLARATION.field(key).is_some_and(|field| !field.live) {
            return Err("cannot change while a node runs: set it in the node's configuration".to_owned());
        }
        let mut all = toml::Table::try_from(limits).map_err(|error| error.to_string())?;
        all.insert(key.clone(), value.clone());
        let limits: Limits = toml::from_str(&all.to_string()).map_err(|error| error.message().to_owned())?;
        let mut check = Check::new(Files::Here);
        let limits = check.section("limits", &limits);
        check.problems.pop().map_or(Ok(limits), |problem| Err(problem.message))
    };
    table.iter().fold(base.clone(), |limits, (key, value)| {
        with(&limits, key, value).map_err(|why| check.wrong(&format!("{at}.{key}"), why)).unwrap_or(limits)
    })
}

/// The rules that a policy without files gives the node `fra-1`, whose own file sets nothing.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn sample_rules(toml: &str) -> Result<Rules, ConfigError> {
    let (section, content) = (AdmissionSection::default(), Content { toml: toml.to_owned(), files: Vec::new() });
    let rules = Rules { admission: Check::new(Files::Nowhere).section("admission", &section), limits: Limits::default() };
    Document::parse(&content)?.rules(
        &content,
        &Local { name: "fra-1".into(), region: "fra".into(), section, rules },
        Files::Nowhere,
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn sizes_and_rates_may_have_units() {
        let toml = "limits.egress_bytes_per_month = '1TB'\nadmission.fail_open = false\n\
                    regions.a.networks.default.rate_bits_per_second = '20Mbit'";
        assert_eq!(sample_rules(toml).unwrap().limits.egress_bytes_per_month, 1_000_000_000_000);
    }

    #[test]
    fn errors_name_the_field() {
        for (toml, expected) in [
            ("[tls]", "unknown field `tls`"),
            ("admission.open = false", "admission.open: belongs in a node's configuration"),
            ("limits.conections = 1", "limits.conections: unknown field"),
            ("limits.pacing = false", "limits.pacing: cannot change while"),
            ("limits.queue_bytes_total = 9000000", "limits.queue_bytes_total: cannot change while"),
            ("nodes.other.limits.egress_billing_day = 40", "nodes.other.limits.egress_billing_day: 40 is out of range"),
            ("regions.a.networks.default.rate_bits_per_second = '1M'", "the unit could mean bits or bytes"),
            ("regions.fra.admission = {}", "unknown field `admission`"),
            ("regions.nyc.networks.acme.connections = 1", "regions.nyc.networks.acme: the policy's [admission] has no"),
            ("admission.networks = [{ name = 'a', allow_file = '/etc/keys' }]", "allow_file: the policy does not contain"),
            ("admission.networks = [{ name = 'a', tailscaled_socket = '/run/x' }]", "cannot name a path on a node"),
            ("admission.networks = [{ name = 'a', verify_url = 'http://localhost/?t=1' }]", "embedded as a secret"),
            ("admission.networks = [{ name = 'a' }, { name = 'b', id = 'a' }]", "networks[1].id: conflicts"),
        ] {
            let error = sample_rules(toml).unwrap_err().to_string();
            assert!(error.contains(expected), "{toml}: {error}");
        }
    }

    proptest! {
        #[test]
        fn the_most_specific_limit_wins(values in prop::array::uniform5(prop::option::of(1..1000_usize))) {
            let places = ["nodes.fra-1.", "regions.fra.", "", "nodes.fra-2.", "regions.nyc."];
            let line = |(place, value): (&str, Option<usize>)| {
                let network = if place.is_empty() { "admission" } else { "networks.default" };
                Some(format!("{place}limits.connections = {0}\n{place}{network}.connections = {0}\n", value?))
            };
            let toml: String = places.into_iter().zip(values).filter_map(line).collect();
            let rules = sample_rules(&format!("admission.fail_open = false\n{toml}")).unwrap();
            let expected = values[..3].iter().find_map(|value| *value);
            prop_assert_eq!(rules.limits.connections, expected.unwrap_or(50_000));
            prop_assert_eq!(rules.admission.networks.default.connections_max, expected.unwrap_or(0));
        }
    }
}
