//! The configuration keys that installers read or write, with their types. `node/config.example.toml` explains them.

use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use toml_edit::Value;

pub(crate) const NAME: Key<String> = Key::new("name");
pub(crate) const STANDALONE: Key<bool> = Key::new("standalone");
pub(crate) const DATA_DIR: Key<PathBuf> = Key::new("data_dir");
pub(crate) const MESH_KEY_FILE: Key<PathBuf> = Key::new("mesh_key_file");
pub(crate) const MESH_KEY_NEXT_FILE: Key<PathBuf> = Key::new("mesh_key_next_file");
pub(crate) const ADMISSION_DENY_FILE: Key<PathBuf> = Key::new("admission.deny_file");
pub(crate) const ADMISSION_FAIL_OPEN: Key<bool> = Key::new("admission.fail_open");
pub(crate) const ADMISSION_OPEN: Key<bool> = Key::new("admission.open");
pub(crate) const ADMISSION_REQUIRE_POLICY: Key<bool> = Key::new("admission.require_policy");
pub(crate) const ADMISSION_SOURCES: Key<Vec<String>> = Key::new("admission.sources");
pub(crate) const ADMISSION_TAILSCALE_API_URL: Key<String> = Key::new("admission.tailscale_api_url");
pub(crate) const ADMISSION_TAILSCALE_CLIENT_ID: Key<String> = Key::new("admission.tailscale_client_id");
pub(crate) const ADMISSION_TAILSCALE_CLIENT_SECRET_FILE: Key<PathBuf> = Key::new("admission.tailscale_client_secret_file");
pub(crate) const ADMISSION_TAILSCALED_SOCKET: Key<PathBuf> = Key::new("admission.tailscaled_socket");
pub(crate) const ADMISSION_VERIFY_URL: Key<String> = Key::new("admission.verify_url");
pub(crate) const ADMISSION_VERIFY_URL_PLAIN: Key<bool> = Key::new("admission.verify_url_plain");
pub(crate) const ADVERTISE_CAN_PORT80: Key<bool> = Key::new("advertise.can_port80");
pub(crate) const ADVERTISE_CERT_NAME: Key<String> = Key::new("advertise.cert_name");
pub(crate) const ADVERTISE_DERP_PORT: Key<u16> = Key::new("advertise.derp_port");
pub(crate) const ADVERTISE_HOST_NAME: Key<String> = Key::new("advertise.host_name");
pub(crate) const ADVERTISE_IPV4: Key<String> = Key::new("advertise.ipv4");
pub(crate) const ADVERTISE_IPV6: Key<String> = Key::new("advertise.ipv6");
pub(crate) const ADVERTISE_MESH: Key<String> = Key::new("advertise.mesh");
pub(crate) const ADVERTISE_STUN_PORT: Key<u16> = Key::new("advertise.stun_port");
pub(crate) const BOOTSTRAP_DNS_NAMES: Key<Vec<String>> = Key::new("bootstrap_dns.names");
pub(crate) const BOOTSTRAP_DNS_UNPUBLISHED_NAMES: Key<Vec<String>> = Key::new("bootstrap_dns.unpublished_names");
pub(crate) const DERP_LISTEN: Key<SocketAddr> = Key::new("derp.listen");
pub(crate) const DERP_PLAIN_HTTP_LISTEN: Key<SocketAddr> = Key::new("derp.plain_http_listen");
pub(crate) const DERP_PLAIN_HTTP_SERVES_DERP: Key<bool> = Key::new("derp.plain_http_serves_derp");
pub(crate) const DERP_SERVER_KEY_FILE: Key<PathBuf> = Key::new("derp.server_key_file");
pub(crate) const DERP_MESH_ALLOW: Key<Vec<String>> = Key::new("derp_mesh.allow");
pub(crate) const DERP_MESH_KEY_FILE: Key<PathBuf> = Key::new("derp_mesh.key_file");
pub(crate) const DERP_MESH_WITH: Key<Vec<String>> = Key::new("derp_mesh.with");
pub(crate) const DISCOVERY: Key<()> = Key::new("discovery");
pub(crate) const DISCOVERY_FILE: Key<PathBuf> = Key::new("discovery.file");
pub(crate) const DISCOVERY_STATIC: Key<Vec<String>> = Key::new("discovery.static");
pub(crate) const ENROLMENT: Key<()> = Key::new("enrolment");
pub(crate) const ENROLMENT_NONCE_FILE: Key<PathBuf> = Key::new("enrolment.nonce_file");
pub(crate) const HTTP_DEBUG_KEY_FILE: Key<PathBuf> = Key::new("http.debug_key_file");
pub(crate) const HTTP_DEBUG_NETWORKS: Key<Vec<String>> = Key::new("http.debug_networks");
pub(crate) const HTTP_HOME: Key<String> = Key::new("http.home");
pub(crate) const HTTP_TRUSTED_PROXIES: Key<Vec<String>> = Key::new("http.trusted_proxies");
pub(crate) const LIMITS_ACCEPTS_PER_SECOND_PER_CORE: Key<u64> = Key::new("limits.accepts_per_second_per_core");
pub(crate) const LIMITS_CLIENT_BURST_BYTES: Key<u64> = Key::new("limits.client_burst_bytes");
pub(crate) const LIMITS_CLIENT_RATE_BYTES_PER_SECOND: Key<u64> = Key::new("limits.client_rate_bytes_per_second");
pub(crate) const LIMITS_KEY_RATE_BITS_PER_SECOND: Key<u64> = Key::new("limits.key_rate_bits_per_second");
pub(crate) const LOG_FILTER: Key<String> = Key::new("log.filter");
pub(crate) const MESH_LISTEN: Key<SocketAddr> = Key::new("mesh.listen");
pub(crate) const METRICS_LISTEN: Key<SocketAddr> = Key::new("metrics.listen");
pub(crate) const OPERATOR_LISTEN: Key<SocketAddr> = Key::new("operator.listen");
pub(crate) const OPERATOR_SOCKET: Key<PathBuf> = Key::new("operator.socket");
/// The whole section.
pub(crate) const OWN_PORT: Key<()> = Key::new("own_port");
pub(crate) const OWN_PORT_ENABLED: Key<bool> = Key::new("own_port.enabled");
pub(crate) const PROBER_CHECK_ADDRESSES: Key<bool> = Key::new("prober.check_addresses");
pub(crate) const RAFT_PROFILE: Key<String> = Key::new("raft.profile");
pub(crate) const RAFT_VOTER_ELIGIBLE: Key<bool> = Key::new("raft.voter_eligible");
pub(crate) const REGION_CODE: Key<String> = Key::new("region.code");
pub(crate) const REGION_ID: Key<u64> = Key::new("region.id");
pub(crate) const REGION_LATITUDE: Key<f64> = Key::new("region.latitude");
pub(crate) const REGION_LONGITUDE: Key<f64> = Key::new("region.longitude");
pub(crate) const REGION_NAME: Key<String> = Key::new("region.name");
pub(crate) const STUN_LISTEN: Key<SocketAddr> = Key::new("stun.listen");
/// The whole section.
pub(crate) const TLS_ACME: Key<()> = Key::new("tls.acme");
pub(crate) const TLS_ACME_CACHE_DIR: Key<PathBuf> = Key::new("tls.acme.cache_dir");
pub(crate) const TLS_ACME_CHALLENGE: Key<String> = Key::new("tls.acme.challenge");
pub(crate) const TLS_ACME_CONTACT: Key<String> = Key::new("tls.acme.contact");
pub(crate) const TLS_ACME_DIRECTORY: Key<String> = Key::new("tls.acme.directory");
pub(crate) const TLS_ACME_DOMAINS: Key<Vec<String>> = Key::new("tls.acme.domains");
pub(crate) const TLS_ACME_EAB_KEY_FILE: Key<PathBuf> = Key::new("tls.acme.eab_key_file");
pub(crate) const TLS_ACME_EAB_KID: Key<String> = Key::new("tls.acme.eab_kid");
pub(crate) const TLS_ACME_PROFILE: Key<String> = Key::new("tls.acme.profile");
pub(crate) const TLS_CERT_FILE: Key<PathBuf> = Key::new("tls.cert_file");
pub(crate) const TLS_KEY_FILE: Key<PathBuf> = Key::new("tls.key_file");
pub(crate) const TLS_SELF_SIGNED: Key<bool> = Key::new("tls.self_signed");

