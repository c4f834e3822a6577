//! Applies that are interrupted, on fleets of real processes.

use std::path::Path;

use anyhow::ensure;
use causeway_proto::key::MeshKey;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::desired::Desired;
use super::execute::{self, Apply};
use super::observe::Observed;
use super::step::{Action, Step};
use super::steps::Steps;
use crate::base::layout::FleetDir;
use crate::base::output::Format;
use crate::client::connection::{DEFAULT_TIMEOUT, Settings};
use crate::install::local::background;

const NAMES: [&str; 3] = ["a-1", "b-1", "c-1"];

/// The generation of each node, where 0 means none, and choices of the title, a setting, the policy, the map and the mesh key.
type Fleet = ([u64; 3], [bool; 5]);

fn fleets() -> impl Strategy<Value = Fleet> {
    ((1..3_u64, 0..3_u64, 0..3_u64).prop_map(<[u64; 3]>::from), any::<[bool; 5]>())
}

fn declare(dir: &Path, (generations, [title, setting, policy, map, key]): Fleet, is_first: bool) -> anyhow::Result<Desired> {
    let node = |((name, generation), id): ((&str, u64), u64)| {
        let region = json!({ "id": id, "code": &name[..1], "name": if title { "Title" } else { "Other" } });
        let set = ["raft.settle_seconds=3600".to_owned(), format!("log.format={:?}", if setting { "json" } else { "text" })];
        json!({ "node": { "generation": generation, "config": { "name": name, "region": region, "bind": "127.0.0.1", "set": set } } })
    };
    let nodes: Vec<Value> =
        NAMES.into_iter().zip(generations).zip(901..).filter(|((_, generation), _)| *generation > 0).map(node).collect();
    let (policy_file, key_file) = (dir.join("policy.toml"), dir.join("key"));
    std::fs::write(&policy_file, format!("[admission]\n[limits]\nconnections = {}\n", 100 + u8::from(policy)))?;
    if is_first || key {
        std::fs::write(&key_file, MeshKey::generate().expose_hex())?;
    }
    let fleet = json!({
        "name": "f", "state": "s", "state_dir": dir.join("fleet"), "voters": &NAMES[..if nodes.len() == 3 { 3 } else { 1 }], "nodes": nodes,
        "seeds": [], "policy": policy_file, "mesh_key_file": key_file, "wait": "90s", "watch": "1s",
        "derp_map": json!({ "mode": if map { "cross-listed" } else { "plain" } }).to_string(),
    });
    Ok(Desired::parse(&fleet.to_string())?)
}

async fn plan(desired: &Desired, settings: &Settings) -> anyhow::Result<(Observed, Steps)> {
    let observed = Observed::take(desired, settings).await?;
    let steps = Steps::new(desired, &observed);
    ensure!(steps.refusals.is_empty() && steps.problems.is_empty(), "{steps:?}");
    Ok((observed, steps))
}

/// Stops an apply after a step, and checks that the next one takes only steps that were left, and completes the fleet.
async fn interrupt(desired: &Desired, stop: prop::sample::Index, settings: &Settings) -> anyhow::Result<()> {
    let (observed, steps) = plan(desired, settings).await?;
    let (done, left) = steps.list.split_at(stop.index(steps.list.len() + 1));
    Apply::new(desired, &observed, settings).run(done).await?;
    drop(observed);

    let (observed, next) = plan(desired, settings).await?;
    // The fleet changes its members by itself too, and the records follow whatever else happens.
    let lines = |steps: &[Step]| -> Vec<String> {
        steps.iter().filter(|step| !matches!(step.action, Action::Members | Action::Record)).map(Step::to_string).collect()
    };
    ensure!(lines(&next.list) == lines(left), "after {:#?}\nexpected {:#?}\nfound {:#?}", lines(done), lines(left), next.lines());
    execute::run(desired, &observed, &next, settings).await?;
    let (_, last) = plan(desired, settings).await?;
    ensure!(last.list.is_empty() && last.faults.is_empty(), "{last:?}");
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(3),
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn after_any_step_the_next_plan_has_the_remaining_ones(before in fleets(), after in fleets(), stops: [prop::sample::Index; 2]) {
        let settings = Settings {
            target: Err(String::new()), signing: None, timeout: DEFAULT_TIMEOUT, limit: None, format: Format::Table, tx3_relay: None,
            relay: None, tls_ca: None, config_dir: None,
        };
        let dir = tempfile::tempdir()?;
        let outcome = tokio::runtime::Runtime::new()?.block_on(async {
            let outcome = async {
                Box::pin(interrupt(&declare(dir.path(), before, true)?, stops[0], &settings)).await?;
                Box::pin(interrupt(&declare(dir.path(), after, false)?, stops[1], &settings)).await
            };
            outcome.await.and(background::clean(&FleetDir::new(&dir.path().join("fleet"))?).await)
        });
        outcome.map_err(|error| TestCaseError::fail(format!("{error:#}")))?;
    }
}
