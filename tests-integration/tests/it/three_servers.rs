//! The page `docs/operations/discovery.md`, done as it says: its files written, its commands typed on hosts with a network and folders of their
//! own, what they print held against what the page shows, and stock clients at the end.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_ops::internals::leash;
use causeway_test_support::fixture;
use causeway_tests_integration::cluster::{PROBES, wait_for};
use causeway_tests_integration::files::write_program;
use causeway_tests_integration::netns::{self, Host, Network};
use causeway_tests_integration::programs::{Programs, repository};

/// The page's admission source, which the site does not have.
const HEADSCALE: &str = "sources = [\"verify_url\"]\nverify_url = \"https://hs.example.com/verify\"";
const SERVERS: [&str; 3] = ["fra", "nyc", "sin"];

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Folders that each host has for itself, below one of its own.
const FOLDERS: [&str; 3] = ["/etc", "/var/lib", "/root"];

/// A command of the page is answered by then, and a node has ended.
const DEADLINE: Duration = Duration::from_secs(60);

/// There is no SSH between hosts of a test; their folders lie side by side.
const SCP: &str = r#"#!/bin/sh -e
host=${3%%.*} path=${3#*:}
cp "$1" "$2" "$SITE/$host$path"
"#;

/// Does what the package's unit says, and waits for the node as a person's next command comes later. The nodes end with the test, which holds the leash.
const SYSTEMCTL: &str = r#"#!/bin/sh -e
[ "$*" = "enable --now causeway" ]
command=$(sed -n 's#^ExecStart=/usr/bin/##p' "$UNIT")
setsid $command --leash "$SITE/leash" --ready-file /root/ready.json >/root/log 2>&1 </dev/null &
until [ -e /root/ready.json ]; do
  kill -0 $! 2>/dev/null || { cat /root/log >&2; exit 1; }
  sleep 0.05
done
"#;

/// A block of a page, in fences.
pub(crate) enum Block {
    /// A file with its path.
    File(PathBuf, String),
    /// A command typed on one host or on `all`, and what the page shows of its output.
    Command { host: String, command: String, shown: Vec<String> },
}

/// What a page has in fences. `prompts` are the hosts on which it types.
pub(crate) fn blocks(page: &str, prompts: &[&str]) -> anyhow::Result<Vec<Block>> {
    let mut blocks = Vec::new();
    let mut fences = page.split("\n```");
    fences.next();
    while let Some(fence) = fences.next() {
        fences.next().context("a fence is open")?;
        let (language, text) = fence.split_once('\n').context("an empty fence")?;
        if language != "console" {
            let first = text.lines().next().unwrap_or_default();
            let path = first.strip_prefix("# ").filter(|path| !path.contains(' '));
            blocks.extend(path.map(|path| Block::File(path.into(), format!("{text}\n"))));
            continue;
        }
        for line in text.lines() {
            let typed = line.split_once("# ").filter(|(host, _)| prompts.contains(host));
            match (typed, blocks.last_mut()) {
                (Some((host, command)), _) => {
                    blocks.push(Block::Command { host: host.to_owned(), command: command.to_owned(), shown: Vec::new() });
                }
                (None, Some(Block::Command { shown, .. })) => shown.push(line.to_owned()),
                (None, _) => anyhow::bail!("output without a command: {line}"),
            }
        }
    }
    Ok(blocks)
}

/// A line without what differs from fleet to fleet: which server is first or leads, numbers, ids, the commit, and how wide columns are.
pub(crate) fn outline(line: &str) -> String {
    let word = |word: &str| {
        if word.strip_prefix(VERSION).is_some_and(|commit| commit.is_empty() || commit.starts_with('+')) {
            return "VERSION".to_owned();
        }
        if word.len() >= 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return "ID".to_owned();
        }
        // A new node's first probe may still be under way.
        let word = if word == "unverified" { "verified" } else { word };
        let word = SERVERS.iter().fold(word.to_owned(), |word, server| word.replace(server, "SERVER"));
        let mut outline = String::new();
        for c in word.chars().map(|c| if c.is_ascii_digit() { '0' } else { c }) {
            if !(c == '0' && outline.ends_with('0')) {
                outline.push(c);
            }
        }
        outline
    };
    line.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
}

/// The hosts, with their folders in one directory.
struct Site {
    hosts: BTreeMap<&'static str, Host>,
    dir: tempfile::TempDir,
    _network: Network,
}