/// The key that advertises an address of this family.
pub(crate) const fn advertised(address: IpAddr) -> Key<String> {
    if address.is_ipv4() { ADVERTISE_IPV4 } else { ADVERTISE_IPV6 }
}

/// A key whose value is a `T`.
pub(crate) struct Key<T> {
    /// The key's full dotted name, as `--set` takes it.
    pub(crate) name: &'static str,
    value: PhantomData<T>,
}

// `Clone` and `Copy` are implemented by hand, because deriving them would require `T` to implement them too.
impl<T> Clone for Key<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Key<T> {}

impl<T> Key<T> {
    pub(crate) const fn new(name: &'static str) -> Self {
        Self { name, value: PhantomData }
    }
}

pub(crate) trait ToToml {
    fn to_toml(&self) -> Value;
}

macro_rules! to_toml {
    ($($type:ty: |$value:ident| $toml:expr;)*) => {$(
        impl ToToml for $type {
            fn to_toml(&self) -> Value {
                let $value = self;
                Value::from($toml)
            }
        }
    )*};
}

to_toml! {
    bool: |flag| *flag;
    u16: |number| i64::from(*number);
    u64: |number| i64::try_from(*number).unwrap_or(i64::MAX);
    f64: |number| *number;
    String: |text| text;
    PathBuf: |path| path.display().to_string();
    SocketAddr: |address| address.to_string();
    Vec<String>: |list| toml_edit::Array::from_iter(list);
}
