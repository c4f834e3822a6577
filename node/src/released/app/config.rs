//! A node's configuration as structs, with the options of 0.2.0. [`embed::Config`](crate::embed::Config) accepts all options.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

use crate::admin::{operator, prober};
pub use crate::app::settings::Node;
#[cfg(any(test, feature = "fuzzing"))]
pub use crate::app::settings::fuzz;
use crate::app::{sections, settings};
use crate::base::config::{ConfigError, Listening, Problem, Section};
use crate::base::{lifecycle, telemetry};
use crate::dataplane::{derp_mesh, mesh};
use crate::ingress;
use crate::released::sections::{AdmissionSection, Limits, frozen, narrow};
use crate::server::{certificates, http, listener};

macro_rules! frozen_sections {
    ($($name:ident: $section:ty,)*) => {
        frozen! {
            /// The configuration file. Omitted fields have their defaults, and unknown ones are errors.
            FileConfig of settings::FileConfig {
                name: String,
                data_dir: String,
                mesh_key_file: String,
                mesh_key_next_file: String,
                standalone: bool,
                $($name: $section,)*
            }
        }

        /// A valid configuration. Secrets are loaded, and redacted in `Debug`.
        #[derive(Debug, Clone)]
        pub struct Config {
            /// The top-level fields.
            pub node: Node,
            /// The addresses of all listeners.
            pub listeners: Vec<Listening>,
            $(#[doc = concat!("`[", stringify!($name), "]`")] pub $name: <$section as Section>::Settings,)*
        }

        impl From<settings::Config> for Config {
            fn from(config: settings::Config) -> Self {
                Self { node: config.node, listeners: config.listeners, $($name: config.$name.into(),)* }
            }
        }

        impl From<Config> for settings::Config {
            fn from(config: Config) -> Self {
                Self { node: config.node, listeners: config.listeners, own_port: false, ran_open: Default::default(), $($name: config.$name.into(),)* }
            }
        }
    };
}

frozen_sections! {
    enrolment: ingress::enrolment::config::EnrolmentSection,
    region: sections::RegionSection,
    advertise: listener::advertise::AdvertiseSection,
    derp: ingress::derp::config::DerpSection,
    admission: AdmissionSection,
    http: http::config::HttpSection,
    proxy_protocol: ingress::derp::balancers::ProxyProtocolSection,
    bootstrap_dns: http::bootstrap_dns::config::BootstrapDnsSection,
    tls: certificates::config::TlsSection,
    stun: ingress::stun::config::StunSection,
    tx3: ingress::tx3::config::Tx3Section,
    turbo: ingress::turbo::config::TurboSection,
    quicpipe: ingress::quicpipe::config::QuicpipeSection,
    mesh: mesh::config::MeshSection,
    derp_mesh: derp_mesh::config::DerpMeshSection,
    discovery: sections::DiscoverySection,
    raft: sections::Raft,
    operator: operator::config::OperatorSection,
    prober: prober::config::ProberSection,
    metrics: telemetry::config::MetricsSection,
    otlp: telemetry::config::OtlpSection,
    limits: Limits,
    runtime: lifecycle::config::RuntimeSection,
    log: telemetry::config::Log,
}

impl FileConfig {
    /// The effective configuration as one line of JSON, redacted.
    ///
    /// # Errors
    /// A value cannot be represented in JSON, such as an infinite number.
    pub fn to_line(&self) -> Result<String, serde_json::Error> {
        settings::FileConfig::from(self.clone()).to_line()
    }
}

impl fmt::Display for FileConfig {
    /// The effective configuration as TOML, redacted.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&settings::FileConfig::from(self.clone()), f)
    }
}

impl Config {
    /// Checks everything and loads the secrets. Reads files, but creates and binds nothing.
    ///
    /// # Errors
    /// [`ConfigError`] with all problems found.
    pub fn validate(path: &Path, file: &FileConfig) -> Result<Self, ConfigError> {
        settings::Config::validate(path, &file.clone().into()).map(Self::from)
    }
}

/// Where the running configuration comes from.
#[derive(Debug, Clone, Default)]
pub struct Source {
    /// `--config`. Empty if there is no file; a reload then only rereads the files that the configuration names.
    pub path: PathBuf,
    /// `--set`, in order.
    pub sets: Vec<String>,
    /// The current configuration.
    pub file: FileConfig,
}

impl From<Source> for settings::Source {
    fn from(Source { path, sets, file }: Source) -> Self {
        Self { path, sets, file: file.into() }
    }
}

impl Source {
    /// Reads everything again. Returns the new configuration and the fields that changed.
    ///
    /// # Errors
    /// The new configuration is invalid or needs a restart. `self` is then unchanged.
    pub fn reload(&mut self) -> Result<(Config, Vec<String>), ConfigError> {
        let mut source = settings::Source::from(self.clone());
        let (config, changed) = source.reload()?;
        self.file = narrow(&source.file).map_err(|why| ConfigError::new(&self.path, vec![Problem::new("", why)]))?;
        Ok((config.into(), changed))
    }
}

#[doc(hidden)]
pub fn environment_overrides(variables: impl Iterator<Item = (OsString, OsString)>) -> Result<Vec<String>, ConfigError> {
    settings::environment_overrides(variables).map(|environment| environment.overrides)
}
