//! `causewayd --check`: finds the problems that would make a start fail, without starting the node.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use causeway_client::Trust;
use causeway_control::discovery::SeedFile;
use causeway_control::{check_data_dir, check_raft_files};
use causeway_proto::key::NodePrivate;
use rustix::fs::{Access, access};

use super::settings::Config;
use super::{disk, reach, record};
use crate::admin::operator::server::OperatorSocket;
use crate::base::config::{ConfigError, Listening, Problem};
use crate::base::lifecycle::clock::wall_clock;
use crate::base::telemetry::collector::{self, Collector};
use crate::base::telemetry::config::METRICS_LISTEN;
use crate::base::telemetry::logs;
use crate::server::admission::config::AdmissionSource;
use crate::server::certificates::config::Tls;
use crate::server::certificates::{CertificateError, ServerCertificate, self_signed};
use crate::server::listener::socket;
use crate::server::listener::tcp::BindError;

/// Checks everything that a start needs from this machine, and leaves nothing behind.
///
/// Returns warnings: problems that depend on the time or the user, such as a port in use, and valid but unlikely settings.
pub(crate) fn run(path: &Path, config: &Config) -> Result<Vec<Problem>, ConfigError> {
    let mut found = Findings::default();
    found.certificate(config);
    found.directories(config);
    found.listeners(config);
    found.lists(config);
    found.doubts.extend(config.admission.unusable_files().cloned());
    found.keys(config);
    found.doubts.extend(reach::undialable_mesh_address(config));
    let open_listener = config.tx3.as_ref().and_then(|tx3| tx3.warning(config.admission.is_open()));
    found.doubts.extend(open_listener.map(|warning| Problem::new("tx3.listen", warning)));
    found.doubts.extend(logs::fault(&config.log.filter).map(|fault| Problem::new("log.filter", fault)));
    found.doubts.extend(collector::warnings(config.otlp.as_ref()));
    if let Some(otlp) = &config.otlp {
        found.problems.extend(Collector::load(otlp).err());
    }
    if let Some(file) = &config.discovery.file {
        found.wrong("discovery.file", SeedFile::check(file).map_err(|why| format!("{}: {why}", file.display())));
    }
    if found.problems.is_empty() { Ok(found.doubts) } else { Err(ConfigError::new(path, found.problems)) }
}

#[derive(Default)]
struct Findings {
    problems: Vec<Problem>,
    doubts: Vec<Problem>,
}

impl Findings {
    /// Records the error of `result`, if any. `field` may be empty if the message names it.
    fn wrong(&mut self, field: &str, result: Result<(), impl ToString>) {
        self.problems.extend(result.err().map(|error| Problem::new(field, error.to_string())));
    }

    fn certificate(&mut self, config: &Config) {
        match &config.tls {
            Tls::Files { .. } => {
                let names = record::certificate_names(&config.advertise);
                // Use a random server key, which has no bearing on whether the files are valid.
                let key = NodePrivate::generate().public();
                self.wrong("", ServerCertificate::load(&config.tls, &names, &key, wall_clock()).map(drop));
            }
            Tls::Acme(acme) => {
                if let Some(file) = &acme.ca_file {
                    self.wrong("tls.acme.ca_file", Trust::ca_file(file).map(drop));
                }
            }
            Tls::SelfSigned { file } => match self_signed::check(file) {
                Err(CertificateError::Read { field, path, source }) if source.kind() == io::ErrorKind::PermissionDenied => {
                    self.doubts.push(Problem::new(field, format!("{}: {source}", path.display())));
                }
                checked => self.wrong("", checked),
            },
        }
    }

