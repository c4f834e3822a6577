//! Builds the container image from the programs under test, and runs it with runc.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context as _, ensure};
use causeway_test_support::skip;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::{DEADLINE, wait_for};
use crate::netns::{self, Host};
use crate::programs::{Programs, repository};

/// What debug builds and the base image would bring: the C library and the root certificates.
const OF_THE_HOST: [&str; 3] = ["/lib", "/lib64", "/etc/ssl/certs"];

/// Whether containers, and these other `programs`, can run here. Skips the test if not.
#[must_use]
pub fn is_available(programs: &[&str]) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = |program: &&&str| !std::env::split_paths(&path).any(|dir| dir.join(program).exists());
    let missing = ["buildah", "runc", "setcap"].iter().chain(programs).find(is_missing);
    missing.inspect(|program| skip(format!("{program} is not installed"))).is_none() && netns::is_available()
}

/// Runs `command`, and returns its output.
///
/// # Errors
/// It fails.
pub fn output_of(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("failed to run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// The strings of a JSON array; none for null.
#[must_use]
pub fn strings(array: &Value) -> Vec<String> {
    array.as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The image of `ops/package/Containerfile`, on an empty base.
#[derive(Debug)]
pub struct Image {
    root: PathBuf,
    config: Value,
    dir: TempDir,
}

/// What a Compose service or a pod asks of the runtime.
#[derive(Debug, Clone, Default)]
pub struct Spec {
    /// `None`: the image's.
    pub entrypoint: Option<Vec<String>>,
    /// Follow the entrypoint.
    pub arguments: Vec<String>,
    /// Added to the image's.
    pub environment: BTreeMap<String, String>,
    /// User and group; `None`: the image's.
    pub user: Option<(u32, u32)>,
    /// Such as `NET_BIND_SERVICE`.
    pub capabilities: Vec<String>,
    /// By path in the container: the host's path, and whether it is read-only.
    pub mounts: BTreeMap<String, (PathBuf, bool)>,
}

/// A container with a read-only root and `no-new-privileges`. It is killed on drop.
#[derive(Debug)]
pub struct Container {
    runc: Child,
    bundle: TempDir,
}

impl Image {
    /// # Errors
    /// The build fails.
    pub fn build() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let context = dir.path().join("context");
        output_of(Command::new(repository().join("ops/package/rootfs")).arg(Programs::get()?.dir()).arg(&context))?;
        let buildah = |arguments: &[&str]| {
            let mut command = Command::new("buildah");
            command.args(["--storage-driver=vfs", "--root=storage", "--runroot=run"]).args(arguments);
            output_of(command.current_dir(dir.path())).map(|output| output.trim().to_owned())
        };
        let file = repository().join("ops/package/Containerfile").display().to_string();
        buildah(&["build", "--pull-never", "--build-arg=BASE=scratch", "--file", &file, "--tag=causeway", "context"])?;
        let root = dir.path().join(buildah(&["mount", &buildah(&["from", "--pull-never", "causeway"])?])?);
        let mut inspected: Value = serde_json::from_str(&buildah(&["inspect", "--type=image", "causeway"])?)?;
        Ok(Self { root, config: inspected["OCIv1"]["config"].take(), dir })
    }

    /// The directory of a named volume. A new one takes the owner and mode of `target` in the image, as with Docker.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn volume(&self, name: &str, target: &str) -> anyhow::Result<PathBuf> {
        let (volume, template) = (self.dir.path().join(format!("volume-{name}")), self.root.join(target.trim_start_matches('/')));
        if !volume.exists() && template.exists() {
            output_of(Command::new("cp").arg("-a").arg(template).arg(&volume))?;
        }
        fs::create_dir_all(&volume)?;
        Ok(volume)
    }

    /// The paths at which the image wants a volume.
    pub fn volumes(&self) -> impl Iterator<Item = &String> {
        self.config["Volumes"].as_object().into_iter().flat_map(|volumes| volumes.keys())
    }

    /// Starts a container on the network of `host`.
    ///
    /// # Errors
    /// runc cannot be started.
    pub fn run(&self, spec: &Spec, host: &Host) -> anyhow::Result<Container> {
        let (uid, gid) = match spec.user {
            Some(user) => user,
            None => {
                let (uid, gid) =
                    self.config["User"].as_str().and_then(|user| user.split_once(':')).context("the image's user")?;
                (uid.parse()?, gid.parse()?)
            }
        };
        let bind = |source: &Path, target: &str, is_read_only| json!({"type": "bind", "source": source, "destination": target, "options": ["bind", if is_read_only { "ro" } else { "rw" }]});
        let mut mounts = vec![
            json!({"type": "proc", "destination": "/proc"}),
            json!({"type": "tmpfs", "source": "tmpfs", "destination": "/dev"}),
        ];
        mounts.extend(OF_THE_HOST.iter().filter(|path| Path::new(path).exists()).map(|path| bind(Path::new(path), path, true)));
        mounts.extend(spec.mounts.iter().map(|(target, (source, is_read_only))| bind(source, target, *is_read_only)));
        let mut environment = strings(&self.config["Env"]);
        environment.extend(spec.environment.iter().map(|(name, value)| format!("{name}={value}")));
        let capabilities: Vec<String> = spec.capabilities.iter().map(|name| format!("CAP_{name}")).collect();
        let entrypoint = spec.entrypoint.clone().unwrap_or_else(|| strings(&self.config["Entrypoint"]));
        let process = json!({
            "user": {"uid": uid, "gid": gid}, "args": ([entrypoint, spec.arguments.clone()].concat()), "env": environment, "cwd": "/",
            "noNewPrivileges": true, "capabilities": {"bounding": capabilities, "permitted": capabilities, "effective": capabilities},
        });
        let namespaces = json!([{"type": "pid"}, {"type": "mount"}, {"type": "network", "path": host.namespace()}]);
        let root = json!({"path": self.root, "readonly": true});
        let config = json!({"ociVersion": "1.0.2", "root": root, "process": process, "mounts": mounts, "linux": {"namespaces": namespaces}});
        let bundle = tempfile::Builder::new().prefix("causeway-").tempdir_in(self.dir.path())?;
        fs::write(bundle.path().join("config.json"), config.to_string())?;
        let log = File::create(bundle.path().join("log"))?;
        let runc = runc(bundle.path(), "run").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        Ok(Container { runc, bundle })
    }
}

/// The container is named after its bundle.
fn runc(bundle: &Path, command: &str) -> Command {
    let mut runc = Command::new("runc");
    runc.current_dir(bundle).arg("--root").arg(bundle.join("state")).args(command.split(' ')).args(bundle.file_name());
    runc
}

impl Container {
    /// Runs the command's arguments inside the container.
    #[must_use]
    pub fn exec(&self) -> Command {
        runc(self.bundle.path(), "exec")
    }

    /// Its standard output and error.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.bundle.path().join("log")).unwrap_or_default()
    }

    /// `None` while it runs.
    ///
    /// # Errors
    /// It cannot be waited for.
    pub fn exit_status(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        Ok(self.runc.try_wait()?)
    }

    /// Waits until `command` succeeds inside the container, and returns its output.
    ///
    /// # Errors
    /// The container exits first, or the deadline passes.
    pub async fn until(&mut self, command: &[impl AsRef<std::ffi::OsStr>]) -> anyhow::Result<String> {
        let succeeded = wait_for("a command in the container", DEADLINE, async || {
            ensure!(self.exit_status()?.is_none(), "the container has exited");
            Ok(output_of(self.exec().args(command)).ok())
        });
        succeeded.await.with_context(|| self.log())
    }

    /// Waits for it to exit.
    ///
    /// # Errors
    /// The deadline passes.
    pub async fn exited(&mut self) -> anyhow::Result<ExitStatus> {
        wait_for("the container to exit", DEADLINE, async || self.exit_status()).await.with_context(|| self.log())
    }

    /// Sends SIGTERM, and waits for exit code 0.
    ///
    /// # Errors
    /// It does not exit so.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        output_of(runc(self.bundle.path(), "kill").arg("TERM"))?;
        let status = self.exited().await?;
        ensure!(status.success(), "{status}: {}", self.log());
        Ok(())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        // It may have exited already.
        drop(runc(self.bundle.path(), "delete --force").output());
        drop(self.runc.kill());
        drop(self.runc.wait());
    }
}
