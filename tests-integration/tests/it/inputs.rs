//! What users pass to both programs. Every file option refuses a huge file, an endless device, a FIFO and a directory, and names it.
//!
//! The options come from the clap trees and the configuration schema. The commands run without a network, and can write only to the
//! test's directory.

use std::any::TypeId;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use causeway_node::internals::FileConfig;
use causeway_node::internals::{Declaration, Declared as _};
use causeway_ops::Invocation;
use causeway_proto::transfer::Code;
use causeway_proto::units::Unit;
use causeway_tests_integration::cluster::{Cluster, DEADLINE, wait_for};
use causeway_tests_integration::logs::Expected;
use causeway_tests_integration::netns;
use causeway_tests_integration::programs::output_of;
use clap::{Arg, Command, CommandFactory as _};
use futures::StreamExt as _;
use tokio::time::timeout;

const INPUTS: [&str; 4] = ["bad-huge", "bad-device", "bad-fifo", "bad-directory"];

const PREPARE: &str = "umask 077; truncate -s 8G bad-huge; mknod bad-device c 1 5; mkfifo bad-fifo; mkdir bad-directory
    causeway mesh-key new mesh.key; causeway operator-ca new --dir .; causeway operator-ca issue user --role operator --dir .
    echo '[admission]' >policy.toml; causeway tunnel enable; causeway tunnel invite user | causeway login
    causeway cluster backup backup.toml --passphrase-file mesh.key
    causeway derpmap -o json >map.json; printf %064d 1 >nonce
    causeway token join | grep -o 'cwj1:[^ ]*' >token";

const CONFINE: &str = "mount --bind . . && cd \"$PWD\" && mount -o remount,bind,ro / && mount -t tmpfs none /run && ip link set lo up \
    && exec prlimit --data=100000000 --core=0 \"$@\"";

const NODE: &str = "name = 'a'\nadmission.open = true\nstandalone = true\ndata_dir = 'data'\ntls.self_signed = true\nadvertise.host_name = 'a.test'\n\
    region = { id = 901, code = 'a' }\n";

/// Options that are made for such input, that name a socket or a directory, or that wait until their file is valid.
const EXEMPT: [&str; 12] = [
    "causeway --socket",
    "causeway send FILE",
    "causeway send MORE",
    "causeway receive --to",
    "causeway dev sweep --fleet",
    "causeway dev sweep --remove",
    "causeway machine here forward PATH",
    "causeway container --follow-policy",
    "causeway derpmap sync --manager-status",
    // It is ignored unless it is a map with aliases.
    "causeway derpmap sync --former-map",
    // These need machines first. They share their readers and writers with `causeway local`.
    "causeway machine mesh-key --file",
    "causeway machine status --file",
];

