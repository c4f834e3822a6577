//! `receive` into a destination that exists: it works or is refused before the first byte, and received data is kept.
//!
//! Each case has a mount namespace and a file system of its own. The receiver is root without capabilities, so permissions apply.

use causeway_tests_integration::cutting_proxy::{CuttingProxy, Faults};
use causeway_tests_integration::netns;

use super::*;

const SOURCE: &str = "mkdir -p data/sub data/empty data/.0.causeway-part && echo a > data/a && echo b > data/sub/b \
                      && echo c > data/.0.causeway-part/lock && ln -s a data/link && head -c 2000000 /dev/urandom > data/large";
const MERGE: &str = "--to srv --overwrite";
const ARRIVED: &str = "diff -r --no-dereference ../data srv/data";
const ALL_KEPT: &str = "2.0 MB, resumed at 2.0 MB";

struct Site {
    cluster: Cluster,
    proxy: CuttingProxy,
    user: User,
}

impl Site {
    async fn start() -> anyhow::Result<Option<Self>> {
        if !netns::is_available() {
            return Ok(None);
        }
        let cluster = Cluster::start(1, 1, &[]).await?;
        let proxy = CuttingProxy::start(ANY_PORT, cluster.node("a-1").listeners.derp.parse()?, Faults::default(), 0).await?;
        let user = User::new(cluster.dir(), "user")?;
        user.login(&invite(&cluster, "user", Some(&proxy.address().to_string())).await?).await?;
        succeeded(&user.prepare(std::process::Command::new("sh")).args(["-c", SOURCE]).output().await?)?;
        Ok(Some(Self { cluster, proxy, user }))
    }

    /// Runs `setup` beside the empty directories `srv/data` and `other`, and starts `send` with `arguments`.
    async fn case(&self, arguments: &str, setup: &str) -> anyhow::Result<Case<'_>> {
        println!("case: {setup}");
        let script =
            "mkdir -p disk && mount -t tmpfs -o mode=755 tmpfs disk && cd disk && mkdir -p srv/data other && echo $$ && exec cat";
        let holder = self.user.prepare(std::process::Command::new("unshare")).args(["-m", "sh", "-c", script]).spawn()?;
        let (_holder, pid) = started(holder).await?;
        let (sender, code) = self.send(arguments).await?;
        let case = Case { user: &self.user, _holder, pid, sender, code };
        case.run(setup).await?;
        Ok(case)
    }

    async fn send(&self, arguments: &str) -> anyhow::Result<(Child, String)> {
        self.user.start(&["send"].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>()).await
    }

    async fn finish(self) -> anyhow::Result<()> {
        self.cluster.finish(&["a-1"], &Expected::default()).await
    }
}

struct Case<'a> {
    user: &'a User,
    _holder: Child,
    pid: String,
    sender: Child,
    code: String,
}

