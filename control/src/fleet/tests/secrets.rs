//! Tests of the fleet's replicated secrets.

#![allow(clippy::disallowed_methods, reason = "tests read their own files")]

use futures::future::join_all;
use zeroize::Zeroizing;

use super::*;
use crate::{AdminError, Secret};

const VALUE: &str = "nobody else reads this";

pub(super) fn secret(name: &str) -> Secret {
    Secret { name: name.to_owned(), value: Zeroizing::new(VALUE.into()) }
}

fn known(node: &TestNode) -> Vec<String> {
    let known = node.handles.tx3_identities.known().unwrap_or_default();
    assert!(known.iter().all(|secret| secret.value.as_slice() == VALUE.as_bytes()));
    known.into_iter().map(|secret| secret.name).collect()
}

/// Whether the secret appears in plain text on a node's disk.
fn shows(dir: &std::path::Path) -> bool {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| {
        let holds = |path| fs::read(path).unwrap().windows(VALUE.len()).any(|part| part == VALUE.as_bytes());
        if path.is_dir() { shows(&path) } else { holds(&path) }
    })
}

/// Offers a first secret until the fleet has one.
async fn offer(node: &TestNode) {
    eventually("a secret", async || match node.handles.tx3_identities.put_first(&secret(&node.name)).await {
        Ok(()) | Err(AdminError::Refused(_)) => true,
        Err(_) => false,
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_first_secret_is_kept_whoever_offers_it_and_further_ones_by_voters() {
    let mut fleet = TestFleet::new();
    let nodes = fleet.start_all(&[("a1", 1), ("b1", 2), ("c1", 3)]).await;
    assert!(nodes[0].handles.tx3_identities.known().is_none());
    nodes[0].handles.admin.form_fleet(v1::InitClusterRequest { voters: vec!["a1".to_owned()], ..init(3) }).await.unwrap();
    all_healthy(&nodes).await;
    join_all(nodes.iter().map(offer)).await;
    let names = known(&nodes[0]);
    assert_eq!(names.len(), 1);
    let first = &names[0];
    for node in &nodes {
        eventually("the same everywhere", async || known(node) == [first.clone()]).await;
    }

    let learner = nodes[1].handles.tx3_identities.store(&secret("second"), None).await.unwrap_err().to_string();
    assert!(learner.contains("run the command at node `a1`"), "{learner}");
    let voter = &nodes[0].handles.tx3_identities;
    voter.store(&secret("second"), None).await.unwrap();
    eventually("both, in order", async || known(&nodes[2]) == [first.as_str(), "second"]).await;
    voter.delete(first, None).await.unwrap();
    eventually("one of them", async || known(&nodes[2]) == ["second"]).await;
    nodes.into_iter().for_each(|node| drop(node.kill()));
    assert!(["a1", "b1", "c1"].iter().all(|name| !shows(&fleet.data_dir(name))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn secrets_outlive_the_mesh_key_that_sealed_them() {
    let fleet = TestFleet::new();
    let (old, new) = (fleet.mesh_key.clone(), MeshKey::generate());
    let start = async |mesh_key: &MeshKey, next: Option<&MeshKey>| {
        let keys = || (mesh_key.clone(), next.cloned());
        let node = loop {
            let (mesh_key, mesh_key_next) = keys();
            let config = |addr| Config { standalone: true, mesh_key, mesh_key_next, ..fleet.config("a1", 1, addr) };
            match fleet.try_start(config, None).await {
                Ok(node) => break node,
                // The tasks of the previous process stop a moment later.
                Err(StartError::DataDir(_) | StartError::Raft(_)) => tokio::time::sleep(Duration::from_millis(20)).await,
                Err(error) => panic!("{error}"),
            }
        };
        all_healthy(std::slice::from_ref(&node)).await;
        node
    };
    let node = start(&old, None).await;
    node.handles.tx3_identities.put_first(&secret("it")).await.unwrap();
    node.kill();
    let node = start(&old, Some(&new)).await;
    assert_eq!(known(&node), ["it"]);
    let sealed = || node.handles.status.fleet.consensus.machine().read(|state| state.fleet.secrets[0].sealed.clone());
    let key = crate::base::identity::SealingKey::derive(&new);
    eventually("the new seal", async || key.open("tx3/it", &sealed()).is_some()).await;
    node.kill();
    let node = start(&new, None).await;
    assert_eq!(known(&node), ["it"]);
    node.kill();
}