/// What an option needs in order to be read, by the end of its name.
const COMPANIONS: &[(&str, &str)] = &[
    ("causeway --cert", "--endpoint 127.0.0.1:1 --key user-key.pem --ca operator-ca.pem status"),
    ("causeway --key", "--endpoint 127.0.0.1:1 --cert user.pem --ca operator-ca.pem status"),
    ("causeway --ca", "--endpoint 127.0.0.1:1 --cert user.pem --key user-key.pem status"),
    ("init --cert-file", "127.0.0.1 --open --key-file user-key.pem --dir node --dry-run"),
    ("init --key-file", "127.0.0.1 --open --cert-file user.pem --dir node --dry-run"),
    ("init --link-token-file", "127.0.0.1 --open --dir node --dry-run"),
    ("init --restore", "--dir node --dry-run"),
    ("init --mesh-key-file", "--restore backup.toml --dir node --dry-run"),
    ("init --passphrase-file", "--restore backup.toml --dir node --dry-run"),
    ("backup FILE", "--without-key"),
    ("join --link-token-file", "TOKEN --region a --dir node --dry-run"),
    ("join --cert-file", "TOKEN --region a --key-file user-key.pem --dir node --dry-run"),
    ("join --key-file", "TOKEN --region a --cert-file user.pem --dir node --dry-run"),
    ("causeway upgrade FILE", "--ssh 127.0.0.1"),
    ("turbo connect --tls-ca", "service"),
    ("turbo connect --identity", "service"),
    ("receive --tls-ca", "@code"),
    ("receive --token-file", "@code"),
    ("sync --names-ca", "--headscale map.yaml --names https://127.0.0.1:1"),
    ("sync --headscale-config", "--headscale map.yaml"),
    ("sync --from", "--headscale map.yaml"),
    ("sync --tls-ca", "--headscale map.yaml"),
    ("send --tls-ca", "--relay 127.0.0.1"),
    ("send --token-file", "--relay 127.0.0.1"),
    ("tx3 expose --identity", "--relay 127.0.0.1 --anyone"),
    ("tx3.identity_file", "--set tx3.listen=127.0.0.1:0"),
    ("tls.cert_file", "--set tls.self_signed=false --set tls.key_file=user-key.pem"),
    ("tls.key_file", "--set tls.self_signed=false --set tls.cert_file=user.pem"),
    ("acme.ca_file", "--set tls.self_signed=false"),
    ("eab_key_file", "--set tls.self_signed=false --set tls.acme.eab_kid=a"),
    ("allow_file", "--set admission.sources=allow_file"),
    ("deny_file", "--set admission.sources=deny_file"),
    ("verify_url_ca_file", "--set admission.sources=verify_url --set admission.verify_url=https://127.0.0.1:1"),
    ("client_secret_file", "--set admission.sources=tailscale_api --set admission.tailscale_client_id=a"),
    ("client_ca_file", "--set quicpipe.listen=127.0.0.1:0"),
    ("derp_mesh.ca_file", "--set derp_mesh.key_file=mesh.key --set derp_mesh.with=a.test"),
    ("mesh_key_next_file", "--set mesh_key_file=mesh.key"),
    ("nonce_file", "--set standalone=false --set mesh_key_file=none.key"),
];

/// A valid value for a required argument.
fn sample(command: &str, argument: &Arg) -> &'static str {
    match (argument.get_long(), kind(argument)) {
        (Some("machine"), _) => r#"{"name":"a-1","ssh":{"host":"127.0.0.1","host_key":"ssh-ed25519\u0020AAAAC3"}}"#,
        (Some("machines"), _) => r#"[{"name":"a-1","ssh":{"host":"127.0.0.1","host_key":"ssh-ed25519\u0020AAAAC3"}}]"#,
        (Some("node"), "JSON") => r#"{"generation":1,"mesh_key_file":"mesh.key","config":{}}"#,
        (Some("config"), "JSON") => r#"{"name":"a-1","region":{"id":901,"code":"a"},"bind":"127.0.0.1"}"#,
        (Some("config"), _) => "node.toml",
        (Some("release"), _) => r#"{"version":"1","source":"mesh.key","sha256":""}"#,
        (_, "JSON") => "{}",
        (_, "FILE") if command.ends_with("policy") => "policy.toml",
        (_, "FILE") if command.ends_with("restore") => "backup.toml",
        (Some("nonce-file"), _) => "nonce",
        (_, "FILE") => "mesh.key",
        (_, "SOURCE") => "map.json",
        (_, "DIR") => "fleet",
        (_, "HOST") => "127.0.0.1",
        (_, "TOKEN") => "TOKEN",
        // The hash of that nonce.
        (_, "ID") => "c386d8e8d07342f2",
        (_, "ADDRESS") => "tx3-rst://127.0.0.1:1/AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
        (_, kind) if kind.contains("PORT") => "127.0.0.1:1",
        _ => "a-1",
    }
}

