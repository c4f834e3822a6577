//! Keeps the public paths and signatures of earlier releases, so that code written against them still compiles. The node's own
//! code never imports this module.
//!
//! Single items are type aliases because the compiler ignores `#[deprecated]` on a `pub use`.

pub(crate) mod app;
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
mod books;
pub(crate) mod dataplane;
mod reload;
mod routing;
mod sections;

use std::path::Path;

use crate::base::config::ConfigError;
use app::config::FileConfig;

/// The modules that were at the crate root until 0.2.0.
pub(crate) mod paths {
    #[doc(hidden)]
    pub use crate::admin::operator;
    #[doc(hidden)]
    pub use crate::base::{lifecycle, telemetry};
    #[doc(hidden)]
    pub use crate::dataplane::{clients, derp_mesh, limits, mesh};
    #[doc(hidden)]
    pub use crate::released::dataplane::{forward, pump, router};
    #[doc(hidden)]
    pub use crate::server::admission;

    /// Reads and checks a node's configuration: see [`load`](config::load).
    pub mod config {
        pub use crate::base::config::*;
        #[doc(hidden)]
        pub use crate::released::config::*;
    }
}

#[doc(hidden)]
impl FileConfig {
    #[deprecated(since = "0.2.0", note = "use `causeway_node::config::load`")]
    pub fn load(path: &Path, sets: &[String]) -> Result<Self, ConfigError> {
        crate::base::config::load(path, sets)
    }

    #[deprecated(since = "0.2.0", note = "use `causeway_node::config::parse`")]
    pub fn parse(path: &Path, text: &str, sets: &[String]) -> Result<Self, ConfigError> {
        crate::base::config::parse(path, text, sets)
    }
}

/// Former submodules of `ingress`. The re-exported items are deprecated where they are defined.
#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "internal: use `causeway_node::embed`"))]
pub(crate) mod ingress {
    pub mod debug {
        pub use crate::server::debug::*;
    }

    pub mod listener {
        pub use crate::server::listener::tcp::*;
    }

    pub mod mesh {
        pub use crate::app::mesh_port::*;
    }

    pub mod metrics {
        pub use crate::server::listener::metrics::*;
    }

    pub mod operator {
        pub use crate::admin::operator::server::*;
    }

    pub mod round_trips {
        pub use crate::server::listener::round_trips::*;
    }

    pub mod server_key {
        pub use crate::ingress::derp::server_key::*;
    }

    pub mod tls {
        pub use crate::server::certificates::*;
    }

    pub mod websocket {
        pub use crate::dataplane::transport::websocket::*;
    }

    pub mod door {
        pub type Balancers = crate::ingress::derp::balancers::Balancers;
    }

    pub mod http {
        pub use self::debug::DebugDesk;
        pub use crate::server::http::*;

        pub mod debug {
            pub use crate::server::http::debug::DebugEndpoint as DebugDesk;
        }
    }
}

#[cfg_attr(not(test), deprecated(since = "0.2.0", note = "use `causeway_node::app::config` and `causeway_node::app::cli`"))]
pub(crate) mod config {
    use crate::admin::operator;
    use crate::base::telemetry;
    use crate::dataplane::{clients, derp_mesh, mesh};
    use crate::server::{admission, certificates, http, listener};
    use crate::{app, ingress};

    pub use crate::app::cli;
    #[cfg(feature = "fuzzing")]
    pub use crate::app::config::fuzz;
    pub use crate::base::lifecycle::shutdown::SHUTDOWN_DEADLINE;

    pub type Acme = certificates::acme::config::Acme;
    pub type AcmeChallenge = certificates::config::AcmeChallenge;
    pub type Admission = admission::config::Admission;
    pub type AdmissionSource = admission::config::AdmissionSource;
    pub type Advertise = listener::advertise::Advertise;
    pub type Announce = clients::Announce;
    pub type BootstrapDns = http::bootstrap_dns::config::BootstrapDns;
    pub type Config = app::config::Config;
    pub type DebugKey = http::config::DebugKey;
    pub type Derp = ingress::derp::config::Derp;
    pub type DerpMesh = derp_mesh::config::DerpMesh;
    pub type Derper = derp_mesh::config::Derper;
    pub type ExternalAccount = certificates::acme::config::ExternalAccount;
    pub type FileConfig = app::config::FileConfig;
    pub type Home = http::config::Home;
    pub type Http = http::config::Http;
    pub type Limits = super::sections::Limits;
    pub type LogFormat = telemetry::config::LogFormat;
    pub type Mesh = mesh::config::Mesh;
    pub type Operator = operator::config::Operator;
    pub type Otlp = telemetry::config::Otlp;
    pub type ProxyProtocol = ingress::derp::balancers::Balancers;
    pub type RaftProfile = causeway_control::RaftProfile;
    pub type Region = app::sections::Region;
    pub type Reloaded = operator::Reloaded;
    pub type Source = app::config::Source;
    pub type Stun = ingress::stun::config::Stun;
    pub type Tls = certificates::config::Tls;
    pub type UnpublishedName = http::bootstrap_dns::config::UnpublishedName;

    pub mod file {
        use crate::admin::operator;
        use crate::base::{lifecycle, telemetry};
        use crate::dataplane::{derp_mesh, mesh};
        use crate::server::{admission, certificates, http, listener};
        use crate::{app, ingress};

        pub use super::{AcmeChallenge, Announce, FileConfig, Limits, LogFormat, RaftProfile};

        pub type Acme = certificates::acme::config::AcmeSection;
        pub type Admission = crate::released::sections::AdmissionSection;
        pub type AdmissionSource = admission::config::SourceName;
        pub type Advertise = listener::advertise::AdvertiseSection;
        pub type BootstrapDns = http::bootstrap_dns::config::BootstrapDnsSection;
        pub type Derp = ingress::derp::config::DerpSection;
        pub type DerpMesh = derp_mesh::config::DerpMeshSection;
        pub type Discovery = app::sections::DiscoverySection;
        pub type Http = http::config::HttpSection;
        pub type Log = telemetry::config::Log;
        pub type Mesh = mesh::config::MeshSection;
        pub type Metrics = telemetry::config::MetricsSection;
        pub type Operator = operator::config::OperatorSection;
        pub type Otlp = telemetry::config::OtlpSection;
        pub type ProxyProtocol = ingress::derp::balancers::ProxyProtocolSection;
        pub type Raft = app::sections::Raft;
        pub type Region = app::sections::RegionSection;
        pub type Runtime = lifecycle::config::RuntimeSection;
        pub type Stun = ingress::stun::config::StunSection;
        pub type Tls = certificates::config::TlsSection;
    }

    pub mod metrics {
        pub type ConfigMetrics = crate::app::reload::metrics::ConfigMetrics;
    }
}
