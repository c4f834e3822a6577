//! The Helm chart's rendered templates. `ops/helm/tests/chart` runs the chart on a cluster.

use std::process::Command;

use anyhow::{Context as _, ensure};
use causeway_tests_integration::programs::{output_of, repository};
use serde_json::{Value, json};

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
    let variable = |name: &str| {
        let line = one.lines().skip_while(|line| !line.ends_with(name)).nth(1).context(name.to_owned())?;
        let text: String = serde_json::from_str(line.trim().trim_start_matches("value: "))?;
        anyhow::Ok(toml::from_str::<Value>(&format!("value = {text}"))?["value"].take())
    };
    ensure!(variable("ADMISSION_NETWORKS")? == networks && variable("ADMISSION_REQUIRE_POLICY")? == true);
    for incomplete in ["policy.text=policy.toml", "policy.files.keys=one"] {
        ensure!(render(incomplete).is_err_and(|error| error.to_string().contains("--set-file")));
    }
    Ok(())
}
