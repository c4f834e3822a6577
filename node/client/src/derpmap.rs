//! Loads a DERP map from a file or a URL, such as a node's `/derpmap`.

use std::path::PathBuf;
use std::time::Duration;

use causeway_proto::derpmap::DerpMap;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use causeway_secret_file::input;
use tokio::time::timeout;
use url::{Position, Url};

use crate::dial::Route;
use crate::endpoint::Endpoint;
use crate::error::{ConnectError, MapError, Phase};
use crate::tls::Trust;
use crate::{http, transport};

/// The time limit for fetching a DERP map from a URL.
pub const MAP_TIMEOUT: Duration = Duration::from_secs(10);

/// Loads and validates a DERP map from a URL or a file.
///
/// An `https` server is verified with `trust`, or with the system's root certificates if that is `None`. Plain `http`
/// is allowed only on loopback, because the map decides which servers are trusted.
///
/// # Errors
///
/// Returns a [`MapError`] if the map cannot be loaded or is invalid.
pub async fn load_map(source: &str, trust: Option<&Trust>) -> Result<DerpMap, MapError> {
    let json = load_map_json(source, trust).await?;
    let content = |e| MapError::Content { origin: source.to_owned(), source: e };
    let map = DerpMap::from_json(&json).map_err(content)?;
    map.validate().map_err(content)?;
    Ok(map)
}

/// Like [`load_map`], but returns the raw bytes without parsing or validating them.
///
/// # Errors
///
/// Returns a [`MapError`] if the map cannot be loaded.
pub async fn load_map_json(source: &str, trust: Option<&Trust>) -> Result<Vec<u8>, MapError> {
    if source.contains("://") { fetch(source, trust).await } else { read_file(PathBuf::from(source)).await }
}

async fn read_file(path: PathBuf) -> Result<Vec<u8>, MapError> {
    let file = path.clone();
    let read = tokio::task::spawn_blocking(|| input::read(file, DERP_MAP_LEN_MAX)).await;
    read.unwrap_or_else(|panic| Err(panic.into())).map_err(|source| MapError::File { path, source })
}

async fn fetch(url: &str, trust: Option<&Trust>) -> Result<Vec<u8>, MapError> {
    let (endpoint, path) = parse_url(url).ok_or_else(|| MapError::Url(url.to_owned()))?;
    match get(&endpoint, &path, url, trust).await? {
        (200, body) => Ok(body),
        (status, _) => Err(MapError::Answer { url: url.to_owned(), why: format!("HTTP status {status}") }),
    }
}

/// Requests `path` within [`MAP_TIMEOUT`], and returns the status and the body. `url` names the request in errors.
///
/// # Errors
///
/// Returns a [`MapError`] if there is no complete response.
pub async fn get(endpoint: &Endpoint, path: &str, url: &str, trust: Option<&Trust>) -> Result<(u16, Vec<u8>), MapError> {
    get_by(&Route { trust: trust.cloned(), ..Route::default() }, endpoint, path, url).await
}

pub(crate) async fn get_by(route: &Route, endpoint: &Endpoint, path: &str, url: &str) -> Result<(u16, Vec<u8>), MapError> {
    let failed = |source| MapError::Connect { url: url.to_owned(), source: Box::new(source) };
    let exchange = async {
        let connect = async {
            let reached = route.reach(endpoint).await?;
            transport::open(reached.socket, endpoint, route.trust.as_ref()).await
        };
        let (mut transport, _) = connect.await.map_err(failed)?;
        let response = http::get(&mut transport, &endpoint.host_header(), path, DERP_MAP_LEN_MAX).await;
        let (status, body) = response.map_err(|error| MapError::Answer { url: url.to_owned(), why: error.to_string() })?;
        Ok((status, body.into()))
    };
    let late = || failed(ConnectError::Timeout { limit: MAP_TIMEOUT, phase: Phase::Dial });
    timeout(MAP_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(late()))
}

/// The server and the path of an `http` or `https` URL.
#[must_use]
pub fn parse_url(url: &str) -> Option<(Endpoint, String)> {
    let url = Url::parse(url).ok()?;
    let endpoint = Endpoint::of_url(&url)?;
    let path = url[Position::BeforePath..Position::AfterQuery].to_owned();
    Some((if url.scheme() == "http" { endpoint.plain() } else { endpoint }, path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_name_server_scheme_and_path() {
        let cases = [
            ("http://127.0.0.1:8080/derpmap", Some(("127.0.0.1", 8080, true, "/derpmap"))),
            ("https://relay.example.com", Some(("relay.example.com", 443, false, "/"))),
            ("https://[::1]/map?x=1", Some(("::1", 443, false, "/map?x=1"))),
            ("http://[::1]:81?x", Some(("::1", 81, true, "/?x"))),
            ("ftp://a/b", None),
            ("https://", None),
            ("https://a:b/c", None),
        ];
        for (url, expected) in cases {
            let parsed = parse_url(url);
            let parts = parsed.as_ref().map(|(e, path)| (e.host_name.as_str(), e.port, e.plain, path.as_str()));
            assert_eq!(parts, expected, "{url}");
        }
    }

    #[tokio::test]
    async fn errors_name_the_file_and_the_field() {
        let error = load_map("/nonexistent/map.json", None).await.expect_err("no such file");
        assert!(error.to_string().contains("/nonexistent/map.json"), "{error}");
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("map.json");
        std::fs::write(&path, r#"{"Regions":{"1":{"RegionID":2,"RegionCode":"a","RegionName":"A","Nodes":[]}}}"#).expect("write");
        let error = load_map(path.to_str().expect("UTF-8 path"), None).await.expect_err("ids differ");
        assert!(error.to_string().contains("map.json") && error.to_string().contains("RegionID"), "{error}");
    }
}