impl Site {
    fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut network = Network::new(1)?;
        let (mut hosts, mut names) = (BTreeMap::new(), "127.0.0.1 localhost\n".to_owned());
        for name in SERVERS.into_iter().chain(["laptop"]) {
            let (host, address): (Host, Ipv4Addr) = network.neighbour()?;
            names.push_str(&format!("{address} {name}.relay.example\n"));
            hosts.insert(name, host);
        }
        let site = Self { hosts, dir, _network: network };
        for name in site.hosts.keys() {
            for folder in FOLDERS {
                fs::create_dir_all(site.path(name, folder))?;
            }
            fs::create_dir_all(site.path(name, "/etc/causeway"))?;
            fs::write(site.path(name, "/etc/hosts"), &names)?;
        }
        let programs = site.dir.path().join("bin");
        fs::create_dir(&programs)?;
        for (name, script) in [("scp", SCP), ("systemctl", SYSTEMCTL)] {
            write_program(&programs.join(name), script)?;
        }
        for program in [Programs::get()?.causeway(), Programs::get()?.causewayd()] {
            std::os::unix::fs::symlink(&program, programs.join(program.file_name().context("a name")?))?;
        }
        Ok(site)
    }

    /// Where a file of a host lies.
    fn path(&self, host: &str, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.dir.path().join(host).join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Types `command` on `host`.
    async fn run(&self, host: &str, command: &str) -> anyhow::Result<Output> {
        let site = self.dir.path().to_str().context("path")?;
        let mounts = FOLDERS.map(|folder| format!("mount --bind {site}/{host}{folder} {folder} && ")).concat();
        let script = format!("{mounts}mount --bind {site}/bin /usr/local/bin && cd /root && exec sh -c \"$0\"");
        let mut typed = self.hosts[host].command("unshare");
        typed.args(["--mount", "sh", "-c", &script, command]).env("SITE", site).env("HOME", "/root").stdin(Stdio::null());
        typed.env("UNIT", repository().join("ops/systemd/causeway.service"));
        typed.env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin").envs(PROBES);
        let output = tokio::process::Command::from(typed).kill_on_drop(true).output();
        tokio::time::timeout(DEADLINE, output)
            .await
            .with_context(|| format!("{host}# {command}: no end"))?
            .context(command.to_owned())
    }

    /// Types `command` on `host`, which must succeed; tells what it prints if the page shows anything else.
    async fn follow(&self, host: &str, command: &str, shown: &[String]) -> anyhow::Result<Option<String>> {
        let output = self.run(host, command).await?;
        let said = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{host}# {command}\n{said}{errors}{}", output.status);
        let outlines = |lines: &mut dyn Iterator<Item = &str>| {
            let mut outlines: Vec<String> = lines.map(outline).collect();
            outlines.sort();
            outlines
        };
        let (shown, said_lines) = (outlines(&mut shown.iter().map(String::as_str)), outlines(&mut said.lines()));
        Ok((shown != said_lines).then(|| format!("{host}# {command}\n{said}")))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_leads_from_three_fresh_servers_to_a_fleet_that_stock_clients_use() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let site = Site::new()?;
    let stock = fixture("derp-go");
    let holder = leash::hold(&site.dir.path().join("leash"))?;
    let mut otherwise = Vec::new();
    let prompts = [&SERVERS[..], &["all"]].concat();
    for block in blocks(&fs::read_to_string(repository().join("docs/operations/discovery.md"))?, &prompts)? {
        match block {
            Block::File(path, text) => fs::write(site.path("fra", path), text.replace(HEADSCALE, "open = true"))?,
            Block::Command { host, command, shown } if host == "all" => {
                for server in SERVERS {
                    otherwise.extend(site.follow(server, &command, &shown).await?);
                }
            }
            Block::Command { host, command, shown } => otherwise.extend(site.follow(&host, &command, &shown).await?),
        }
    }
    if let Some(stock) = stock {
        fs::copy(site.path("fra", "/root/derpmap.json"), site.path("laptop", "/root/derpmap.json"))?;
        let talk = format!("{} -map derpmap.json -strict two-regions ping", stock.display());
        let output = site.run("laptop", &talk).await?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success() && said.lines().filter(|line| line.starts_with("ok ")).count() == 2, "{said}");
    }
    drop(holder);
    for server in SERVERS {
        let ready = site.path(server, "/root/ready.json");
        wait_for("the node to end", DEADLINE, async || Ok((!ready.exists()).then_some(()))).await?;
    }
    ensure!(otherwise.is_empty(), "the page shows something else than these commands print:\n{}", otherwise.join("\n"));
    Ok(())
}
