//! Remote access to a fleet: with a certificate or a token, and what ends it.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use causeway_client::{Endpoint, token};
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use causeway_rpc::wire::tokens::{Answer, GetMap, Request, request};
use causeway_tests_integration::cluster::{Cluster, DEADLINE};
use causeway_tests_integration::logs::{Expected, wait_logged};
use prost::Message;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use super::failed_with;

pub(crate) const WITH_PORT: &str = "operator.listen=127.0.0.1:0";

/// An operator CA with one certificate, and the fleet CA.
pub(crate) struct Credentials(PathBuf);

impl Credentials {
    /// The fleet does not trust the CA yet.
    async fn create(cluster: &Cluster, name: &str) -> anyhow::Result<Self> {
        let credentials = Self(cluster.dir().join(name));
        let dir = credentials.file("");
        cluster.causeway_json("a-1", &["operator-ca", "new", "--dir", &dir]).await?;
        cluster.causeway_json("a-1", &["operator-ca", "issue", "me", "--role", "operator", "--dir", &dir]).await?;
        std::fs::write(credentials.file("fleet-ca.pem"), cluster.causeway("a-1", &["cluster", "ca"]).await?.stdout)?;
        Ok(credentials)
    }

    pub(crate) async fn trusted(cluster: &Cluster) -> anyhow::Result<Self> {
        let credentials = Self::create(cluster, "operators").await?;
        cluster.causeway_json("a-1", &["cluster", "access", "--operator-ca", &credentials.file("operator-ca.pem")]).await?;
        cluster.wait_agreed().await?;
        Ok(credentials)
    }

    fn file(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    /// The node's address, the fleet CA, the key and the certificate.
    pub(super) fn to_reach(&self, cluster: &Cluster, node: &str) -> [String; 4] {
        [cluster.node(node).listeners.operator.clone(), self.file("fleet-ca.pem"), self.file("me-key.pem"), self.file("me.pem")]
    }

    pub(crate) fn command(&self, causeway: &Path, cluster: &Cluster, node: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(causeway);
        for (flag, value) in ["--endpoint", "--ca", "--key", "--cert"].into_iter().zip(self.to_reach(cluster, node)) {
            command.arg(flag).arg(value);
        }
        command.args(arguments).stdin(Stdio::null());
        command
    }
}

/// A program that keeps printing.
pub(crate) struct Running {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Running {
    pub(crate) fn start(command: &mut Command) -> anyhow::Result<Self> {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let lines = BufReader::new(child.stdout.take().context("no output")?).lines();
        Ok(Self { child, lines })
    }

    /// Skips its output up to a line that contains `part`.
    pub(crate) async fn until(mut self, part: &str) -> anyhow::Result<Self> {
        while let Some(line) = timeout(DEADLINE, self.lines.next_line()).await.with_context(|| format!("no `{part}`"))?? {
            if line.contains(part) {
                return Ok(self);
            }
        }
        anyhow::bail!("it has ended before `{part}`: {:?}", self.ended().await?)
    }

    pub(super) async fn ended(self) -> anyhow::Result<std::process::Output> {
        Ok(timeout(DEADLINE, self.child.wait_with_output()).await.context("it keeps running")??)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replacing_the_ca_ends_running_commands_at_every_node_but_not_the_command_that_replaces_it() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[WITH_PORT]).await?;
    let (old, new) = (Credentials::trusted(&cluster).await?, Credentials::create(&cluster, "new").await?);
    let causeway = cluster.programs().causeway();
    let mut running = Vec::new();
    for node in ["a-1", "a-2"] {
        for (arguments, first) in
            [(["presence", "watch", "--output=jsonl"], "synced"), (["events", "-f", "--output=jsonl"], "started")]
        {
            running.push(Running::start(&mut old.command(&causeway, &cluster, node, &arguments))?.until(first).await?);
        }
    }

