//! A node admits strangers only if its operator has chosen that, or if its data directory did under an earlier release.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use causeway_client::tx3::{ConnectError, Identity, Peer};
use causeway_control::testing::stored;
use causeway_proto::key::{MeshKey, NodePrivate};
use causeway_tests_integration::cluster::{DEADLINE, wait_for};
use causeway_tests_integration::files::write_private;
use causeway_tests_integration::lone::LoneNode;
use causeway_tests_integration::programs::Programs;
use tempfile::TempDir;
use tokio::process::Command;

const TX3: &str = "tx3.listen = '127.0.0.1:0'\n";

/// The files of a node that belongs to a fleet, unless its settings say `standalone`.
struct Server(TempDir);

impl Server {
    fn new() -> anyhow::Result<Self> {
        let server = Self(tempfile::tempdir()?);
        write_private(&server.path("mesh.key"), &MeshKey::generate().expose_hex())?;
        Ok(server)
    }

    /// With the data of a node of the last release that had no policy.
    fn upgraded() -> anyhow::Result<Self> {
        let server = Self(tempfile::tempdir()?);
        stored::copy(&stored::dir("0.6.0/recovered"), server.0.path())?;
        Ok(server)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes a list with one key, and returns its path as a TOML value.
    fn list(&self, key: &NodePrivate) -> anyhow::Result<String> {
        fs::write(self.path("keys"), format!("{}\n", key.public().to_text()))?;
        Ok(format!("{:?}", self.path("keys")))
    }

    fn configure(&self, settings: &str) -> anyhow::Result<PathBuf> {
        let (data, key, ip) = (self.path("data"), self.path("mesh.key"), causeway_test_support::own_loopback());
        let text = format!(
            "name = 'a-1'\ndata_dir = {data:?}\nmesh_key_file = {key:?}\nregion = {{ id = 901, code = 'a' }}\n\
             tls.self_signed = true\nadvertise.host_name = '{ip}'\nderp.listen = '{ip}:0'\nmesh.listen = '{ip}:0'\n\
             stun.listen = ''\nmetrics.listen = ''\nraft.profile = 'lan'\n{settings}"
        );
        fs::write(self.path("node.toml"), text)?;
        Ok(self.path("node.toml"))
    }

    async fn start(&self, settings: &str) -> anyhow::Result<LoneNode> {
        LoneNode::start(&self.configure(settings)?, &[], self.0.path()).await
    }

    /// The error with which `causewayd` refuses these settings, if it does.
    async fn refusal(&self, settings: &str, arguments: &[&str]) -> anyhow::Result<Option<String>> {
        let mut command = Command::new(Programs::get()?.causewayd());
        let output = command.arg("--config").arg(self.configure(settings)?).args(arguments).kill_on_drop(true).output();
        let output = tokio::time::timeout(DEADLINE, output).await.context("the node has started")??;
        ensure!(matches!(output.status.code(), Some(0 | 2)), "{output:?}");
        Ok((!output.status.success()).then(|| String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// Applies a policy that admits only `key`, as soon as the node leads.
    async fn close_by_policy(&self, node: &LoneNode, key: &NodePrivate) -> anyhow::Result<()> {
        fs::write(self.path("policy.toml"), format!("[admission]\nsources = ['allow_file']\nallow_file = {}", self.list(key)?))?;
        let file = self.path("policy.toml").display().to_string();
        wait_for("the policy", DEADLINE, async || Ok(node.said(&["policy", "apply", "--yes", &file]).await.ok())).await.map(drop)
    }
}

async fn admits_strangers(node: &LoneNode) -> bool {
    node.connect(&NodePrivate::generate()).await.is_ok()
}

async fn registers_strangers(node: &LoneNode) -> anyhow::Result<bool> {
    let relay = wait_for("the tx3 relay", DEADLINE, async || Ok(node.said(&["tx3", "relay-address"]).await.ok())).await?;
    match Peer::new(Identity::generate()?)?.bind(&relay.trim().parse()?).await {
        Ok(_) => Ok(true),
        Err(ConnectError::Refused { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn wait_status(node: &LoneNode, part: &str) -> anyhow::Result<()> {
    wait_for(part, DEADLINE, async || {
        Ok(String::from_utf8(node.causeway(&["cluster", "status"]).await?.stdout)?.contains(part).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn check_and_a_standalone_start_refuse_a_configuration_without_a_choice() -> anyhow::Result<()> {
    let server = Server::new()?;
    let list = server.list(&NodePrivate::generate())?;
    let (deny, allow) =
        ["deny_file", "allow_file"].map(|key| format!("admission.sources = ['{key}']\nadmission.{key} = {list}\n")).into();
    let networks = format!("admission.networks = [{{ name = 'acme', allow_file = {list} }}]\n");
    for (settings, fixes) in [
        ("", ["verify_url", "admission.open = true"]),
        ("admission.open = false", ["require_policy", "CAUSEWAYD_ADMISSION_OPEN"]),
        (&deny, ["verify_url", "admission.open = true"]),
        (&networks, ["default_network = false", "admission.open = true"]),
        (&format!("{allow}{TX3}"), ["tx3 digest", "tx3.allow = [\"everybody\"]"]),
        (&format!("admission = {{ open = true, require_policy = true }}\n{TX3}"), ["tx3 digest", "everybody"]),
    ] {
        for arguments in [["--check"], ["--set=standalone=true"]] {
            let error = server.refusal(settings, &arguments).await?.with_context(|| format!("{settings} is accepted"))?;
            ensure!(fixes.iter().all(|fix| error.contains(fix)), "{settings}: {error}");
        }
    }
    // The first-boot configuration of a cloud machine never changes, and the package checks it.
    write_private(&server.path("nonce"), &MeshKey::generate().expose_hex())?;
    let born = format!("enrolment.nonce_file = {:?}", server.path("nonce"));
    assert_eq!(server.refusal(&born, &["--check", "--set=mesh_key_file="]).await?, None);
    ensure!(!server.path("data").exists(), "a refused start has created files");
    for settings in [
        &allow,
        "admission.require_policy = true",
        &format!("admission.open = true\n{TX3}"),
        &format!("admission.default_network = false\n{networks}"),
        &format!("{allow}{TX3}tx3.allow = ['everybody']"),
    ] {
        assert_eq!(server.refusal(settings, &["--check"]).await?, None, "{settings}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_choice_admits_nobody_and_a_source_or_a_policy_wins_over_open() -> anyhow::Result<()> {
    let (server, listed) = (Server::new()?, NodePrivate::generate());
    let node = server.start(TX3).await?;
    node.said(&["cluster", "init"]).await?;
    wait_status(&node, "admission.open = true").await?;
    ensure!(!admits_strangers(&node).await && !registers_strangers(&node).await?);
    // The directory has now run, but never under an earlier release.
    drop(node);
    let node = server.start(TX3).await?;
    ensure!(!admits_strangers(&node).await && !registers_strangers(&node).await?);
    ensure!(server.refusal("", &["--check"]).await?.is_some());

    let reload = async |settings: &str| {
        server.configure(&format!("{TX3}{settings}"))?;
        node.said(&["node", "reload"]).await
    };
    let listed_in = |source| {
        let list = server.list(&listed)?;
        anyhow::Ok(format!("tx3.allow = ['everybody']\nadmission = {{ open = true, sources = ['{source}'], {source} = {list} }}"))
    };
    reload(&listed_in("deny_file")?).await?;
    ensure!(admits_strangers(&node).await && node.connect(&listed).await.is_err());
    reload(&listed_in("allow_file")?).await?;
    ensure!(!admits_strangers(&node).await && node.connect(&listed).await.is_ok() && registers_strangers(&node).await?);
    ensure!(reload("").await.is_err() && node.connect(&listed).await.is_ok(), "a reload has dropped the choice");
    node.logged(&["failed to reload", "admission.open = true"], 1).await?;

    reload("admission.open = true").await?;
    ensure!(admits_strangers(&node).await && registers_strangers(&node).await?);
    server.close_by_policy(&node, &listed).await?;
    wait_for("the tx3 listener to close", DEADLINE, async || Ok((!registers_strangers(&node).await?).then_some(()))).await?;
    ensure!(!admits_strangers(&node).await && node.connect(&listed).await.is_ok());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn adopting_the_rules_of_a_node_without_a_choice_opens_nothing() -> anyhow::Result<()> {
    let (server, listed) = (Server::new()?, NodePrivate::generate());
    let node =
        server.start(&format!("admission.networks = [{{ name = 'acme', allow_file = {} }}]", server.list(&listed)?)).await?;
    node.said(&["cluster", "init"]).await?;
    ensure!(!admits_strangers(&node).await && node.connect(&listed).await.is_ok());
    node.said(&["policy", "adopt", "--yes"]).await?;
    ensure!(!admits_strangers(&node).await && node.connect(&listed).await.is_ok());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_ran_open_stays_open_until_its_configuration_makes_a_choice() -> anyhow::Result<()> {
    let (server, settings) = (Server::upgraded()?, format!("standalone = true\n{TX3}"));
    ensure!(server.refusal(&format!("{settings}admission.open = false"), &[]).await?.is_some(), "it ignores `open = false`");
    for _ in 0..2 {
        assert_eq!(server.refusal(&settings, &["--check"]).await?, None);
        let node = server.start(&settings).await?;
        ensure!(admits_strangers(&node).await && registers_strangers(&node).await?);
        node.logged(&["admission is open"], 1).await?;
    }
    let closed = format!("{settings}admission.default_network = false");
    ensure!(server.refusal(&closed, &[]).await?.is_some_and(|error| error.contains("tx3.allow")));
    drop(server.start("admission.default_network = false").await?);
    ensure!(server.refusal(&settings, &[]).await?.is_some_and(|error| error.contains("admission.open")), "it is open again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tx3_listener_that_ran_open_on_a_restricted_node_stays_open_until_it_is_removed() -> anyhow::Result<()> {
    let (server, closed) = (Server::upgraded()?, "standalone = true\nadmission.default_network = false\n");
    for _ in 0..2 {
        let node = server.start(&format!("{closed}{TX3}")).await?;
        ensure!(!admits_strangers(&node).await && registers_strangers(&node).await?);
        wait_status(&node, "[tx3_open]").await?;
    }
    drop(server.start(closed).await?);
    ensure!(server.refusal(&format!("{closed}{TX3}"), &[]).await?.is_some_and(|error| error.contains("tx3.allow")));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_ran_open_after_a_rollback_stays_open() -> anyhow::Result<()> {
    let server = Server::new()?;
    let file = server.path("data/identity/epoch");
    for settings in ["admission.default_network = false", "admission.open = true"] {
        drop(server.start(settings).await?);
        let epoch: u64 = fs::read_to_string(&file)?.trim().parse()?;
        // A start of this release raises the epoch too, and may be interrupted right afterwards.
        fs::write(&file, format!("+{}\n", epoch + 1))?;
        ensure!(server.refusal("", &["--check"]).await?.is_some(), "{settings}");
        // A start of the earlier release leaves only this trace.
        fs::write(&file, format!("{}\n", epoch + 2))?;
        for _ in 0..2 {
            ensure!(admits_strangers(&server.start("").await?).await, "{settings}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_a_policy_has_closed_does_not_open_again() -> anyhow::Result<()> {
    let server = Server::upgraded()?;
    let settings = format!("standalone = true\n{TX3}");
    let node = server.start(&settings).await?;
    ensure!(admits_strangers(&node).await);
    server.close_by_policy(&node, &NodePrivate::generate()).await?;
    node.said(&["policy", "undo", "--yes"]).await?;
    ensure!(!admits_strangers(&node).await);
    drop(node);
    let node = server.start(&settings).await?;
    ensure!(!admits_strangers(&node).await && !registers_strangers(&node).await?);
    Ok(())
}
