//! Fetches the fleet's current DERP map from any node that has a quorum.
//!
//! A node without a quorum serves the last map that it saw, which may be older than the published one. A node that is not ready
//! for another reason still counts: Headscale cannot start without a map, and nodes are not ready without Headscale.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use causeway_client::{Endpoint, MapError, http_get, load_map_json, parse_http_url, probe};
use causeway_proto::checks::Code;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::text::printable;
use causeway_rpc::v1;
use causeway_rpc::wire::monitor::Health;
use causeway_rpc::wire::tokens::MapReport;

use super::fleet::Fleet;
use super::map::{Entry, Map, Role};
use super::roots::Roots;
use crate::base::failure::Failure;
use crate::base::map_file::{MapFile, not_loaded};
use crate::base::output::News;
use crate::client::connection::Settings;
use crate::client::token::TokenClient;
use crate::observe::health::causes;

const MAP_PATH: &str = "/derpmap";

/// How many failed sources an error lists.
const FAILURES_SHOWN: usize = 5;

/// How many times, and at what interval, `causeway link` fetches the map again while the RTTs of a new relay are being measured.
const RTT_ATTEMPTS: u32 = 5;
const RTT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Source {
    /// The node at `--socket` or `--endpoint`.
    Connected,
    Http {
        endpoint: Endpoint,
        path: String,
    },
}

/// The sources that the operator named, and the nodes of the last map.
pub(super) struct Sources<'a> {
    settings: &'a Settings,
    /// If set, it is the only source.
    token: Option<&'a TokenClient>,
    roots: &'a Roots,
    named: Vec<Source>,
    /// Starts with the source that answered last.
    known: Vec<Source>,
    fallback: News,
}

impl<'a> Sources<'a> {
    pub(super) async fn new(
        from: &[String],
        token: Option<&'a TokenClient>,
        roots: &'a Roots,
        settings: &'a Settings,
    ) -> Result<Self, Failure> {
        let mut named = if from.is_empty() { vec![Source::Connected] } else { Vec::new() };
        for source in from {
            if source.contains("://") {
                let invalid = || Failure::Usage(format!("--from {source}: expected a URL such as https://HOST{MAP_PATH}"));
                let (endpoint, path) = parse_http_url(source).ok_or_else(invalid)?;
                named.push(Source::Http { endpoint, path: if path == "/" { MAP_PATH.to_owned() } else { path } });
            } else {
                let bytes = load_map_json(source, None).await.map_err(|error| not_loaded(&error))?;
                let map = MapFile { source, bytes: &bytes }.map().with_context(|| format!("--from {source}"))?;
                named.extend(nodes_of(&Map::parse(&map)));
            }
        }
        if named.is_empty() {
            return Err(Failure::Usage("--from: the map lists no node with a certificate that can be verified".to_owned()));
        }
        Ok(Self { settings, token, roots, known: named.clone(), named, fallback: News::default() })
    }

    /// Fetches the fleet's map. With a link token, it also fetches the state of the relays, and delivers `report`.
    pub(super) async fn fetch(&mut self, published: &Map, report: Option<MapReport>) -> Result<Fleet, Failure> {
        let Some(token) = self.token else {
            return Ok(Fleet { map: self.fetch_from_any(published).await?, ..Fleet::default() });
        };
        token.learn(published.advertised_endpoints());
        let mut fleet = ask(token, report.clone()).await?;
        // Wait for the RTTs of a new relay, because correcting the order later would make clients reconnect again.
        for _ in 0..RTT_ATTEMPTS {
            if !fleet.lacks_new_rtt(published) {
                break;
            }
            tokio::time::sleep(RTT_PAUSE).await;
            fleet = ask(token, report.clone()).await?;
        }
        Ok(fleet)
    }

