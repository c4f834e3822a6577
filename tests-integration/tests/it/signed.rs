//! Changes of a fleet that operators sign: with the command line and certificates, through a node that does not vote.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::ensure;
use causeway_rpc::v1::{GetClusterStatusRequest, GetDerpMapSettingsRequest};
use causeway_tests_integration::cluster::Cluster;
use causeway_tests_integration::logs::{Expected, wait_logged};

const DEADLINE: Duration = Duration::from_secs(30);

/// An operator with a certificate, who asks the operator port of one node.
struct Operator<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    name: &'static str,
}

impl Operator<'_> {
    fn file(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    /// Certificate and key, as flags.
    fn identity(&self) -> [String; 4] {
        let (cert, key) = (self.file(&format!("{}.pem", self.name)), self.file(&format!("{}-key.pem", self.name)));
        ["--cert".to_owned(), cert, "--key".to_owned(), key]
    }

    async fn ask(&self, node: &str, arguments: &[&str]) -> anyhow::Result<Output> {
        let mut command = tokio::process::Command::new(self.cluster.programs().causeway());
        command.args(["--endpoint", &self.cluster.node(node).listeners.operator]).args(self.identity());
        Ok(command.args(["--ca", &self.file("fleet-ca.pem")]).args(arguments).stdin(Stdio::null()).output().await?)
    }

    async fn does(&self, node: &str, arguments: &[&str]) -> anyhow::Result<()> {
        let done = self.ask(node, arguments).await?;
        ensure!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
        Ok(())
    }

    /// Runs a command at a node's socket, with the certificate in the environment.
    async fn does_at_socket(&self, node: &str, arguments: &[&str]) -> anyhow::Result<Output> {
        let [_, cert, _, key] = self.identity();
        let mut command = tokio::process::Command::new(self.cluster.programs().causeway());
        command.args(["--socket", &self.cluster.node(node).listeners.operator_socket]).args(arguments);
        let done = command.env("CAUSEWAY_CERT", cert).env("CAUSEWAY_KEY", key).stdin(Stdio::null()).output().await?;
        ensure!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
        Ok(done)
    }
}

async fn grace_seconds(cluster: &Cluster) -> anyhow::Result<u32> {
    Ok(cluster.operator("a-1").await?.get_derp_map_settings(GetDerpMapSettingsRequest {}).await?.into_inner().grace_s)
}

