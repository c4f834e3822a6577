//! Checks what Headscale needs in order to start, but `headscale configtest` does not look at: its maps, its certificate,
//! its extra records and the addresses of its listeners.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_secret_file::input;
use reqwest::Url;
use rustls::crypto::aws_lc_rs;
use rustls::sign::CertifiedKey;
use serde_json::{Map, Value};
use url::Host;

use super::process::Process;
use super::settings::Settings;
use crate::base::{text, web};
use crate::publish::headscale::local::{Config, is_public_map, read_map};
use crate::publish::other_regions::OtherRegion;

const TLS_FILES: [&str; 2] = ["tls.cert_path", "tls.key_path"];
const RECORDS_FILE: &str = "dns.extra_records_path";
const NOISE_KEY_FILE: &str = "noise.private_key_path";

/// The files that Headscale reads at a start, apart from its database and the manager's copy.
pub(super) fn files(config: &Config, settings: &Settings) -> Vec<PathBuf> {
    let mut files = config.other_map_files(&settings.copy());
    files.extend(TLS_FILES.into_iter().chain([RECORDS_FILE, NOISE_KEY_FILE]).filter_map(|key| settings.file_of(config, key)));
    files.extend(settings.policy_file(config));
    files.push(config.file.clone());
    files
}

/// Reads the files as Headscale's user, if that is possible.
pub(super) async fn check_files(config: &Config, settings: &Settings, process: Option<&Process>) -> anyhow::Result<()> {
    if let Some(process) = process {
        let (config, settings) = (config.clone(), settings.clone());
        let check = move |_: &Process| {
            check_state(&config, &settings)?;
            check_addresses(&config)?;
            check_contents(&config, &settings)
        };
        if let Ok(result) = process.enter(check).await {
            return result;
        }
    }
    check_contents(config, settings)
}

/// Fails if the Noise key or the database file is missing. Headscale, and even `configtest`, would create a new one, and so lose
/// every machine.
fn check_state(config: &Config, settings: &Settings) -> anyhow::Result<()> {
    let has_sqlite = config.text("database.type").is_some_and(|kind| kind.starts_with("sqlite"));
    let keys = [NOISE_KEY_FILE].into_iter().chain(has_sqlite.then_some("database.sqlite.path"));
    for file in keys.filter_map(|key| settings.file_of(config, key)) {
        file.metadata().with_context(|| format!("restore {}", file.display()))?;
    }
    Ok(())
}

