//! `docs/operations/kubernetes.md`: its commands, against a real control plane and with the pods as containers.

mod kubelet;

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::{ClientBuilder, ClientEvent, Event, Trust};
use causeway_ops::ca::Authority;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::container::{self, Image};
use causeway_tests_integration::metrics::http_get;
use causeway_tests_integration::netns::Network;
use causeway_tests_integration::programs::{Programs, repository};
use kubelet::{Kubernetes, shell};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::example_policy::{ExamplePolicy, SECRET};
use crate::terraform::packet_between;
use crate::three_servers::{Block, blocks};

const REGION: RegionId = RegionId(900);

/// cert-manager's resource type, without its schema.
const CERTIFICATE_TYPE: &str = "{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, \
    metadata: {name: certificates.cert-manager.io}, spec: {group: cert-manager.io, scope: Namespaced, \
    names: {kind: Certificate, plural: certificates}, versions: [{name: v1, served: true, storage: true, \
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}";

async fn run(dir: &Path, script: &str) -> anyhow::Result<String> {
    let output = tokio::process::Command::from(shell(dir, script)?).kill_on_drop(true).output().await?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{script}\n{printed}");
    Ok(printed)
}

/// Two reconnecting clients exchange numbered packets until `work` is done. Returns the numbers that were sent and did not arrive.
async fn lost_during(
    [sender_key, key]: [NodePrivate; 2],
    map: Arc<DerpMap>,
    trust: &Trust,
    work: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<Vec<u32>> {
    let (tasks, cancel) = (TaskTracker::new(), CancellationToken::new());
    let start = |key| ClientBuilder::new(key).region(Arc::clone(&map), REGION).trust(trust.clone()).start(&tasks, &cancel);
    let (mut sender, mut receiver) = (start(sender_key)?, start(key.clone())?);
    receiver.handle().connected().await.context("a connection")?;
    let (handle, mut work) = (sender.handle().clone(), std::pin::pin!(work));
    let (mut ticks, mut next, mut missing, mut last) =
        (tokio::time::interval(Duration::from_millis(10)), 0_u32, BTreeSet::new(), None);
    loop {
        tokio::select! {
            done = &mut work, if last.is_none() => last = Some(done.map(|_| next)?),
            _ = ticks.tick() => if handle.send(&key.public(), &next.to_be_bytes()).await.is_ok() {
                missing.insert(next);
                next += 1;
            },
            _ = sender.recv() => {}
            Some(event) = receiver.recv() => if let ClientEvent::Received { event: Event::Packet { payload, .. }, .. } = event {
                let number = u32::from_be_bytes(payload[..].try_into()?);
                ensure!(missing.remove(&number), "packet {number} arrived twice");
                if last.is_some_and(|last| number >= last) {
                    cancel.cancel();
                    return Ok(missing.range(..number).copied().collect());
                }
            },
        }
    }
}

async fn follow_the_page(dir: &Path, policy: &ExamplePolicy, cluster: &mut Kubernetes<'_>) -> anyhow::Result<()> {
    let page = fs::read_to_string(repository().join("docs/operations/kubernetes.md"))?;
    for block in blocks(&page, &[])? {
        let Block::File(path, text) = block else { continue };
        fs::write(dir.join(path), text + "clusterDomain: test\n")?;
    }
    let scripts: Vec<&str> = page.split("```sh\n").skip(1).filter_map(|block| block.split("```").next()).collect();
    let [install, change_policy, restart, scale_up, scale_down] = scripts[..] else {
        anyhow::bail!("the page has other commands")
    };
    symlink(repository().join("ops"), dir.join("ops"))?;
    symlink(Programs::get()?.causeway(), dir.join("bin/causeway"))?;

    // What cert-manager would do.
    let (authority, ca) = Authority::new("test", 1)?;
    let issued = authority.issue_server(&["*.derp.example.com"], &[], 1)?;
    for (file, pem) in [("ca.pem", ca.certificate_pem), ("tls.crt", issued.certificate_pem), ("tls.key", issued.key_pem)] {
        fs::write(dir.join(file), pem)?;
    }
    cluster.kubectl(&format!("create -f - <<END\n---\n{CERTIFICATE_TYPE}\nEND"))?;
    cluster.kubectl("create secret tls relay-tls --cert=tls.crt --key=tls.key")?;

    cluster.during(run(dir, install)).await?;
    ensure!(
        cluster.kubectl("get certificate relay -o 'jsonpath={.spec.secretName} {.spec.dnsNames[0]}'")?
            == "relay-tls *.derp.example.com"
    );
    let (map, trust) = (Arc::new(DerpMap::from_json(&fs::read(dir.join("derpmap.json"))?)?), Trust::ca_file(dir.join("ca.pem"))?);
    ensure!(map.regions[&REGION].nodes.len() == 3, "{map:?}");
    run(dir, "causeway derpmap sync --from derpmap.json --tls-ca ca.pem --headscale derp.yaml").await?;
    run(dir, "helm install other ops/helm/causeway -f relay.yaml --set exposure=loadBalancer --dry-run=server >/dev/null")
        .await?;
    run(
        dir,
        "helm template other ops/helm/causeway -f relay.yaml --set exposure=loadBalancer | kubectl create --dry-run=server -f -",
    )
    .await?;

    policy.is_enforced(&map, &trust).await?;
    policy.revoke_home()?;
    run(dir, change_policy).await?;
    cluster.refresh_volumes()?;
    wait_for("the new key list", DEADLINE, async || Ok(policy.is_enforced(&map, &trust).await.ok())).await?;
    let visible = run(dir, "kubectl get configmaps,pods -o json; helm get all relay").await? + &cluster.logs();
    ensure!(!visible.contains(SECRET) && !visible.contains("admission is open"));

    let ids = "kubectl exec relay-0 -- causeway cluster status --wait healthy=2m -o json | grep -E '\"(node|fleet)_id\"' | tr -d ' ,' | sort -u";
    let before = run(dir, ids).await?;
    // On a thread of its own, because the kubelet blocks this one.
    let (owned, rolling) = ((Arc::clone(&map), trust.clone(), dir.to_owned()), restart.to_owned());
    let keys = policy.acme.clone();
    let traffic = TaskTracker::new().spawn(async move { lost_during(keys, owned.0, &owned.1, run(&owned.2, &rolling)).await });
    let lost = cluster.during(async { traffic.await? }).await?;
    ensure!(lost.is_empty(), "the restart lost the packets {lost:?}");
    ensure!(cluster.hooks.len() == 3 && cluster.hooks.iter().all(|hook| hook.contains("is drained")), "{:?}", cluster.hooks);
    ensure!(run(dir, ids).await? == before, "the fleet or a node has a new identity");
    ensure!(cluster.kubectl("get pdb relay -o 'jsonpath={.status.desiredHealthy}'")? == "2");

    ensure!(cluster.during(run(dir, scale_up)).await?.contains("relay-3"));
    let grown = DerpMap::from_json(run(dir, "kubectl exec relay-3 -- causeway derpmap -o json").await?.as_bytes())?;
    policy.is_enforced(&grown, &trust).await?;
    cluster.during(run(dir, scale_down)).await?;
    ensure!(cluster.hooks.len() <= 4 && run(dir, ids).await? == before, "scaling restarted pods: {:?}", cluster.hooks);

    // Without a quorum the last pod relays, and stays ready.
    cluster.kill("relay-1");
    cluster.kill("relay-2");
    let readyz = format!("http://{}:9469/readyz", map.regions[&REGION].nodes[0].ipv4);
    cluster.during(wait_for("the loss of the quorum", DEADLINE, async || Ok(http_get(&readyz).await.err()))).await?;
    cluster.during(run(dir, "kubectl wait --for=condition=Ready pod/relay-0 --timeout=0")).await?;
    packet_between(&policy.acme, &map, &trust, REGION, REGION).await
}

#[test]
#[ignore = "takes minutes: make install-test"]
fn install_test_of_the_chart_through_a_restart_and_scaling() -> anyhow::Result<()> {
    if !container::is_available(&["helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager"]) {
        return Ok(());
    }
    let (dir, image, mut network) = (tempfile::tempdir()?, Image::build()?, Network::new(1)?);
    let hosts = (0..4).map(|_| network.neighbour()).collect::<anyhow::Result<Vec<_>>>()?;
    network.hub().run_within(Duration::from_secs(600), async || {
        let mut cluster = Kubernetes::start(dir.path(), &image, &hosts).await?;
        let policy = ExamplePolicy::write(&dir.path().join("policy"), hosts.iter().map(|(host, _)| host))?;
        follow_the_page(dir.path(), &policy, &mut cluster).await.with_context(|| cluster.logs())
    })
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
        container::output_of(&mut helm)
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