impl Case<'_> {
    fn enter(&self) -> Command {
        let mut command = self.user.prepare(std::process::Command::new("nsenter"));
        command.args(["--target", &self.pid, "--mount", "--wd"]);
        command
    }

    async fn run(&self, script: &str) -> anyhow::Result<Vec<u8>> {
        let output = self.enter().args(["sh", "-ec", script]).output().await?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(output.stdout)
    }

    fn receive(&self, arguments: &str) -> anyhow::Result<Child> {
        let mut command = self.enter();
        command.args(["setpriv", "--groups=100", "--bounding-set=-all", "--inh-caps=-all"]).arg(self.user.programs.causeway());
        Ok(command.args(["receive", &self.code]).args(arguments.split(' ')).spawn()?)
    }

    /// Checks that nothing changes, and that the sender is informed. Returns the commands and options that the receiver suggests.
    async fn is_refused(&mut self, code: i32, message: &str) -> anyhow::Result<Vec<String>> {
        let list = "find . -printf '%p %y %m %i\\n' | sort";
        let before = self.run(list).await?;
        let output = finished(self.receive(MERGE)?).await?;
        print!("{}", errors(&output));
        failed_with(&output, message)?;
        ensure!(output.status.code() == Some(code), "{output:?}");
        ensure!(self.run(list).await? == before, "the destination has changed");
        announces(&mut self.sender, "the peer closed the connection").await?;
        // On a slow machine, a progress message that quotes a command precedes the refusal.
        let refusal: String = errors(&output).lines().filter(|line| !line.contains("waiting for")).collect();
        Ok(refusal.split('`').skip(1).step_by(2).map(str::to_owned).collect())
    }

    /// Checks that both ends succeed, that the receiver prints `message`, and that no staging directory is left.
    async fn completes(&mut self, arguments: &str, message: &str) -> anyhow::Result<()> {
        let output = finished(self.receive(arguments)?).await?;
        succeeded(&output)?;
        ensure!((errors(&output) + &String::from_utf8_lossy(&output.stdout)).contains(message), "no `{message}`: {output:?}");
        ensure!(timeout(DEADLINE, self.sender.wait()).await??.success(), "the sender has failed");
        self.run("! find . -name '*.causeway-part' ! -name '.0.*' | grep .").await.map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_merged_wherever_it_can_be_written() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else { return Ok(()) };
    let partial =
        "mkdir -p srv/data.causeway-part/data/data; head -c 1000000 ../data/large > srv/data.causeway-part/data/data/large";
    for (setup, message) in [
        ("mount -t tmpfs -o size=64k tmpfs srv; mkdir srv/data; mount -t tmpfs -o mode=700 tmpfs srv/data", "received"),
        ("mount --bind other srv/data", "received"),
        ("chown 1 srv", "received"),
        ("chown 1 srv; chmod 1733 srv", "received"),
        ("mkdir -m 555 srv/data/sub", "received"),
        ("mkdir srv/data/empty; mount --bind -o ro other srv/data/empty", "received"),
        ("touch srv/data/sub srv/data/link", "received"),
        ("rm -r srv; ln -s other srv", "received"),
        ("ln -s ../../other srv/data/link", "replaced the symbolic link data/link, which pointed to ../../other"),
        (&format!("{partial}-of-another-sender"), "removing 1.0 MB of an earlier download"),
        // As release 0.3.0 leaves it.
        (&format!("{partial}; mount --bind other srv/data"), "resumed at 1.0 MB"),
        // As a receiver leaves it that is killed while it moves the files.
        ("mkdir -p srv/data.causeway-part/data; touch srv/data.causeway-part/placing; cp -a ../data srv", ALL_KEPT),
    ] {
        let mut case = site.case("data", setup).await?;
        case.completes(MERGE, message).await?;
        case.run(ARRIVED).await?;
        ensure!(
            case.run("stat -c '%a %y' srv/data").await? == case.run("stat -c '%a %y' ../data").await?,
            "the attributes differ"
        );
    }
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_obstacle_is_refused_at_once_and_the_code_works_after_the_remedy() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else { return Ok(()) };
    for (setup, code, message, remedy) in [
        ("mount --bind -o ro other srv/data", 1, "mount it read-write", "mount -o remount,bind,rw srv/data"),
        ("mount -t tmpfs -o size=1m tmpfs srv/data", 1, "not enough disk space", "mount -o remount,size=3m srv/data"),
        // The bytes would fit, but not their blocks.
        ("mount -t tmpfs -o size=1964k tmpfs srv/data", 1, "not enough disk space", "mount -o remount,size=3m srv/data"),
        ("mkdir srv/data/sub; mount --bind other srv/data/sub", 1, "srv/data/sub is on another mount", "umount srv/data/sub"),
        ("touch file srv/data/a; mount --bind file srv/data/a", 1, "as a mount point", "umount srv/data/a"),
        ("rmdir srv/data; chown 1 srv", 1, "cannot write to srv: Permission denied", "chmod 777 srv"),
        ("mkdir srv/data/sub; chown 1 srv/data/sub", 1, "cannot write to srv/data/sub:", "chmod 777 srv/data/sub"),
        ("mkdir -m 700 srv/data/sub; chown 1 srv/data/sub", 1, "cannot write to srv/data/sub:", "chmod 777 srv/data/sub"),
        ("touch srv/data/a; chown -R 1 srv/data; chmod 1777 srv/data", 1, "sticky directory", "rm srv/data/a"),
        ("rmdir srv/data; ln -s nowhere srv/data", 2, "symbolic link to nowhere", "rm srv/data"),
        ("ln -s ../../other srv/data/sub", 2, "srv/data/sub already exists as a symbolic link", "rm srv/data/sub"),
        ("ln -s ../../other/a srv/data/a", 2, "srv/data/a already exists as a symbolic link", "rm srv/data/a"),
        ("mkdir srv/data/a srv/data/link", 1, "srv/data/a already exists as a directory", "rmdir srv/data/a srv/data/link"),
        ("mkfifo srv/data/a", 1, "special file", "rm srv/data/a"),
        ("mknod srv/data/sub c 0 0", 1, "special file", "rm srv/data/sub"),
    ] {
        let mut case = site.case("data", setup).await?;
        case.is_refused(code, message).await?;
        case.run(remedy).await?;
        case.completes(MERGE, "2.0 MB, in").await?;
        case.run(ARRIVED).await?;
    }
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_printed_options_lead_into_a_nested_mount_and_to_where_a_link_points() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else { return Ok(()) };
    let mut case = site.case("data", "mkdir srv/data/sub; mount -t tmpfs tmpfs srv/data/sub").await?;
    let options = case.is_refused(1, "two transfers").await?;
    (case.sender, case.code) = site.send(&format!("data {}", options[0])).await?;
    case.completes(MERGE, "received").await?;
    (case.sender, case.code) = site.send("data/sub").await?;
    case.completes(&options[1], "received").await?;
    case.run(&format!("{ARRIVED}; test -k srv/data/sub")).await?;

    for (sent, setup, check) in [
        ("data", "mv srv/data other; ln -s ../other/data srv", "test -L srv/data; diff -r ../data other/data"),
        ("data", "rmdir srv/data; ln -s ../other srv/data", "test -L srv/data; diff -r ../data other/data"),
        ("data/a", "touch other/real; ln -s ../other/real srv/a", "test -L srv/a; cmp ../data/a other/real"),
    ] {
        let mut case = site.case(sent, setup).await?;
        let options = case.is_refused(2, "symbolic link").await?;
        case.completes(&options[0], "received").await?;
        case.run(check).await?;
    }

    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_that_to_names_is_replaced_and_its_target_stays() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else { return Ok(()) };
    for (sent, link) in [
        ("data/a", "ln -s real latest"),
        ("data/a", "ln -s real latest; chown -h 1 latest"),
        ("data/a", "ln -s nowhere latest"),
        ("data", "ln -s real latest"),
    ] {
        let mut case = site.case(sent, &format!("echo old >real; {link}")).await?;
        failed_with(&finished(case.receive("--to latest")?).await?, "add --overwrite")?;
        case.completes("--to latest --overwrite", "replaced the symbolic link latest").await?;
        case.run(&format!("test ! -L latest; diff -r ../{sent} latest; grep -x old real; test ! -e nowhere")).await?;
    }
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_changes_during_the_transfer_costs_no_data() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else { return Ok(()) };
    for (setup, arguments, change, remedy) in [
        ("rmdir srv/data", "--to srv", "mkdir srv/data", ""),
        ("rm -r srv", "--to srv", "mkdir srv", ""),
        ("", MERGE, "ln -s ../../other srv/data/sub", "rmdir other; rm srv/data/sub"),
        ("", MERGE, "mount -t tmpfs tmpfs srv/data", ""),
        ("", MERGE, "chown 1 srv/data", "chmod 777 srv/data"),
        ("chown 1 srv", MERGE, "mkfifo srv/data/large", "rm srv/data/large; chown 0 srv"),
    ] {
        let mut case = site.case("data", setup).await?;
        site.proxy.limit(Some(200_000));
        let receiver = case.receive(arguments)?;
        wait_for("data to arrive", DEADLINE, async || Ok(case.run("find . -name large -size +0 | grep .").await.ok())).await?;
        case.run(change).await?;
        site.proxy.limit(None);
        let output = finished(receiver).await?;
        print!("{}", errors(&output));
        failed_with(&output, "the received data is kept in")?;
        case.run(remedy).await?;
        case.completes(MERGE, ALL_KEPT).await?;
        case.run(ARRIVED).await?;
    }
    site.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_directory_keeps_its_group_and_a_namesake_of_the_staging_directory_its_files() -> anyhow::Result<()> {
    let Some(site) = Site::start().await? else { return Ok(()) };
    let case = site.case("data", "chgrp 100 srv/data; chmod g+s srv/data; mkdir -p srv/data.causeway-part/mine").await?;
    succeeded(&finished(case.receive(MERGE)?).await?)?;
    case.run(ARRIVED).await?;
    case.run("test -d srv/data.causeway-part/mine; ! find srv/data ! -gid 100 -o -type d ! -perm -2000 | grep .").await?;
    site.finish().await
}
