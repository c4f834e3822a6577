//! The node's configuration: one TOML file with `--set` overrides, validated as a whole before any port is bound. This module
//! combines all sections, and has the checks that involve several of them.

mod choices;
mod environment;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod source;
#[cfg(test)]
mod tests;
mod unused;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use causeway_control::{mesh_key_file, policy_file};
use causeway_proto::key::MeshKey;

use crate::admin::{operator, policy, prober};
use crate::base::config::{Check, ConfigError, Files, Listening, RanOpen, Section, section};
use crate::base::{lifecycle, telemetry};
use crate::dataplane::{derp_mesh, limits, mesh};
use crate::ingress;
use crate::server::certificates::config::{AcmeChallenge, Tls};
use crate::server::{admission, certificates, http, listener};

pub(crate) use environment::environment_overrides;
pub(crate) use source::Source;
pub(crate) use source::changed_fields;
pub(super) use source::restart_keys;

/// Declares the struct for the file and the one for the validated configuration, with one line per section.
macro_rules! sections {
    ($(#[doc = $about:literal])* { $($own:tt)* } $($name:ident: $section:ty,)*) => {
        section! {
            $(#[doc = $about])*
            pub struct FileConfig {
                $($own)*
                $([$name]: $section;)*
            }
        }

        /// A valid configuration. Secrets are loaded and redacted in `Debug`.
        #[derive(Debug, Clone)]
        pub(crate) struct Config {
            /// The top-level fields.
            pub node: Node,
            /// The addresses of all listeners.
            pub listeners: Vec<Listening>,
            /// What stays open since an earlier release.
            pub ran_open: RanOpen,
            $(#[doc = concat!("`[", stringify!($name), "]`")] pub $name: <$section as Section>::Settings,)*
        }

        impl FileConfig {
            fn settings(&self, check: &mut Check) -> Config {
                Config {
                    node: self.node(check),
                    $($name: check.section(stringify!($name), &self.$name),)*
                    listeners: std::mem::take(&mut check.listeners),
                    ran_open: check.ran_open,
                }
            }

            /// A copy with its secrets redacted.
            fn redacted(&self) -> Self {
                let mut shown = self.clone();
                $(shown.$name.redact();)*
                shown
            }
        }
    };
}

sections! {
    /// Configuration of a Causeway node (`causewayd --config FILE`). Unknown keys are errors. Each
    /// field shows its default unless it is marked as required or shows an example. `--set
    /// section.field=VALUE` and the variable CAUSEWAYD_SECTION_FIELD override a field, `--print-config`
    /// prints the effective configuration, and `--check` validates it without starting the node.
    {
        /// Node name, unique in the fleet: 1 to 63 characters of a-z, 0-9, `-` and `.`. Required.
        name: String, example: "fra-1";
        /// Directory for the node's identity, epoch and Raft log. Each node needs its own; a second node
        /// started from a copy is detected and refused. Required.
        data_dir: String, example: "/var/lib/causeway";
        /// File with the fleet's mesh key: 64 hex digits, not accessible to other users. All nodes use
        /// the same key. Required, unless the node is standalone or has enrolment.nonce_file.
        mesh_key_file: String, live: true, example: "/etc/causeway/mesh.key";
        /// File with the next mesh key during a rotation (docs/operations/rotation.md). Empty:
        /// mesh_key_file with `.next` appended, if that file exists.
        mesh_key_next_file: String, live: true;
        /// Form a single-node fleet automatically; it can grow later (docs/operations/membership.md).
        /// Otherwise run `causeway cluster init` once to form the fleet.
        standalone: bool = false;
    }
    enrolment: ingress::enrolment::config::EnrolmentSection,
    region: super::sections::RegionSection,
    advertise: listener::advertise::AdvertiseSection,
    derp: ingress::derp::config::DerpSection,
    admission: admission::config::AdmissionSection,
    http: http::config::HttpSection,
    proxy_protocol: ingress::derp::balancers::ProxyProtocolSection,
    own_port: ingress::derp::config::OwnPortSection,
    bootstrap_dns: http::bootstrap_dns::config::BootstrapDnsSection,
    tls: certificates::config::TlsSection,
    stun: ingress::stun::config::StunSection,
    tx3: ingress::tx3::config::Tx3Section,
    turbo: ingress::turbo::config::TurboSection,
    quicpipe: ingress::quicpipe::config::QuicpipeSection,
    mesh: mesh::config::MeshSection,
    derp_mesh: derp_mesh::config::DerpMeshSection,
    discovery: super::sections::DiscoverySection,
    raft: super::sections::Raft,
    operator: operator::config::OperatorSection,
    prober: prober::config::ProberSection,
    metrics: telemetry::config::MetricsSection,
    otlp: telemetry::config::OtlpSection,
    limits: limits::config::Limits,
    runtime: lifecycle::config::RuntimeSection,
    log: telemetry::config::Log,
}

/// The top-level fields of the configuration.
#[derive(Debug, Clone)]
pub(crate) struct Node {
    /// Unique in the fleet.
    pub name: String,
    /// Where the node keeps its identity, epoch and Raft log.
    pub data_dir: PathBuf,
    /// Whether the node forms a single-node fleet by itself.
    pub standalone: bool,
    /// The fleet's secret. Only a standalone node or a machine that awaits enrolment may lack one, and then gets a random key.
    pub mesh_key: MeshKey,
    /// The key that is being rotated in.
    pub mesh_key_next: Option<MeshKey>,
}

impl FileConfig {
    fn check(&self, files: Files) -> Check {
        // On a restart, a broken file of one network must not take the others down.
        let has_run = files.exists(&Path::new(&self.data_dir).join("identity"));
        Check {
            data_dir: PathBuf::from(&self.data_dir),
            host_name: self.advertise.host_name.clone(),
            standalone: self.standalone,
            has_mesh_key: !self.mesh_key_path(files).is_empty(),
            ran_open: self.ran_open(files),
            tolerated: (has_run && !self.admission.networks.is_empty() || self.has_policy(files)).then(Vec::new),
            ..Check::new(files)
        }
    }

    /// Whether the data directory holds a stored copy of the fleet's policy.
    pub(super) fn has_policy(&self, files: Files) -> bool {
        files.exists(&policy_file(Path::new(&self.data_dir)))
    }

    /// A [`Check`] for reading a section that `config` omits because it has no listener.
    pub(super) fn check_for(&self, config: &Config) -> Check {
        Check { data_dir: config.node.data_dir.clone(), ..self.check(Files::Here) }
    }

    fn node(&self, check: &mut Check) -> Node {
        Node {
            name: check.name("name", &self.name),
            data_dir: self.data_dir(check),
            standalone: self.standalone,
            mesh_key: self.mesh_key(check),
            mesh_key_next: self.mesh_key_next(check),
        }
    }

    fn data_dir(&self, check: &mut Check) -> PathBuf {
        let path = PathBuf::from(&self.data_dir);
        if self.data_dir.is_empty() {
            check.wrong("data_dir", "is missing: set the directory for the node's identity and Raft log");
        } else if check.files.exists(&path) && !check.files.is_dir(&path) {
            check.wrong("data_dir", format!("{} is not a directory", self.data_dir));
        }
        path
    }

    /// The path of the mesh key: the configured file, or the one that enrolment or the growth of a standalone node creates. Empty
    /// if there is none.
    pub(super) fn mesh_key_path(&self, files: Files) -> String {
        let kept = mesh_key_file(Path::new(&self.data_dir));
        match (self.mesh_key_file.as_str(), self.enrolment.nonce_file.as_str()) {
            ("", "") if !(self.standalone && files.exists(&kept)) => String::new(),
            ("", _) => kept.display().to_string(),
            (named, _) => named.to_owned(),
        }
    }

    fn mesh_key(&self, check: &mut Check) -> MeshKey {
        let (place, waits) = (self.mesh_key_path(check.files), !self.enrolment.nonce_file.is_empty());
        if place.is_empty() && !self.standalone {
            let message = "is missing: set the path of the fleet's mesh key (64 hex digits), or set `standalone = true`";
            check.wrong("mesh_key_file", message);
        }
        if waits && !self.mesh_key_file.is_empty() {
            check.wrong(
                "mesh_key_file",
                "conflicts with enrolment.nonce_file, since enrolment supplies the key: remove one of them",
            );
        }
        if waits && !check.files.exists(Path::new(&place)) {
            return MeshKey::generate();
        }
        check.secret("mesh_key_file", &place, MeshKey::from_typed).unwrap_or_else(MeshKey::generate)
    }

    fn mesh_key_next(&self, check: &mut Check) -> Option<MeshKey> {
        let place = self.mesh_key_path(check.files);
        let beside = format!("{place}.next");
        let is_beside = !place.is_empty() && check.files.exists(Path::new(&beside));
        let file = if self.mesh_key_next_file.is_empty() && is_beside { &beside } else { &self.mesh_key_next_file };
        check.secret("mesh_key_next_file", file, MeshKey::from_typed)
    }

    /// The effective configuration as one line of JSON, for the log; as safe to show as the TOML form.
    ///
    /// # Errors
    /// A value cannot be represented in JSON, such as an infinite number.
    pub(crate) fn to_line(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string(&self.redacted())
    }
}

impl fmt::Display for FileConfig {
    /// The effective configuration as TOML, redacted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&toml::to_string(&self.redacted()).map_err(|_| fmt::Error)?)
    }
}

impl Config {
    /// The local settings that a policy builds on. `file` is the source of `self`.
    pub(super) fn local(&self, file: &FileConfig) -> policy::Local {
        policy::Local {
            name: self.node.name.clone(),
            region: self.region.code.clone(),
            section: admission::config::AdmissionSection {
                open: self.ran_open.admission.then_some(true).or(file.admission.open),
                ..file.admission.clone()
            },
            rules: policy::Rules { admission: self.admission.clone(), limits: self.limits.clone() },
        }
    }

    /// Checks everything and loads the secrets. Reads files, but creates and binds nothing.
    ///
    /// # Errors
    /// [`ConfigError`] with all problems found.
    pub(crate) fn validate(path: &Path, file: &FileConfig) -> Result<Self, ConfigError> {
        Self::validate_with(Files::Here, path, file)
    }

    /// Validates the configuration without accessing the file system, as if no file existed.
    ///
    /// # Errors
    /// [`ConfigError`] with all problems found.
    #[cfg(any(test, feature = "fuzzing"))]
    fn validate_without_files(path: &Path, file: &FileConfig) -> Result<Self, ConfigError> {
        Self::validate_with(Files::Nowhere, path, file)
    }

    fn validate_with(files: Files, path: &Path, file: &FileConfig) -> Result<Self, ConfigError> {
        let mut check = file.check(files);
        let config = file.settings(&mut check);
        check_challenge(&config, &mut check);
        check_own_port(&config, &mut check);
        check_ports(&config.listeners, &mut check);
        if check.problems.is_empty() { Ok(config) } else { Err(ConfigError::new(path, check.problems)) }
    }
}

/// Checks that there is a plain HTTP listener if ACME validates on port 80.
fn check_challenge(config: &Config, check: &mut Check) {
    let asks_on_port80 = matches!(&config.tls, Tls::Acme(acme) if acme.challenge == AcmeChallenge::Http01);
    if asks_on_port80 && config.derp.plain_http_listen.is_none() {
        check.wrong("tls.acme.challenge", "`http-01` requires derp.plain_http_listen: the ACME server validates on port 80");
    }
}

/// Checks `[own_port]`, which lets clients bypass the reverse proxy: they must reach `derp.listen` directly with a pinned
/// certificate, and the proxy at another port.
fn check_own_port(config: &Config, check: &mut Check) {
    if !config.own_port {
        return;
    }
    let Config { advertise, derp, .. } = config;
    let has_proxy = derp.plain_http_listen.is_some() && advertise.derp_port.is_some();
    let requirement = if !has_proxy {
        "a reverse proxy: set derp.plain_http_listen, and the proxy's port in advertise.derp_port"
    } else if derp.listen.port() == 0 || advertise.derp_port == Some(derp.listen.port()) {
        "a fixed port in derp.listen, other than the proxy's in advertise.derp_port"
    } else if !matches!(config.tls, Tls::SelfSigned { .. }) {
        "tls.self_signed = true, because the DERP map pins that certificate"
    } else {
        return;
    };
    check.wrong("own_port.enabled", format!("requires {requirement}"));
}

/// Checks that each listener has a port of its own.
fn check_ports(listeners: &[Listening], check: &mut Check) {
    for (index, Listening { field, address, kind }) in listeners.iter().enumerate() {
        let conflicts = |other: &&Listening| other.kind == *kind && listeners_conflict(*address, other.address);
        if let Some(other) = listeners[..index].iter().find(conflicts) {
            check.wrong(field, format!("{address} is already used by {} ({}): choose another port", other.field, other.address));
        }
    }
}

/// Whether two listeners cannot both be bound. `[::]` takes the addresses of both families.
pub(super) fn listeners_conflict(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |a: IpAddr, b: IpAddr| a == b || a.is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    let (ip_a, ip_b) = (a.ip().to_canonical(), b.ip().to_canonical());
    a.port() != 0 && a.port() == b.port() && (covers(ip_a, ip_b) || covers(ip_b, ip_a))
}
