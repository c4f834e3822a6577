//! Checks what Headscale needs in order to start, although it keeps running without.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use causeway_proto::derpmap::DerpMap;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_secret_file::input;
use reqwest::Url;
use reqwest::header::LOCATION;
use rustls::crypto::aws_lc_rs;
use rustls::sign::CertifiedKey;
use serde_json::{Map, Value};
use url::Host;

use super::edits::TLS_FILES;
use super::settings::Settings;
use crate::base::{text, web};
use crate::publish::headscale::local::{Config, is_public_map, read_map};
use crate::publish::other_regions::OtherRegion;

const TIMEOUT: Duration = Duration::from_secs(5);
/// As in Go.
const REQUESTS_MAX: usize = 10;

/// Returns the regions of `derp.urls`.
pub(super) async fn check(config: &Config, settings: &Settings) -> anyhow::Result<Vec<OtherRegion>> {
    for file in config.other_map_files(&settings.copy()) {
        read_map(&file).with_context(|| format!("fix {}, or remove it from `derp.paths`", file.display()))?;
    }
    // These files change without an operator, so they are validated instead of counting as pending edits.
    if let [Some(chain), Some(key)] = TLS_FILES.map(|key| settings.file_of(config, key)) {
        check_certificate(&chain, &key).with_context(|| format!("fix {} and {}", chain.display(), key.display()))?;
    }
    if let Some(file) = settings.file_of(config, "dns.extra_records_path") {
        check_records(&file).with_context(|| format!("fix {}", file.display()))?;
    }
    if let Some(issuer) = config.text("oidc.issuer")
        && config.flag("oidc.only_start_if_oidc_is_available") != Some(false)
    {
        let url = web::below(&issuer.parse().context("`oidc.issuer`")?, [".well-known", "openid-configuration"]);
        fetch(url).await.context("wait for `oidc.issuer`, or set `oidc.only_start_if_oidc_is_available: false`")?;
    }
    remote_regions(config).await
}

fn check_certificate(chain: &Path, key: &Path) -> anyhow::Result<()> {
    let chain = text::read_pem(chain, "certificate")?;
    let key = text::read_pem(key, "private key")?.into_iter().next().context("there is no private key")?;
    // Go accepts some keys and certificates that rustls does not support.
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

/// Within two minutes of its last attempt, a client dials only port 443, unless the URL has a private address.
/// Without TLS, it may therefore never return after a restart.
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
        // The fleet sees this, and the other parts may hold a secret.
        let source = format!("{}{}", url.origin().ascii_serialization(), url.path());
        let map = fetch(url).await.and_then(|body| Ok(DerpMap::from_json(&body)?));
        let mut map = map.with_context(|| format!("wait for {source}, or remove it from `derp.urls`"))?;
        if is_public_map(&source) {
            // These are never the fleet's own, even if it lists the same servers.
            for region in map.regions.values_mut() {
                region.nodes.clear();
            }
        }
        regions.extend(OtherRegion::all_of(&source, map));
    }
    Ok(regions)
}

async fn fetch(mut url: Url) -> anyhow::Result<Vec<u8>> {
    for _ in 0..REQUESTS_MAX {
        let request = web::client(&url, None, TIMEOUT)?.get(url.clone());
        // The error would quote the whole URL.
        let (status, headers, body) = web::send("", request, DERP_MAP_LEN_MAX).await.map_err(|_| anyhow!("it is unreachable"))?;
        match headers.get(LOCATION) {
            Some(location) if status.is_redirection() => url = url.join(location.to_str()?)?,
            _ if status.is_success() => return Ok(body),
            _ => bail!("it answers with HTTP status {status}"),
        }
    }
    bail!("it redirects too often")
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
