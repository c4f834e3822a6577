//! The settings that a running Headscale uses. Variables and defaults can make them differ from its file.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use reqwest::Url;
use serde_json::Value;

use super::output::is_since_0_30;

/// Each setting that Causeway depends on, and its place in `/debug/config` before Headscale 0.30. Since then, that page uses the
/// keys of the file.
const SETTINGS: [(&str, &str); 27] = [
    ("server_url", "/ServerURL"),
    ("listen_addr", "/Addr"),
    ("metrics_listen_addr", "/MetricsAddr"),
    ("grpc_listen_addr", "/GRPCAddr"),
    ("grpc_allow_insecure", "/GRPCAllowInsecure"),
    ("unix_socket", "/UnixSocket"),
    ("tls.cert_path", "/TLS/CertPath"),
    ("tls.key_path", "/TLS/KeyPath"),
    ("tls.acme.hostname", "/TLS/LetsEncrypt/Hostname"),
    ("noise.private_key_path", "/NoisePrivateKeyPath"),
    ("database.sqlite.path", "/Database/Sqlite/Path"),
    ("dns.base_domain", "/BaseDomain"),
    ("dns.extra_records_path", "/DNSConfig/ExtraRecordsPath"),
    ("oidc.issuer", "/OIDC/Issuer"),
    ("oidc.require_provider_at_startup", "/OIDC/OnlyStartIfOIDCIsAvailable"),
    ("policy.mode", "/Policy/Mode"),
    ("policy.path", "/Policy/Path"),
    ("derp.urls", "/DERP/URLs"),
    ("derp.paths", "/DERP/Paths"),
    ("derp.auto_update_enabled", "/DERP/AutoUpdate"),
    ("derp.refresh_interval", "/DERP/RefreshInterval"),
    ("derp.server.enabled", "/DERP/ServerEnabled"),
    ("derp.server.add_region_to_map", "/DERP/AutomaticallyAddEmbeddedDerpRegion"),
    ("derp.server.region_id", "/DERP/ServerRegionID"),
    ("derp.server.private_key_path", "/DERP/ServerPrivateKeyPath"),
    ("derp.server.stun_listen_addr", "/DERP/STUNAddr"),
    ("database.type", "/Database/Type"),
];

/// The settings that Headscale 0.30 has renamed, and their former keys.
const RENAMED: [(&str, &str); 5] = [
    ("tls.cert_path", "tls_cert_path"),
    ("tls.key_path", "tls_key_path"),
    ("tls.acme.hostname", "tls_letsencrypt_hostname"),
    ("oidc.require_provider_at_startup", "oidc.only_start_if_oidc_is_available"),
    ("derp.server.add_region_to_map", "derp.server.automatically_add_embedded_derp_region"),
];

pub(crate) const DEFAULT_PUBLIC_MAP: &str = "https://controlplane.tailscale.com/derpmap/default";

/// The defaults that Headscale 0.30 has added.
static DEFAULTS: LazyLock<Value> = LazyLock::new(|| {
    serde_json::json!({
        "noise.private_key_path": "/var/lib/headscale/noise_private.key",
        "database.type": "sqlite",
        "database.sqlite.path": "/var/lib/headscale/db.sqlite",
        "derp.urls": [DEFAULT_PUBLIC_MAP],
        "derp.refresh_interval": "3h",
    })
});

/// `key`, and its name before Headscale 0.30 if that differs.
pub(super) fn spellings(key: &str) -> impl Iterator<Item = &str> {
    [key].into_iter().chain(RENAMED.iter().filter(move |(new, _)| *new == key).map(|(_, old)| *old))
}

/// The running server's settings, by their keys in the configuration file.
#[derive(Clone, Default)]
pub(crate) struct Running {
    shown: BTreeMap<&'static str, Value>,
    variables: BTreeMap<&'static str, Value>,
    /// The server is known to be Headscale 0.30 or later.
    pub(crate) is_since_0_30: bool,
}