    /// Asks the known sources, and then the nodes of the `published` map.
    ///
    /// Those nodes are not added to the known sources, because the operator may have named another fleet, which must win once it
    /// answers.
    ///
    /// # Errors
    /// [`Failure::Unreachable`] if no node is ready and has a usable map.
    async fn fetch_from_any(&mut self, published: &Map) -> Result<Map, Failure> {
        let mut failures = Vec::new();
        for source in self.known.clone() {
            match self.fetch_from(&source).await {
                Ok(map) => {
                    self.known = vec![source];
                    for other in self.named.iter().cloned().chain(nodes_of(&map)) {
                        if !self.known.contains(&other) {
                            self.known.push(other);
                        }
                    }
                    return Ok(map);
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        failures.truncate(FAILURES_SHOWN);
        let others: Vec<Source> = nodes_of(published).filter(|node| !self.known.contains(node)).collect();
        for source in others {
            if let Ok(map) = self.fetch_from(&source).await {
                self.fallback.tell(format!("{}; using a node of the published map", printable(&failures.join("; "))));
                return Ok(map);
            }
        }
        Err(Failure::Unreachable(format!("no node has a current DERP map, so nothing was published: {}", failures.join("; "))))
    }

    async fn fetch_from(&self, source: &Source) -> anyhow::Result<Map> {
        let (origin, json) = match source {
            Source::Connected => ("the connected node".to_owned(), self.ask_connected().await?),
            Source::Http { endpoint, path } => (endpoint.to_string(), self.get(endpoint, path).await?),
        };
        parse(&json).context(origin)
    }

    async fn ask_connected(&self) -> Result<Vec<u8>, Failure> {
        let mut operator = self.settings.open().await?;
        let status = operator.node_status().await?;
        if !status.ready && !is_current(operator.cluster_health().await?) {
            return Err(Failure::Unreachable(format!(
                "the connected node is not ready: {}",
                status.not_ready_because.join(", ")
            )));
        }
        Ok(operator.get_derp_map(v1::GetDerpMapRequest {}).await?.into_inner().json.into_bytes())
    }

    async fn get(&self, endpoint: &Endpoint, path: &str) -> anyhow::Result<Vec<u8>> {
        let name = endpoint.to_string();
        let get = async |path| {
            let origin = format!("of {name}");
            let mut response = http_get(endpoint, path, &origin, self.roots.ca()).await;
            if let (Roots::Configured(_), Err(MapError::Connect { source, .. })) = (self.roots, &response)
                && probe::classify(source, endpoint) == Code::CertificateUntrusted
            {
                response = http_get(endpoint, path, &origin, None).await;
            }
            response.map_err(|error| not_loaded(&error))
        };
        if path == MAP_PATH && get("/readyz?quorum").await?.0 == 503 {
            bail!("{name} is not ready");
        }
        let (status, body) = get(path).await?;
        ensure!(status == 200, "{name}: HTTP status {status}");
        Ok(body)
    }
}

async fn ask(token: &TokenClient, report: Option<MapReport>) -> Result<Fleet, Failure> {
    let answer = token.get_map(report).await?;
    let map = parse(&answer.map).context("the fleet")?;
    token.learn(map.advertised_endpoints());
    let fixed_regions = answer.regions_with_mode.into_iter().map(RegionId).collect();
    Ok(Fleet {
        map,
        fixed_regions,
        heard: answer.heard,
        broken: answer.broken,
        shut_down: answer.shut_down,
        beside_link: answer.on_same_server,
        relays: answer.relays,
        ..Fleet::default()
    })
}

fn is_current((fleet, health): (v1::ClusterStatus, Health)) -> bool {
    fleet.quorum && !causes::has(&health.findings, &health.view_of, Code::RaftFault)
}

fn parse(json: &[u8]) -> anyhow::Result<Map> {
    let map = DerpMap::from_json(json)?;
    map.validate()?;
    // Any JSON object, such as a proxy's error, reads as an empty map.
    ensure!(map.regions.values().any(|region| !region.nodes.is_empty()), "the map has no nodes");
    Ok(Map::parse(&map))
}

/// The nodes of `map` whose certificates can be verified, by a pin or by the trusted roots.
fn nodes_of(map: &Map) -> impl Iterator<Item = Source> {
    let relays = map.entries().filter(|entry| entry.role != Role::Public);
    let endpoints = relays.filter_map(Entry::server).filter(|endpoint| !endpoint.insecure_for_tests);
    endpoints.map(|endpoint| Source::Http { endpoint, path: MAP_PATH.to_owned() })
}