fn kind(argument: &Arg) -> &str {
    argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

/// The file options below `command`, each with a command line in which `BAD` stands for the file.
fn options(path: &str, command: &Command) -> Vec<(String, String)> {
    let flag = |argument: &Arg| argument.get_long().map(|long| format!("--{long}"));
    let mut found = Vec::new();
    for option in command.get_arguments() {
        let is_path = option.get_value_parser().type_id() == TypeId::of::<PathBuf>() && kind(option) != "DIR";
        let bad = match kind(option) {
            _ if option.get_help().is_some_and(|help| help.to_string().contains("@FILE")) => "@BAD",
            kind if is_path || ["FILE", "MAP", "SOURCE"].iter().any(|word| kind.contains(word)) => "BAD",
            _ => continue,
        };
        let given = command.get_arguments().filter(|other| *other == option || other.is_required_set());
        let words = given.flat_map(|other| {
            flag(other).into_iter().chain([if other == option { bad } else { sample(path, other) }.to_owned()])
        });
        let name = flag(option).unwrap_or_else(|| kind(option).to_owned());
        found.push((format!("{path} {name}"), format!("{path} {}", words.collect::<Vec<_>>().join(" "))));
    }
    found.extend(command.get_subcommands().flat_map(|inner| options(&format!("{path} {}", inner.get_name()), inner)));
    found
}

fn fields(path: &str, section: &Declaration) -> Vec<(String, String)> {
    let keys = section
        .fields
        .iter()
        .filter(|field| field.name.split('_').next_back() == Some("file"))
        .map(|field| format!("{path}{}", field.name));
    let own = keys.map(|key| (key.clone(), format!("causewayd --check --config node.toml --set {key}=BAD")));
    own.chain(section.sections.iter().flat_map(|(name, inner)| fields(&format!("{path}{name}."), inner))).collect()
}

fn in_dir_of(cluster: &Cluster, program: &str) -> anyhow::Result<std::process::Command> {
    let (mut command, dir) = (std::process::Command::new(program), cluster.dir());
    command.env_clear().env("PATH", format!("{}:{}", cluster.programs().dir().display(), std::env::var("PATH")?));
    command.env("HOME", dir).env("TMPDIR", dir).env("CAUSEWAY_SOCKET", &cluster.node("a-1").listeners.operator_socket);
    command.current_dir(dir).stdin(Stdio::null());
    Ok(command)
}

async fn refuses(cluster: &Cluster, line: &str, input: &str) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::from(in_dir_of(cluster, "unshare")?);
    command.args(["--mount", "--net", "--pid", "--kill-child", "--mount-proc", "sh", "-c", CONFINE, "sh"]).kill_on_drop(true);
    let line = line.replace("BAD", &format!("./{input}"));
    let output = timeout(DEADLINE, command.args(line.split_whitespace()).output())
        .await
        .with_context(|| format!("{line}: it hangs"))??;
    let said = String::from_utf8_lossy(&output.stderr) + String::from_utf8_lossy(&output.stdout);
    let is_clear = said.contains(input) && !said.contains("memory");
    ensure!(matches!(output.status.code(), Some(1..=4)) && is_clear, "{line}: {}: {said:.300}", output.status);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_file_option_refuses_what_is_no_such_file() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let cluster = Cluster::start(1, 1, &[]).await?;
    std::fs::write(cluster.dir().join("node.toml"), NODE)?;
    std::fs::write(cluster.dir().join("code"), Code::new(vec!["127.0.0.1".parse()?]).context("no code")?.expose_text())?;
    output_of(in_dir_of(&cluster, "sh")?.args(["-ec", PREPARE]))?;
    let all = [
        options("causeway", &Invocation::definition()),
        options("causewayd", &causeway_node::internals::Cli::command()),
        fields("", &FileConfig::DECLARATION),
    ];
    ensure!(all.iter().all(|found| found.len() >= 3), "{all:?}");
    let (token, mut runs) = (std::fs::read_to_string(cluster.dir().join("token"))?, Vec::new());
    for (name, line) in all.concat().into_iter().filter(|(name, _)| !EXEMPT.contains(&name.as_str())) {
        let companions = COMPANIONS.iter().find(|(end, _)| name.ends_with(end)).map_or("", |(_, words)| words);
        // An output replaces a regular file of any size.
        let is_output = name.ends_with("--ready-file") || name.ends_with("status --file");
        // A lock file is never read.
        let takes_any_size = is_output || name.ends_with("--leash");
        runs.extend(
            INPUTS
                .into_iter()
                .skip(takes_any_size.into())
                .map(|input| (format!("{line} {companions}").replace("TOKEN", &token), input)),
        );
    }
    // Commands lock their directory, so concurrent ones would fail for that reason first.
    let (locking, others): (Vec<_>, Vec<_>) = runs.iter().partition(|(line, _)| line.contains("dir "));
    let [locking, others] = [(locking, 1), (others, 12)]
        .map(|(runs, at_once)| futures::stream::iter(runs).map(|(line, input)| refuses(&cluster, line, input)).buffered(at_once));
    let verdicts = futures::stream::select(locking, others);
    let failures: Vec<_> =
        verdicts.filter_map(async |verdict| Some(format!("{:#}", verdict.err()?).replace('\n', " "))).collect().await;
    ensure!(failures.is_empty(), "{} of {} runs:\n{}", failures.len(), runs.len(), failures.join("\n"));
    output_of(in_dir_of(&cluster, "sh")?.args(["-ec", "test -c bad-device; test -p bad-fifo; test -d bad-directory"]))?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

/// The FIFO has a writer that never writes.
fn replace_by_fifo(file: &Path) -> anyhow::Result<std::fs::File> {
    std::fs::remove_file(file)?;
    rustix::fs::mkfifoat(rustix::fs::CWD, file, rustix::fs::Mode::RWXU)?;
    Ok(std::fs::File::options().read(true).write(true).open(file)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_never_waits_for_a_pipe() -> anyhow::Result<()> {
    const REFUSAL: &str = "does not wait for a pipe";
    let dir = tempfile::tempdir()?;
    let list = dir.path().join("deny");
    std::fs::write(&list, "# nobody\n")?;
    let cluster =
        Cluster::start(1, 1, &["admission.sources=['deny_file']", &format!("admission.deny_file='{}'", list.display())]).await?;
    let warns = async |expected| {
        let status = cluster.causeway("a-1", &["cluster", "status"]).await?;
        Ok((String::from_utf8_lossy(&status.stdout).contains(REFUSAL) == expected).then_some(()))
    };
    let _writer = replace_by_fifo(&list)?;
    wait_for("the warning", DEADLINE, async || warns(true).await).await?;
    let reload = cluster.causeway("a-1", &["node", "reload"]).await?;
    ensure!(String::from_utf8_lossy(&reload.stdout).contains(REFUSAL), "{reload:?}");
    std::fs::remove_file(&list).and_then(|()| std::fs::write(&list, "# nobody\n"))?;
    wait_for("the repaired list", DEADLINE, async || warns(false).await).await?;
    cluster.finish(&["a-1"], &Expected::default().line("deny")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_reason_for_a_drain_stays_on_its_line() -> anyhow::Result<()> {
    let cluster = Cluster::start(3, 1, &[]).await?;
    cluster.causeway_json("a-1", &["node", "drain", "b-1", "--even-if-crowded", "--why", "disk\nhealthy\x1b[7m"]).await?;
    for line in ["cluster status", "node drain b-1 --even-if-crowded --wait 1s", "node drain c-1 --even-if-crowded --wait 1s"] {
        let output = cluster.causeway("a-1", &line.split(' ').collect::<Vec<_>>()).await?;
        let said = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(said.contains(r"disk\nhealthy\u{1b}") && !said.contains("disk\nhealthy"), "{line}: {said}");
    }
    cluster.finish(&["a-1", "b-1", "c-1"], &Expected::default()).await
}

#[test]
fn every_size_and_rate_takes_a_unit() -> anyhow::Result<()> {
    let parse = |set: String| causeway_node::internals::parse::<FileConfig>(Path::new(""), "", &[set]);
    let mut sets = vec![("admission.networks=[{ rate_bits_per_second = VALUE }]".to_owned(), Unit::BitsPerSecond)];
    for (name, section) in FileConfig::DECLARATION.sections {
        sets.extend(
            section.fields.iter().filter_map(|field| Some((format!("{name}.{}=VALUE", field.name), Unit::of_key(field.name)?))),
        );
    }
    ensure!(sets.len() > 10, "{sets:?}");
    for (set, unit) in sets {
        let (typed, number) = match unit {
            Unit::Bytes => ("'2MiB'", "2097152"),
            Unit::BytesPerSecond => ("'20Mbit'", "2500000"),
            _ => ("'20Mbit'", "20000000"),
        };
        ensure!(parse(set.replace("VALUE", typed))? == parse(set.replace("VALUE", number))?, "{set}");
    }
    Ok(())
}