    let replace = ["cluster", "access", "--operator-ca", &new.file("operator-ca.pem")];
    let replaced = old.command(&causeway, &cluster, "a-1", &replace).output().await?;
    ensure!(replaced.status.success(), "{replaced:?}");
    for command in running {
        failed_with(&command.ended().await?, 1, "no longer trusts the certificate's CA");
    }
    let listed = new.command(&causeway, &cluster, "a-2", &["node", "ls"]).output().await?;
    ensure!(listed.status.success(), "{listed:?}");
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_says_that_its_certificate_has_expired() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[WITH_PORT]).await?;
    let credentials = Credentials::trusted(&cluster).await?;
    let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(credentials.file("me-key.pem"))?)?;
    let mut expired = rcgen::CertificateParams::default();
    expired.not_after = rcgen::date_time_ymd(2020, 1, 1);
    std::fs::write(credentials.file("me.pem"), expired.self_signed(&key)?.pem())?;
    let refused = credentials.command(&cluster.programs().causeway(), &cluster, "a-1", &["node", "ls"]).output().await?;
    failed_with(&refused, 4, "me.pem expired on");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_link_token_can_use_no_open_connection_and_holds_up_no_other_token() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 2, &[]).await?;
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let created = cluster.causeway_json("a-1", &["token", "link"]).await?;
        let ticket = Ticket::parse(Kind::Link, created["token"].as_str().context("no token")?)?;
        tokens.push((created["id"].as_str().context("no ID")?.to_owned(), ticket));
    }
    cluster.wait_agreed().await?;
    let endpoint = Endpoint::at(cluster.node("a-2").listeners.derp.parse()?, "a-2.causeway.test");
    let get_map = async |mut session: token::Session<_>| {
        session.send(&Request { kind: Some(request::Kind::GetMap(GetMap::default())) }.encode_to_vec()).await?;
        anyhow::Ok(Answer::decode(&session.receive().await?[..])?)
    };

    let mut open = Vec::new();
    for _ in 0..8 {
        open.push(token::connect(&endpoint, tokens[0].1.secret()).await?);
    }
    let answer = get_map(token::connect(&endpoint, tokens[1].1.secret()).await?).await?;
    ensure!(!answer.map.is_empty(), "{answer:?}");

    cluster.causeway_json("a-1", &["token", "revoke", &tokens[0].0]).await?;
    cluster.wait_agreed().await?;
    for session in open {
        let answer = get_map(session).await?;
        ensure!(answer.map.is_empty() && answer.error.contains("revoked"), "{answer:?}");
    }
    cluster.finish(&["a-1", "a-2"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_names_who_exports_a_backup() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[WITH_PORT]).await?;
    let (causeway, file) = (cluster.programs().causeway(), |name| cluster.dir().join(name));
    let mut local = Command::new(&causeway);
    local.args(["--socket", &cluster.node("a-1").listeners.operator_socket, "cluster", "backup"]).arg(file("one.toml"));
    let mut remote = Credentials::trusted(&cluster).await?.command(&causeway, &cluster, "a-1", &["cluster", "backup"]);
    remote.arg(file("two.toml"));
    for (mut command, who) in [(local, r#"(claimed: "alice via sudo")"#), (remote, r#"certificate "me" from"#)] {
        let done = command.arg("--without-key").env("SUDO_USER", "alice").output().await?;
        ensure!(done.status.success(), "{done:?}");
        let events = cluster.causeway_json("a-1", &["events"]).await?;
        let export = super::list(&events).iter().rfind(|event| event["code"] == "export_backup");
        ensure!(export.and_then(|event| event["operator"].as_str()).is_some_and(|operator| operator.contains(who)), "{events}");
    }
    let audit = wait_logged(&cluster.node("a-1").log, &["audit", "export_backup"], 2).await?;
    assert_eq!(audit.len(), 2, "{audit:?}");
    cluster.finish(&["a-1"], &Expected::default()).await
}