impl Running {
    /// Reads `/debug/config`. A setting that the page lacks stays unknown.
    pub(crate) fn from_page(json: &[u8]) -> Self {
        let page: Value = serde_json::from_slice(json).unwrap_or_default();
        let mut shown = BTreeMap::new();
        for (key, pointer) in SETTINGS {
            let value = match page.pointer(pointer).or_else(|| page.pointer(&format!("/{}", key.replace('.', "/")))) {
                Some(Value::Array(urls)) if key == "derp.urls" => urls.iter().map(url_text).collect(),
                other => other.cloned(),
            };
            shown.extend(value.map(|value| (key, value)));
        }
        Self { shown, variables: BTreeMap::new(), is_since_0_30: page.get("server_url").is_some() }
    }

    pub(crate) fn has_page(&self) -> bool {
        !self.shown.is_empty()
    }

    /// Takes the settings on `page`, and keeps the variables.
    pub(crate) fn add_page(&mut self, page: Self) {
        self.shown = page.shown;
        self.is_since_0_30 |= page.is_since_0_30;
    }

    /// Takes the release from what `headscale version` or the page `/version` shows.
    pub(crate) fn add_release(&mut self, printed: &str) {
        self.is_since_0_30 |= is_since_0_30(printed) == Some(true);
    }

    pub(super) fn default_of(&self, key: &str) -> Option<&'static Value> {
        DEFAULTS.get(key).filter(|_| self.is_since_0_30)
    }

    /// Adds the environment variables of Headscale's process. Empty ones are skipped, because Headscale ignores them.
    pub(crate) fn add_variables(&mut self, variable: impl Fn(&str) -> Option<String>) {
        for (key, _) in SETTINGS {
            let value = spellings(key).find_map(|key| variable(&variable_name(key)).filter(|value| !value.is_empty()));
            self.variables.extend(value.map(|value| (key, value.into())));
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<&Value> {
        self.shown.get(key).or_else(|| self.variables.get(key))
    }

    /// The name of the variable that overrides `key`, if one is known to.
    pub(super) fn variable(&self, key: &str) -> Option<String> {
        self.variables.contains_key(key).then(|| variable_name(key))
    }

    /// Lets the file decide `key`, unless a variable overrides it.
    pub(super) fn forget(&mut self, key: &str) {
        self.shown.remove(key);
    }
}

pub(crate) fn variable_name(key: &str) -> String {
    format!("HEADSCALE_{}", key.replace('.', "_").to_ascii_uppercase())
}

/// Rebuilds a URL from the fields of Go's `url.URL` on the debug page. `None` for a URL with credentials, which the page hides.
fn url_text(shown: &Value) -> Option<Value> {
    if shown.is_string() {
        return Some(shown.clone());
    }
    let part = |name: &str| shown[name].as_str().filter(|part| !part.is_empty());
    let mut url = Url::parse(&format!("{}://{}", part("Scheme")?, part("Host")?)).ok()?;
    url.set_path(part("RawPath").or_else(|| part("Path")).unwrap_or_default());
    url.set_query(part("RawQuery"));
    shown["User"].is_null().then(|| url.as_str().into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_with_hidden_credentials_stays_unknown() {
        let url = json!({ "Scheme": "https", "Host": "a.example", "Path": "/map", "User": {} });
        let running = Running::from_page(json!({ "DERP": { "URLs": [url], "Paths": null } }).to_string().as_bytes());
        assert_eq!([running.get("derp.urls"), running.get("derp.paths")], [None, Some(&Value::Null)]);
    }

    proptest::proptest! {
        #[test]
        fn any_url_is_put_together_again(host in "[a-w]{1,9}\\.example(:8[1-9])?", path in "(/[a-z]{1,5}){1,3}", query in "[a-z]=[0-9]") {
            let url = json!({ "Scheme": "https", "Host": host, "Path": path, "RawPath": "", "RawQuery": query, "User": null });
            let running = Running::from_page(json!({ "DERP": { "URLs": [url] } }).to_string().as_bytes());
            assert_eq!(running.get("derp.urls"), Some(&json!([format!("https://{host}{path}?{query}")])));
        }
    }
}
