//! The Helm chart's rendered templates. `ops/helm/tests/chart` runs the chart on a cluster.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::programs::{is_installed, output_of, repository};
use serde_json::{Value, json};

/// The manifests for the required values and these.
pub(crate) fn render(values: &str) -> anyhow::Result<String> {
    let mut helm = Command::new("helm");
    helm.args(["template", "--set=image.repository=causeway,domain=example.com,meshKey.secretName=key", "--set", values]);
    output_of(helm.arg(repository().join("ops/helm/causeway")))
}

/// The node's variables that have a value in the manifests.
pub(crate) fn variables(manifests: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let lines = manifests.lines().map(str::trim);
    let pairs = lines.clone().zip(lines.skip(1));
    let pairs = pairs.filter_map(|(name, value)| name.strip_prefix("- name: ").zip(value.strip_prefix("value: ")));
    pairs.map(|(name, value)| Ok((name.to_owned(), serde_json::from_str(value)?))).collect()
}

#[test]
fn the_chart_passes_lists_of_tables_and_keeps_the_policy_in_a_secret() -> anyhow::Result<()> {
    if Command::new("helm").arg("version").output().is_err() {
        causeway_test_support::skip("helm is not installed");
        return Ok(());
    }
    let networks =
        json!([{ "name": "acme", "verify_url": "https://a.example/\":", "rate_bits_per_second": 100_000_000, "peers": ["b"] }]);
    let render = |policy: &str| {
        let mut helm = Command::new("helm");
        helm.args(["template", "--set=image.repository=causeway,domain=example.com,meshKey.secretName=key", "--set", policy]);
        helm.arg(format!("--set-json=config.admission.networks={networks}")).arg(repository().join("ops/helm/causeway"));
        output_of(&mut helm)
    };
    let [one, two] = ["one", "two"].map(|keys| render(&format!("policy.text=[admission] # {keys},policy.files.keys={keys}")));
    let (one, two) = (one?, two?);
    let changed: Vec<_> = one.split("\n---").zip(two.split("\n---")).filter(|(one, two)| one != two).collect();
    ensure!(matches!(changed[..], [(only, _)] if only.contains("kind: Secret")), "{changed:?}");
    let variables = variables(&one)?;
    let variable = |name: &str| {
        let text = variables.get(&format!("CAUSEWAYD_{name}")).context(name.to_owned())?;
        anyhow::Ok(toml::from_str::<Value>(&format!("value = {text}"))?["value"].take())
    };
    ensure!(variable("ADMISSION_NETWORKS")? == networks && variable("ADMISSION_REQUIRE_POLICY")? == true);
    for incomplete in ["policy.text=policy.toml", "policy.files.keys=one"] {
        ensure!(render(incomplete).is_err_and(|error| error.to_string().contains("--set-file")));
    }
    Ok(())
}

#[test]
fn the_chart_refuses_values_that_do_not_say_who_may_relay_or_scrape() -> anyhow::Result<()> {
    if !is_installed("helm") {
        return Ok(());
    }
    let choice = Some("config.admission.open=true");
    for (values, refusal) in [
        ("config.admission.open=false", choice),
        ("config.admission.sources={deny_file},config.admission.deny_file=/allow_file", choice),
        ("policy.secretName=policy,policy.required=false", choice),
        ("policy.secretName=policy,policy.required=false,config.admission.open=true", None),
        ("config.admission.require_policy=true", None),
        ("config.admission.sources={deny_file,tailscale_api}", None),
        ("config.admission.networks[0].name=acme", choice),
        ("config.admission.networks[0].name=acme,config.admission.default_network=false", None),
        ("meshKey.secretName=,join.secretName=token", None),
        ("policy.secretName=policy,monitoring.podMonitor=true", Some("monitoring.networks")),
    ] {
        let error = render(values).err().map(|error| error.to_string());
        let is_expected = refusal.map_or(error.is_none(), |part| error.as_ref().is_some_and(|error| error.contains(part)));
        ensure!(is_expected, "{values}: {error:?}");
    }
    let pod = variables(&render("policy.secretName=policy,monitoring.podMonitor=true,monitoring.networks={10.244.0.0/16}")?)?;
    ensure!(pod["CAUSEWAYD_METRICS_ALLOW"] == r#"["127.0.0.0/8","::1","$(HOST_IP)","10.244.0.0/16"]"#, "{pod:?}");
    Ok(())
}
