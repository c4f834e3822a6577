//! Reads the map that Headscale serves and the settings that it uses, from the pages on its `metrics_listen_addr`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use causeway_proto::derpmap::{DerpMap, Node, Region};
use causeway_proto::id::RegionId;
use causeway_proto::limits::DERP_MAP_LEN_MAX;
use reqwest::header::ACCEPT;
use reqwest::{Client, Url};
use serde::Deserialize;

use super::running::Running;
use crate::base::failure::Failure;
use crate::base::web;
use crate::publish::map::Map;

const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct DebugPage {
    map_url: Url,
    settings_url: Url,
    client: Client,
}

#[derive(Deserialize)]
struct Page {
    total_regions: usize,
    #[serde(default)]
    regions: BTreeMap<u64, PageRegion>,
}

#[derive(Deserialize)]
struct PageRegion {
    region_name: String,
    nodes: Vec<PageNode>,
}

#[derive(Deserialize)]
struct PageNode {
    name: String,
    hostname: String,
    derp_port: i32,
    #[serde(default)]
    stun_port: i32,
}

impl DebugPage {
    /// `base` is the URL of Headscale's metrics listener.
    pub(crate) fn new(base: &Url) -> Result<Self, Failure> {
        let [map_url, settings_url] = ["derp", "config"].map(|page| web::below(base, ["debug", page]));
        Ok(Self { map_url, settings_url, client: web::client(base, None, TIMEOUT)? })
    }

    /// The served map, in the served order. Its entries have only the fields that `Entry::visible` keeps.
    pub(crate) async fn served(&self) -> Result<Map, Failure> {
        let body = self.get(&self.map_url).await?;
        Ok(parse(&body).with_context(|| format!("{} has an unknown format", self.map_url))?)
    }

    /// The running server's settings. Empty if the page cannot be read.
    pub(crate) async fn settings(&self) -> Running {
        Running::from_page(&self.get(&self.settings_url).await.unwrap_or_default())
    }

    async fn get(&self, url: &Url) -> Result<Vec<u8>, Failure> {
        let request = self.client.get(url.clone()).header(ACCEPT, "application/json");
        let (status, _, body) = web::send("Headscale's debug page", request, DERP_MAP_LEN_MAX).await?;
        if !status.is_success() {
            return Err(anyhow::anyhow!("{url}: HTTP status {status}").into());
        }
        Ok(body)
    }
}

/// Reads the release from the web server of the Headscale at `url`.
pub(crate) async fn version_page(url: &str) -> Option<String> {
    let url: Url = url.parse().ok()?;
    let request = web::client(&url, None, TIMEOUT).ok()?.get(web::below(&url, ["version"]));
    let (status, _, body) = web::send("Headscale", request, causeway_secret_file::input::SMALL).await.ok()?;
    status.is_success().then(|| String::from_utf8_lossy(&body).into_owned())
}

fn parse(json: &[u8]) -> anyhow::Result<Map> {
    let page: Page = serde_json::from_slice(json)?;
    ensure!(page.total_regions == page.regions.len(), "it does not list all regions");
    let mut map = DerpMap::default();
    for (id, PageRegion { region_name, nodes }) in page.regions {
        let region_id = RegionId(id);
        let entry = |PageNode { name, hostname, derp_port, stun_port }| Node {
            name,
            region_id,
            host_name: hostname,
            derp_port,
            stun_port,
            ..Node::default()
        };
        let nodes = nodes.into_iter().map(entry).collect();
        map.regions.insert(region_id, Region { region_id, region_name, nodes, ..Region::default() });
    }
    Ok(Map::parse(&map))
}
