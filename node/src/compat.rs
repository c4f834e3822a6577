//! Paths of release 96b31bc whose items have moved. They are type aliases because the compiler ignores `#[deprecated]` on a `pub use`.

use std::path::Path;

use crate::app::config::FileConfig;
use crate::config::ConfigError;

#[doc(hidden)]
impl FileConfig {
    #[deprecated(since = "0.2.0", note = "use `causeway_node::config::load`")]
    pub fn load(path: &Path, sets: &[String]) -> Result<Self, ConfigError> {
        crate::config::load(path, sets)
    }

    #[deprecated(since = "0.2.0", note = "use `causeway_node::config::parse`")]
    pub fn parse(path: &Path, text: &str, sets: &[String]) -> Result<Self, ConfigError> {
        crate::config::parse(path, text, sets)
    }
}

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub mod door {
    pub type Balancers = crate::ingress::config::Balancers;
}

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "use `causeway_node::app::config` and `causeway_node::app::cli`"))]
pub(crate) mod config {
    use crate::{admission, app, clients, derp_mesh, ingress, limits, mesh, operator, telemetry};

    pub use crate::app::cli;
    #[cfg(feature = "fuzzing")]
    pub use crate::app::config::fuzz;
    pub use crate::lifecycle::shutdown::SHUTDOWN_DEADLINE;

    pub type Acme = ingress::tls::acme::config::Acme;
    pub type AcmeChallenge = ingress::tls::config::AcmeChallenge;
    pub type Admission = admission::config::Admission;
    pub type AdmissionSource = admission::config::AdmissionSource;
    pub type Advertise = ingress::config::Advertise;
    pub type Announce = clients::Announce;
    pub type BootstrapDns = ingress::http::bootstrap_dns::config::BootstrapDns;
    pub type Config = app::config::Config;
    pub type DebugKey = ingress::http::config::DebugKey;
    pub type Derp = ingress::derp::config::Derp;
    pub type DerpMesh = derp_mesh::config::DerpMesh;
    pub type Derper = derp_mesh::config::Derper;
    pub type ExternalAccount = ingress::tls::acme::config::ExternalAccount;
    pub type FileConfig = app::config::FileConfig;
    pub type Home = ingress::http::config::Home;
    pub type Http = ingress::http::config::Http;
    pub type Limits = limits::config::Limits;
    pub type LogFormat = telemetry::config::LogFormat;
    pub type Mesh = mesh::config::Mesh;
    pub type Operator = operator::config::Operator;
    pub type Otlp = telemetry::config::Otlp;
    pub type ProxyProtocol = ingress::config::Balancers;
    pub type RaftProfile = causeway_control::RaftProfile;
    pub type Region = app::record::config::Region;
    pub type Reloaded = operator::Reloaded;
    pub type Source = app::config::Source;
    pub type Stun = ingress::stun::config::Stun;
    pub type Tls = ingress::tls::config::Tls;
    pub type UnpublishedName = ingress::http::bootstrap_dns::config::UnpublishedName;

    pub mod file {
        use crate::{admission, app, derp_mesh, ingress, lifecycle, mesh, operator, telemetry};

        pub use super::{AcmeChallenge, Announce, FileConfig, Limits, LogFormat, RaftProfile};

        pub type Acme = ingress::tls::acme::config::AcmeSection;
        pub type Admission = admission::config::AdmissionSection;
        pub type AdmissionSource = admission::config::SourceName;
        pub type Advertise = ingress::config::AdvertiseSection;
        pub type BootstrapDns = ingress::http::bootstrap_dns::config::BootstrapDnsSection;
        pub type Derp = ingress::derp::config::DerpSection;
        pub type DerpMesh = derp_mesh::config::DerpMeshSection;
        pub type Discovery = app::record::config::DiscoverySection;
        pub type Http = ingress::http::config::HttpSection;
        pub type Log = telemetry::config::Log;
        pub type Mesh = mesh::config::MeshSection;
        pub type Metrics = telemetry::config::MetricsSection;
        pub type Operator = operator::config::OperatorSection;
        pub type Otlp = telemetry::config::OtlpSection;
        pub type ProxyProtocol = ingress::config::ProxyProtocolSection;
        pub type Raft = app::record::config::Raft;
        pub type Region = app::record::config::RegionSection;
        pub type Runtime = lifecycle::config::RuntimeSection;
        pub type Stun = ingress::stun::config::StunSection;
        pub type Tls = ingress::tls::config::TlsSection;
    }

    pub mod metrics {
        pub type ConfigMetrics = crate::app::reload::metrics::ConfigMetrics;
    }
}