/// Fails if the machine has lost an address that Headscale listens on. An open listener survives that, but cannot be opened
/// again.
fn check_addresses(config: &Config) -> anyhow::Result<()> {
    let listeners = [
        ("listen_addr", true),
        ("metrics_listen_addr", true),
        ("grpc_listen_addr", config.has_tls() || config.flag("grpc_allow_insecure") == Some(true)),
        ("derp.server.stun_listen_addr", config.flag("derp.server.enabled") == Some(true)),
    ];
    for (key, _) in listeners.into_iter().filter(|(_, is_open)| *is_open) {
        let Some(Ok(address)) = config.text(key).map(str::parse::<SocketAddr>) else { continue };
        let is_gone = UdpSocket::bind((address.ip(), 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable);
        ensure!(!is_gone, "its machine no longer has the address {}: restore it, or change `{key}`", address.ip());
    }
    Ok(())
}

fn check_contents(config: &Config, settings: &Settings) -> anyhow::Result<()> {
    for file in config.other_map_files(&settings.copy()) {
        read_map(&file).with_context(|| format!("fix {}, or remove it from `derp.paths`", file.display()))?;
    }
    if config.text("tls.acme.hostname").is_none()
        && let [Some(chain), Some(key)] = TLS_FILES.map(|key| settings.file_of(config, key))
    {
        check_certificate(&chain, &key).with_context(|| format!("fix {} and {}", chain.display(), key.display()))?;
    }
    if let Some(file) = settings.file_of(config, RECORDS_FILE) {
        check_records(&file).with_context(|| format!("fix {}", file.display()))?;
    }
    Ok(())
}

/// Checks that the OIDC issuer is reachable. Without it, Headscale either exits, which `configtest` shows, or runs
/// without OIDC until its next restart.
pub(super) async fn check_issuer(config: &Config, is_tested: bool) -> anyhow::Result<()> {
    let Some(issuer) = config.text("oidc.issuer") else { return Ok(()) };
    if is_tested && config.flag("oidc.require_provider_at_startup") != Some(false) {
        return Ok(());
    }
    let url = web::below(&issuer.parse().context("`oidc.issuer`")?, [".well-known", "openid-configuration"]);
    web::fetch(url, DERP_MAP_LEN_MAX).await.map(drop).context("wait for `oidc.issuer`")
}

fn check_certificate(chain: &Path, key: &Path) -> anyhow::Result<()> {
    let chain = text::read_pem(chain, "certificate")?;
    let key = text::read_pem(key, "private key")?.into_iter().next().context("there is no private key")?;
    // Only a mismatch counts as an error, because Go accepts some keys and certificates that rustls does not support.
    let pair = CertifiedKey::from_der(chain, key, &aws_lc_rs::default_provider());
    ensure!(!matches!(pair, Err(rustls::Error::InconsistentKeys(_))), "the key is not the certificate's");
    Ok(())
}

fn check_records(file: &Path) -> anyhow::Result<()> {
    let json = input::read(file, text::WITH_POLICY_LEN_MAX)?;
    if json.is_empty() {
        return Ok(());
    }
    let records: Option<Vec<Map<String, Value>>> =
        serde_json::from_slice(&json).ok().context("expected a JSON array of DNS records")?;
    for (field, value) in records.iter().flatten().flatten() {
        let is_read = ["name", "type", "value"].iter().any(|known| field.eq_ignore_ascii_case(known));
        ensure!(!is_read || value.is_string() || value.is_null(), "a record's `{field}` is not a string");
    }
    Ok(())
}

/// Fails if clients might not reconnect after a restart of Headscale.
///
/// Within two minutes of its last attempt, a client dials only port 443, unless the URL has a private address. If Headscale has
/// no TLS, the client may therefore never return.
pub(super) fn check_clients_return(config: &Config) -> anyhow::Result<()> {
    let Some(Ok(url)) = config.text("server_url").map(Url::parse) else { return Ok(()) };
    let is_private = match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_private() || ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_unique_local() || ip.is_loopback(),
        name => name == Some(Host::Domain("localhost")),
    };
    ensure!(
        url.scheme() == "https" || is_private,
        "clients may not reconnect to {url} after a restart: use an https `server_url` in {}, or omit --manage",
        config.file.display()
    );
    Ok(())
}

pub(super) async fn remote_regions(config: &Config) -> anyhow::Result<Vec<OtherRegion>> {
    let mut regions = Vec::new();
    for url in config.list("derp.urls") {
        let url: Url = url.parse().context("`derp.urls`")?;
        let source = web::without_secrets(&url);
        let map = web::fetch(url, DERP_MAP_LEN_MAX).await.and_then(|body| Ok(DerpMap::from_json(&body)?));
        let mut map = map.with_context(|| format!("wait for {source}, or remove it from `derp.urls`"))?;
        if is_public_map(&source) {
            // Clear the nodes, so that Tailscale's regions never count as the fleet's own, even if the fleet lists the same
            // servers.
            for region in map.regions.values_mut() {
                region.nodes.clear();
            }
        }
        regions.extend(OtherRegion::all_of(&source, map));
    }
    Ok(regions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_half_renewed_certificate_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let [chain, key] = ["chain", "key"].map(|name| dir.path().join(name));
        let [old, new] = ["old", "new"].map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).expect("a pair"));
        std::fs::write(&chain, new.cert.pem()).expect("written");
        for (text, is_valid) in
            [(old.signing_key.serialize_pem(), false), (String::new(), false), (new.signing_key.serialize_pem(), true)]
        {
            std::fs::write(&key, text).expect("written");
            assert_eq!(check_certificate(&chain, &key).is_ok(), is_valid);
        }
    }
}