    fn directories(&mut self, config: &Config) {
        let data_dir = &config.node.data_dir;
        let without_raft = check_raft_files(data_dir);
        // A node that has run before can start on a full or read-only disk, and creates its other files later.
        let is_disk_faulty = without_raft.is_some() && disk::refuses_writes(data_dir);
        if is_disk_faulty || self.directory("data_dir", data_dir) {
            self.wrong("data_dir", check_data_dir(data_dir, &config.node.name));
            self.doubts.extend(without_raft.map(|why| Problem::new("data_dir", why)));
        }
        if let Some(file) = config.derp.server_key_file.as_ref().filter(|file| !file.exists()) {
            if file.is_symlink() {
                let problem = format!("{}: dangling symbolic link", file.display());
                self.problems.push(Problem::new("derp.server_key_file", problem));
            }
            self.directory("derp.server_key_file", file.parent().unwrap_or(file));
        }
        if let Some(dir) = config.operator.socket.parent().filter(|dir| dir != data_dir && !is_disk_faulty) {
            self.directory("operator.socket", dir);
        }
        self.wrong("", OperatorSocket::check(&config.operator.socket));
        if let Tls::Acme(acme) = &config.tls
            && !is_disk_faulty
        {
            self.directory("tls.acme.cache_dir", &acme.cache_dir);
        }
    }

    /// Checks that `dir` is usable, and returns whether it is.
    fn directory(&mut self, field: &str, dir: &Path) -> bool {
        let Err(error) = can_be_used(dir) else { return true };
        let by_this_user = error.kind() == io::ErrorKind::PermissionDenied;
        let problem = Problem::new(field, format!("{}: cannot be created or written: {error}", dir.display()));
        if by_this_user {
            self.doubts.push(problem)
        } else {
            self.problems.push(problem)
        }
        false
    }

    fn lists(&mut self, config: &Config) {
        let named = config.admission.networks.named.iter().enumerate();
        let named = named.flat_map(|(index, network)| {
            network.sources.iter().map(move |source| (format!("admission.networks[{index}]"), source))
        });
        for (at, source) in config.admission.sources.iter().map(|source| ("admission".to_owned(), source)).chain(named) {
            if let AdmissionSource::AllowFile(list) = source {
                let nobody =
                    || list.is_empty().then(|| format!("{}: lists no keys, so no client can log in", list.path().display()));
                let fault = nobody().or_else(|| list.warning());
                let doubts = fault.into_iter().chain(list.remarks());
                self.doubts.extend(doubts.map(|doubt| Problem::new(format!("{at}.allow_file"), doubt)));
            } else if let AdmissionSource::DenyFile(list) = source {
                self.doubts.extend(list.remarks().into_iter().map(|doubt| Problem::new(format!("{at}.deny_file"), doubt)));
            }
        }
    }

    /// Checks that the two mesh keys differ. The DERP mesh key is sent to every derper that the node dials, and the
    /// fleet's key grants access to the whole fleet.
    fn keys(&mut self, config: &Config) {
        if config.derp_mesh.as_ref().is_some_and(|mesh| mesh.key == config.node.mesh_key) {
            let problem =
                "is the same as the fleet's mesh key, which this would disclose to every derper: generate a separate key";
            self.doubts.push(Problem::new("derp_mesh.key_file", problem));
        }
    }

    fn listeners(&mut self, config: &Config) {
        for Listening { field, address, kind } in config.listeners.iter().copied() {
            let Err(error) = socket::try_bind(address, kind) else { continue };
            let kind = error.kind();
            if kind == io::ErrorKind::AddrInUse && address == METRICS_LISTEN {
                // This is no problem, because the node falls back to another port for metrics.
                continue;
            }
            let problem = Problem::new("", BindError::new(field, address, error).to_string());
            match kind {
                io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied => self.doubts.push(problem),
                _ => self.problems.push(problem),
            }
        }
    }
}

/// Checks that a directory is writable, or can be created.
fn can_be_used(dir: &Path) -> io::Result<()> {
    let missing = dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).last();
    let Some(missing) = missing else {
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        if !dir.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        return Ok(access(dir, Access::WRITE_OK | Access::EXEC_OK)?);
    };
    DirBuilder::new().mode(0o700).create(missing)?;
    // If another program has put something into it meanwhile, the directory stays.
    drop(fs::remove_dir(missing));
    Ok(())
}
