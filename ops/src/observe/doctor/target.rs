//! The target of `causeway doctor`: one server, or the nodes of a DERP map.

use std::net::{IpAddr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use causeway_client::probe::{self, Check, Step};
use causeway_client::{ClientBuilder, Endpoint, MapError, load_map_json, parse_http_url};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::entry_name::PLACEHOLDER_ENDING;
use causeway_proto::derpmap::lint::{Level, Reading};
use causeway_proto::derpmap::{DERP_PORT_DEFAULT, DerpMap, Node, is_host_name};
use causeway_proto::limits::DERP_MAP_LEN_MAX;

use crate::base::failure::Failure;
use crate::base::map_file::MapFile;
use crate::base::text;

#[derive(Debug)]
pub(crate) enum Target {
    Server(Node),
    Url {
        url: String,
        endpoint: Endpoint,
        path: String,
    },
    /// Read for each attempt, since `--wait` may be waiting for it to change.
    File(String),
    Text(String),
    /// One entry of a map.
    Entry(Node),
}

impl Target {
    pub(crate) fn parse(typed: &str, stun_port: Option<u16>) -> Result<Self, Failure> {
        let invalid =
            || Failure::Usage(format!("invalid target {typed:?}: expected HOST[:PORT], or the URL or file of a DERP map"));
        let path = Path::new(typed);
        let is_file = typed.contains(['/', '\\'])
            || path.extension().is_some_and(|end| ["json", "hujson", "yaml", "yml"].iter().any(|known| end == *known))
            || path.is_file();
        let target = if typed.contains("://") {
            match parse_http_url(typed).ok_or_else(invalid)? {
                (endpoint, path) if !endpoint.plain && matches!(&*path, "/" | "/derp") => {
                    Self::server(&endpoint.name, stun_port).ok_or_else(invalid)?
                }
                (endpoint, path) => Self::Url { url: typed.to_owned(), endpoint, path },
            }
        } else if typed == "-" {
            Self::Text(text::read_stdin(DERP_MAP_LEN_MAX).map_err(|error| Failure::Usage(format!("standard input: {error}")))?)
        } else if is_file {
            Self::File(typed.to_owned())
        } else {
            Self::server(typed, stun_port).ok_or_else(invalid)?
        };
        if stun_port.is_some() && !matches!(target, Self::Server(_)) {
            return Err(Failure::Usage("--stun-port applies only to HOST: a map has its own ports".to_owned()));
        }
        Ok(target)
    }

    fn server(address: &str, stun_port: Option<u16>) -> Option<Self> {
        let address = if address.parse::<Ipv6Addr>().is_ok() { format!("[{address}]") } else { address.to_owned() };
        let Endpoint { host_name, port, .. } =
            Endpoint::new(&address).or_else(|_| Endpoint::new(&format!("{address}:{DERP_PORT_DEFAULT}"))).ok()?;
        let (ipv4, ipv6) = match host_name.parse() {
            Ok(IpAddr::V4(ip)) => (ip.to_string(), "none".to_owned()),
            Ok(IpAddr::V6(ip)) => ("none".to_owned(), ip.to_string()),
            Err(_) if is_host_name(&host_name) => Default::default(),
            Err(_) => return None,
        };
        // In a map, 0 is the default port and -1 is none.
        let stun_port = stun_port.map_or(0, |port| if port == 0 { -1 } else { port.into() });
        let node = Node { name: address, host_name, ipv4, ipv6, derp_port: port.into(), stun_port, ..Node::default() };
        (port > 0).then_some(Self::Server(node))
    }

    /// The check of the map, if there is one, and the nodes of each region.
    pub(super) async fn load(&self, client: &ClientBuilder) -> (Option<Check>, Vec<Vec<Node>>) {
        let unavailable = |why: String| Step::Map.found(Code::MapUnavailable, why);
        let mut pin = None;
        let (source, bytes) = match self {
            Self::Entry(node) => return (None, vec![vec![node.clone()]]),
            Self::Server(node) => {
                let pin = async { own_pin(client, &Endpoint::of_node(node)?).await }.await;
                return (
                    pin.as_ref().map(|_| self_signed()),
                    vec![vec![Node { cert_name: pin.unwrap_or_default(), ..node.clone() }]],
                );
            }
            Self::Text(text) => ("-", Ok(text.clone().into_bytes())),
            Self::File(file) => (&**file, read(file).await.map_err(|why| unavailable(format!("{file}: {why}")))),
            Self::Url { url, endpoint, path } => {
                pin = own_pin(client, endpoint).await;
                let endpoint = &endpoint.clone().cert_name(pin.as_deref().unwrap_or_default());
                let bytes = match probe::get(client, endpoint, path, url).await {
                    Ok((200, json)) => Ok(json),
                    Ok((status, _)) => Err(unavailable(format!("HTTP status {status}"))),
                    Err(MapError::Connect { source, .. }) => Err(Step::Map.found(probe::classify(&source, endpoint), source)),
                    Err(error) => Err(unavailable(error.to_string())),
                };
                (&**url, bytes)
            }
        };
        let (check, regions) =
            bytes.map_or_else(|check| (check, Vec::new()), |bytes| examine(&MapFile { source, bytes: &bytes }));
        (Some(if pin.is_some() && !check.has_failed() { self_signed() } else { check }), regions)
    }
}

/// The certificate pin that a server lists for itself in its own DERP map. The pin is unauthenticated, so it serves only to run
/// the other checks.
async fn own_pin(client: &ClientBuilder, endpoint: &Endpoint) -> Option<String> {
    const TIMEOUT: Duration = Duration::from_secs(2);
    let (lenient, unverified) = probe::without_verification(client, endpoint);
    let (_, json) = tokio::time::timeout(TIMEOUT, probe::get(&lenient, &unverified, "/derpmap", "")).await.ok()?.ok()?;
    let map = DerpMap::from_json(&json).ok().filter(|_| !endpoint.plain)?;
    let is_it = |node: &Node| {
        node.derp_port() == Some(endpoint.port) && [&node.host_name, &node.ipv4, &node.ipv6].contains(&&endpoint.host_name)
    };
    let node = map.regions.into_values().flat_map(|region| region.nodes).find(is_it)?;
    node.cert_name.starts_with("sha256-raw:").then_some(node.cert_name)
}

fn self_signed() -> Check {
    Step::Map.skipped("the certificate is self-signed, and its pin is taken from the server: check the map that clients get too")
}

async fn read(file: &str) -> Result<Vec<u8>, String> {
    load_map_json(file, None).await.map_err(|error| match error {
        MapError::File { source, .. } => source.to_string(),
        error => error.to_string(),
    })
}

fn examine(file: &MapFile<'_>) -> (Check, Vec<Vec<Node>>) {
    let Reading { map, findings } = file.read();
    let mut regions: Vec<Vec<Node>> = map.unwrap_or_default().regions.into_values().map(|region| region.nodes).collect();
    regions.iter_mut().for_each(|nodes| nodes.retain(|node| !node.name.ends_with(PLACEHOLDER_ENDING)));
    let check = match findings.into_iter().next() {
        Some(finding) if finding.level == Level::Error => Step::Map.found(Code::MapInvalid, finding),
        _ if regions.iter().flatten().all(|node| node.stun_only) => Step::Map.found(Code::MapInvalid, "it has no usable relay"),
        Some(finding) if finding.level == Level::Warning => {
            Step::Map.found(Code::MapDoubtful, finding.to_string().trim_start_matches("warning: "))
        }
        _ => Step::Map.ok(format_args!("regions: {}", regions.len())),
    };
    (check, regions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_that_sync_writes_are_examined() {
        let node = serde_json::json!({ "Name": "a", "RegionID": 901, "HostName": "a.example.com" });
        let json = serde_json::json!({ "Regions": { "901": { "RegionID": 901, "RegionCode": "a", "RegionName": "A", "Nodes": [node] } } });
        let policy =
            crate::publish::policy::text::with_regions("{}", "relay", &serde_json::from_value(json.clone()).expect("a map"));
        for text in [crate::publish::headscale::for_headscale(&json), policy.expect("a policy")] {
            let (check, regions) = examine(&MapFile { source: "-", bytes: text.as_bytes() });
            assert!(check.code != Some(Code::MapInvalid) && regions[0][0].name == "a", "{check:?}");
        }
    }

    #[test]
    fn servers_are_read_as_people_type_them() {
        for (typed, host, port) in [
            ("derp.example.com", "derp.example.com", 443),
            ("derp.example.com:8443", "derp.example.com", 8443),
            ("https://derp.example.com", "derp.example.com", 443),
            ("https://derp.example.com:8443/derp", "derp.example.com", 8443),
            ("192.0.2.1", "192.0.2.1", 443),
            ("2001:db8::1", "2001:db8::1", 443),
            ("[2001:db8::1]", "2001:db8::1", 443),
            ("[2001:db8::1]:8443", "2001:db8::1", 8443),
        ] {
            let Ok(Target::Server(node)) = Target::parse(typed, None) else { panic!("{typed}") };
            assert_eq!((&*node.host_name, node.derp_port(), node.stun_port()), (host, Some(port), Some(3478)), "{typed}");
        }
        assert!(matches!(Target::parse("https://derp.example.com/derpmap", None), Ok(Target::Url { .. })));
        assert!(matches!(Target::parse("map.json", None), Ok(Target::File(_))));
        for typed in ["", "a b", "derp.example.com:0", "derp.example.com:99999", "ftp://derp.example.com"] {
            assert_eq!(Target::parse(typed, None).expect_err(typed).code(), 2);
        }
    }
}