fn refused(done: &Output, why: &str) -> anyhow::Result<()> {
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(!done.status.success() && said.contains(why), "`{why}` is not in: {said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_changes_the_fleet_through_any_node_and_nobody_else_does() -> anyhow::Result<()> {
    // The one voter is a-1, for as long as this takes.
    let cluster = Cluster::start(1, 3, &["operator.listen=127.0.0.1:0", "raft.settle_seconds=600"]).await?;
    let alice = Operator { cluster: &cluster, dir: cluster.dir().join("ca"), name: "alice" };
    let (dir, map) = (alice.dir.display().to_string(), alice.file("map.toml"));
    for arguments in [
        &["operator-ca", "new", "--dir", &dir][..],
        &["operator-ca", "issue", "alice", "--role", "operator", "--dir", &dir],
        &["operator-ca", "issue", "victor", "--role", "viewer", "--dir", &dir],
        &["cluster", "access", "--operator-ca", &alice.file("operator-ca.pem")],
        &["cluster", "raise-level"],
    ] {
        let done = cluster.causeway("a-1", arguments).await?;
        ensure!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
    }
    std::fs::write(alice.file("fleet-ca.pem"), cluster.causeway("a-1", &["cluster", "ca"]).await?.stdout)?;
    std::fs::write(&map, "grace_seconds = 77\n")?;
    let apply = ["derpmap", "apply", &map];

    refused(&cluster.causeway("a-3", &apply).await?, "does not vote")?;
    alice.does("a-3", &apply).await?;
    let victor = Operator { name: "victor", dir: alice.dir.clone(), ..alice };
    refused(&victor.ask("a-3", &apply).await?, "requires a certificate with the role operator")?;
    alice.does("a-3", &["cluster", "access", "--changes", "signed"]).await?;

    // From now on a voter's word is not enough, nor that of root on its machine.
    refused(&cluster.causeway("a-1", &apply).await?, "--cert FILE --key FILE")?;
    let [cert_flag, cert, key_flag, key] = alice.identity();
    let signed = cluster.causeway("a-1", &[&[&*cert_flag, &*cert, &*key_flag, &*key], &apply[..]].concat()).await?;
    ensure!(signed.status.success(), "{signed:?}");
    let policy = alice.file("policy.toml");
    std::fs::write(&policy, "limits.connections_per_key = 9")?;
    refused(&cluster.causeway("a-1", &["policy", "apply", &policy]).await?, "--cert FILE --key FILE")?;
    refused(&victor.ask("a-3", &["policy", "apply", &policy]).await?, "the role operator")?;
    alice.does("a-3", &["policy", "apply", &policy]).await?;
    victor.does("a-3", &["policy", "get"]).await?;
    let backup = alice.file("fleet.toml");
    alice.does("a-3", &["cluster", "backup", &backup, "--without-key"]).await?;
    ensure!(std::fs::read_to_string(&backup)?.contains("signed_changes = true"));
    refused(&cluster.causeway("a-1", &["cluster", "restore", &backup]).await?, "--cert FILE --key FILE")?;
    alice.does("a-3", &["cluster", "restore", "--overwrite", &backup]).await?;
    refused(&cluster.causeway("a-1", &["node", "drain", "a-2"]).await?, "--cert FILE --key FILE")?;
    // No retry can fix a missing signature, so this does not wait.
    let unsigned = cluster.causeway("a-1", &["node", "drain", "a-2", "--wait", "1h"]);
    refused(&tokio::time::timeout(DEADLINE, unsigned).await??, "CAUSEWAY_CERT")?;
    alice.does("a-3", &["node", "drain", "a-2"]).await?;
    refused(&cluster.causeway("a-3", &["node", "undrain", "a-2"]).await?, "only voters")?;
    alice.does("a-3", &["node", "undrain", "a-2"]).await?;
    // As Terraform runs it.
    let leave =
        ["local", "leave", "--successor", "--state-dir", &cluster.dir().join("fleet").display().to_string(), "--node", "a-2"];
    refused(&cluster.causeway("a-2", &leave).await?, "CAUSEWAY_CERT")?;
    alice.does_at_socket("a-2", &["node", "drain", "a-2"]).await?;
    alice.does("a-3", &["node", "evict", "a-2", "--even-if-alive"]).await?;
    cluster.wait_healthy("a-1", DEADLINE).await?;

    let through = format!("through node {}", cluster.node("a-3").node_id);
    for (node, who, what) in [
        ("a-3", "alice", "evict_node"),
        ("a-3", "change_access", "signed_changes=true"),
        ("a-3", "set_derp_map_settings", "grace_seconds=77"),
        ("a-1", "alice", "evict node `a-2`"),
        ("a-1", "alice", through.as_str()),
        ("a-1", "with certificate", "set_derp_map_settings"),
    ] {
        wait_logged(&cluster.node(node).log, &["audit", who, what, "done"], 1).await?;
    }
    cluster.finish(&["a-1", "a-3"], &Expected::default().line("evicted")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_is_all_or_nothing_and_never_brings_back_a_retired_ca() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    let [alice, bob] = ["alice", "bob"].map(|name| Operator { cluster: &cluster, dir: cluster.dir().join(name), name });
    for operator in [&alice, &bob] {
        let dir = operator.dir.display().to_string();
        cluster.causeway_json("a-1", &["operator-ca", "new", "--dir", &dir]).await?;
        cluster.causeway_json("a-1", &["operator-ca", "issue", operator.name, "--role", "operator", "--dir", &dir]).await?;
    }
    let (backup, old_ca, new_ca) = (alice.file("fleet.toml"), alice.file("operator-ca.pem"), bob.file("operator-ca.pem"));
    let write_backup = |grace_seconds: u32| {
        let access =
            format!("join = 'open'\nsigned_changes = true\noperator_ca = \'\'\'\n{}\'\'\'", std::fs::read_to_string(&old_ca)?);
        std::fs::write(&backup, format!("version = 1\n{access}\n[derp_map]\ngrace_seconds = {grace_seconds}\n"))
    };
    let status =
        async || anyhow::Ok(cluster.operator("a-1").await?.get_cluster_status(GetClusterStatusRequest {}).await?.into_inner());
    let restore = ["cluster", "restore", &backup];

    // The fleet is new and has no operator CA. Each of these is refused before anything changes.
    let signed_by = async |operator: &Operator<'_>| {
        cluster.causeway("a-1", &[&operator.identity().each_ref().map(String::as_str)[..], &restore].concat()).await
    };
    write_backup(1_000_000)?;
    refused(&signed_by(&alice).await?, "grace_seconds")?;
    write_backup(77)?;
    refused(&cluster.causeway("a-1", &restore).await?, "--cert FILE --key FILE")?;
    refused(&signed_by(&bob).await?, "not authorised")?;
    ensure!(grace_seconds(&cluster).await? == 0 && status().await?.operator_ca_der.is_empty());

    let restored = String::from_utf8(alice.does_at_socket("a-1", &restore).await?.stdout)?;
    ensure!(restored.contains("the operator CA is trusted; changes must be signed; the DERP map settings"), "{restored}");
    ensure!(grace_seconds(&cluster).await? == 77 && status().await?.signed_changes);

    // The backup's CA is retired.
    let saved = cluster.causeway_json("a-1", &["cluster", "backup", &alice.file("saved.toml"), "--without-key"]).await?;
    ensure!(saved["confirmed"] == true, "{saved}");
    let retired = status().await?.operator_ca_der;
    alice.does_at_socket("a-1", &["cluster", "access", "--operator-ca", &new_ca, "--keep-operator-ca"]).await?;
    bob.does_at_socket("a-1", &["cluster", "access", "--operator-ca", &new_ca]).await?;
    let current = status().await?.operator_ca_der;
    write_backup(88)?;
    refused(&signed_by(&alice).await?, "not authorised")?;
    ensure!(grace_seconds(&cluster).await? == 77);
    let advice = String::from_utf8(bob.does_at_socket("a-1", &restore).await?.stderr)?;
    ensure!(advice.contains("keeps its current operator CA"), "{advice}");
    ensure!(grace_seconds(&cluster).await? == 88 && status().await?.operator_ca_der == current);

    // The advice works: a backup serves as a CA file.
    bob.does_at_socket("a-1", &["cluster", "access", "--operator-ca", &alice.file("saved.toml"), "--keep-operator-ca"]).await?;
    ensure!(status().await?.operator_ca_der == retired);
    cluster.finish(&["a-1"], &Expected::default()).await
}
