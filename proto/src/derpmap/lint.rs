//! Finds problems in a DERP map that affect Tailscale's clients and prober, and Headscale.
//!
//! Unlike [`DerpMap::validate`], it reports all problems at once, accepts third-party maps, and also flags settings that are
//! valid but harmful.

mod pasted;
mod reach;
mod shape;
mod yaml;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::Serialize;

use super::{DerpMap, Node, NodeAddress, REGION_ID_MAX, Region, is_cert_name, is_host_name};
use crate::id::RegionId;
use crate::limits::{DERP_MAP_LEN_MAX, DERP_MAP_NODES_MAX, DERP_MAP_REGIONS_MAX, JSON_DEPTH_MAX};

pub use pasted::lint_file;
pub use yaml::lint_yaml;
#[doc(hidden)]
pub use {pasted::read_file, yaml::read_yaml};

/// Guesses whether the text of a map is YAML rather than JSON, which begins with a brace.
#[must_use]
pub fn is_yaml(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text);
    let first = text.lines().map(str::trim_start).find(|line| !line.is_empty()).unwrap_or_default();
    !first.starts_with(['{', '[']) && (first.starts_with(['#', '-', '%']) || first.contains(':'))
}

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Clients refuse the map, or cannot use a part of it.
    Error,
    /// The map works, but probably not as intended.
    Warning,
    /// Informational; nothing needs fixing.
    Note,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        })
    }
}

/// A problem found in a map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The severity.
    pub level: Level,
    /// Where, e.g. `Regions[900].Nodes[0].HostName`; empty: the whole map.
    pub path: String,
    /// What is wrong.
    pub problem: String,
    /// The suggested fix.
    pub advice: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = if self.path.is_empty() { "the map" } else { &self.path };
        write!(f, "{}: {path}: {}; {}", self.level, self.problem, self.advice)
    }
}

/// A map and its problems.
#[doc(hidden)]
#[derive(Debug)]
pub struct Reading {
    /// `None` if its consumer would reject the text, or find no map in it.
    pub map: Option<DerpMap>,
    /// Errors come first.
    pub findings: Vec<Finding>,
}

/// The findings so far.
#[derive(Debug, Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn of(mut self, map: Option<DerpMap>) -> Reading {
        self.0.sort_by_key(|finding| finding.level);
        Reading { map, findings: self.0 }
    }

    fn add(&mut self, level: Level, path: impl Into<String>, problem: impl Into<String>, advice: impl Into<String>) {
        self.0.push(Finding { level, path: path.into(), problem: problem.into(), advice: advice.into() });
    }

    fn error(&mut self, path: impl Into<String>, problem: impl Into<String>, advice: impl Into<String>) {
        self.add(Level::Error, path, problem, advice);
    }

    fn warning(&mut self, path: impl Into<String>, problem: impl Into<String>, advice: impl Into<String>) {
        self.add(Level::Warning, path, problem, advice);
    }

    fn note(&mut self, path: impl Into<String>, problem: impl Into<String>, advice: impl Into<String>) {
        self.add(Level::Note, path, problem, advice);
    }
}

/// Lints the JSON of a DERP map. Returns errors first, and otherwise follows the map's order.
#[must_use]
pub fn lint(json: &[u8]) -> Vec<Finding> {
    read_json(json).findings
}

/// As [`lint`], with the map.
#[doc(hidden)]
#[must_use]
pub fn read_json(json: &[u8]) -> Reading {
    let mut findings = Findings::default();
    if json.len() > DERP_MAP_LEN_MAX {
        findings.error("", format!("has {} bytes", json.len()), format!("keep it below {DERP_MAP_LEN_MAX}"));
        return findings.of(None);
    }
    if !crate::json::depth_is_bounded(json) {
        findings.error("", "is nested too deeply", format!("a DERP map has 5 levels, and the limit is {JSON_DEPTH_MAX}"));
        return findings.of(None);
    }
    if !shape::check(json, &mut findings) {
        return findings.of(None);
    }
    let map = DerpMap::from_json(json).map_err(|error| findings.error("", error.to_string(), "fix the reported field")).ok();
    map.iter().for_each(|map| check_map(map, &mut findings));
    findings.of(map)
}

fn check_map(map: &DerpMap, findings: &mut Findings) {
    if map.regions.is_empty() {
        findings.error("Regions", "there is no region", "list at least one region with a node");
        return;
    }
    if map.regions.len() > DERP_MAP_REGIONS_MAX {
        findings.error("Regions", format!("has {} regions", map.regions.len()), format!("the limit is {DERP_MAP_REGIONS_MAX}"));
    }
    let mut names = Names::default();
    let mut codes: BTreeMap<&str, RegionId> = BTreeMap::new();
    // Skip the regions that `causeway link` adds in place of Tailscale's. They break these rules on purpose, and the operator
    // cannot edit them.
    for (key, region) in map.regions.iter().filter(|(_, region)| !super::entry_name::replaces_public_region(region)) {
        check_region(*key, region, map.omit_default_regions, findings);
        if let Some(other) = codes.insert(&region.region_code, *key).filter(|_| !region.region_code.is_empty()) {
            let path = format!("Regions[{key}].RegionCode");
            findings.warning(
                path,
                format!("`{}` is also the code of region {other}", region.region_code),
                "give each region a unique code",
            );
        }
        for (index, node) in region.nodes.iter().enumerate() {
            let path = format!("Regions[{key}].Nodes[{index}]");
            check_node(node, *key, &path, findings);
            names.check(node, &path, findings);
        }
    }
    check_homes(map, findings);
    check_endpoints(map, findings);
    check_scores(map, findings);
    note_shuffle(map, findings);
}

fn check_region(key: RegionId, region: &Region, omits_default_regions: bool, findings: &mut Findings) {
    let at = |field: &str| format!("Regions[{key}].{field}");
    match region.region_id.0 {
        0 => findings.error(at("RegionID"), "is missing", format!("must be {key}, the region's key in `Regions`")),
        id if id != key.0 => {
            findings.error(at("RegionID"), format!("is {id}"), format!("must be {key}, the region's key in `Regions`"))
        }
        _ if key.0 > REGION_ID_MAX => {
            findings.error(at("RegionID"), "is above 2^53 - 1", "JSON cannot represent it exactly: use 900 to 999")
        }
        _ if (900..=999).contains(&key.0) => {}
        _ if key.0 < 900 && !omits_default_regions => {
            findings.warning(
                at("RegionID"),
                "may replace one of Tailscale's default regions",
                "use 900 to 999, or set `omitDefaultRegions`",
            );
        }
        _ => findings.warning(
            at("RegionID"),
            "is outside 900 to 999",
            "that range is reserved for self-hosted regions; Tailscale may assign other ids",
        ),
    }
    if region.region_code.is_empty() {
        findings.warning(
            at("RegionCode"),
            "is missing",
            "set a short code, such as `fra`: clients and metrics identify the region by it",
        );
    }
    if region.region_name.is_empty() {
        findings.note(at("RegionName"), "is missing", "set a display name, such as `Frankfurt`");
    }
    if !(-90.0..=90.0).contains(&region.latitude) {
        findings.warning(at("Latitude"), format!("is {}", region.latitude), "expected degrees from -90 to 90");
    }
    if !(-180.0..=180.0).contains(&region.longitude) {
        findings.warning(at("Longitude"), format!("is {}", region.longitude), "expected degrees from -180 to 180");
    }
    if region.avoid {
        let problem = "`Avoid` is deprecated: full measurements still probe the region, so it can become a home";
        findings.warning(
            at("Avoid"),
            problem,
            "use `NoMeasureNoHome` to exclude it as a home region, or a score above 1 to make it less preferred",
        );
    }
    check_nodes_of(region, &at("Nodes"), findings);
}

fn check_nodes_of(region: &Region, path: &str, findings: &mut Findings) {
    if region.nodes.len() > DERP_MAP_NODES_MAX {
        findings.error(path, format!("has {} nodes", region.nodes.len()), format!("the limit is {DERP_MAP_NODES_MAX}"));
    }
    let Some(first) = region.nodes.first() else {
        findings.error(path, "there is no node", "add a node, or remove the region: a peer with this home region is unreachable");
        return;
    };
    if region.nodes.iter().all(|node| node.stun_only) {
        let problem = "there is no relay: clients measure the region, select it as their home, and cannot connect";
        findings.error(path, problem, "add a node without `STUNOnly`");
    } else if first.stun_only {
        let problem = "the first node is not a relay, so clients report every connection as one to a non-ideal node";
        findings.warning(path, problem, "list nodes with `STUNOnly` last");
    }
    let measured = region.nodes.iter().any(|node| node.stun_port().is_some());
    if !measured && !region.no_measure_no_home {
        let problem = "no node has STUN: clients measure the region only when UDP does not work at all";
        findings.warning(path, problem, "enable STUN on one node, or set `NoMeasureNoHome`");
    }
}

fn check_node(node: &Node, region: RegionId, path: &str, findings: &mut Findings) {
    let at = |field: &str| format!("{path}.{field}");
    match node.region_id.0 {
        0 => findings.error(at("RegionID"), "is missing: the node's measurements are lost", format!("must be {region}")),
        id if id != region.0 => {
            findings.error(
                at("RegionID"),
                format!("is {id}: measurements are attributed to that region"),
                format!("must be {region}"),
            );
        }
        _ => {}
    }
    if !(0..=65_535).contains(&node.derp_port) {
        findings.error(at("DERPPort"), format!("is {}", node.derp_port), "expected a port, or 0 for 443");
    }
    if !(-1..=65_535).contains(&node.stun_port) {
        findings.error(at("STUNPort"), format!("is {}", node.stun_port), "expected a port, 0 for 3478, or -1 for no STUN");
    }
    if node.stun_only && node.stun_port < 0 {
        findings.warning(at("STUNOnly"), "is set although `STUNPort` is -1: the node offers nothing", "remove the node");
    }
    if !node.stun_test_ip.is_empty() {
        findings.warning(at("STUNTestIP"), "is for tests: STUN requests go to this address instead of the node", "remove it");
    }
    check_host_name(node, path, findings);
    check_addresses(node, path, findings);
    reach::check(node, path, findings);
    if node.insecure_for_tests && !is_loopback_only(node) {
        let problem = "certificates are not verified, so an on-path attacker can impersonate this node";
        findings.warning(
            at("InsecureForTests"),
            problem,
            "use a verifiable certificate, or set `CertName` to its `sha256-raw:` digest",
        );
    }
}

fn check_host_name(node: &Node, path: &str, findings: &mut Findings) {
    let at = |field: &str| format!("{path}.{field}");
    let has_address = [&node.ipv4, &node.ipv6].iter().any(|address| address.parse::<IpAddr>().is_ok());
    if node.host_name.is_empty() && has_address && (node.insecure_for_tests || node.stun_only) {
        findings.warning(
            at("HostName"),
            "is missing: clients behind an HTTPS proxy cannot connect",
            "set it to the node's address",
        );
    } else if node.host_name.is_empty() {
        findings.error(at("HostName"), "is missing", "set the node's DNS name, which must match its certificate");
    } else if !is_host_name(&node.host_name) {
        let problem = format!("`{}` is not a DNS name", node.host_name);
        findings.error(at("HostName"), problem, "use the name without scheme or path, and put the port in `DERPPort`");
    } else if node.host_name.parse::<IpAddr>().is_ok() && !node.stun_only {
        let problem = "is an IP address: the upstream prober's mesh probe of this node fails with any certificate";
        let advice = "use a DNS name as `HostName`, and put the address in `IPv4` or `IPv6`";
        let pinned = node.cert_name.starts_with("sha256-raw:");
        findings.add(if pinned { Level::Note } else { Level::Warning }, at("HostName"), problem, advice);
    }
    if !is_cert_name(&node.cert_name) {
        let problem = format!("`{}` is neither a DNS name nor a digest", node.cert_name);
        findings.error(
            at("CertName"),
            problem,
            "expected a DNS name, or `sha256-raw:` and the 64 hex digits of the certificate's SHA-256",
        );
    }
}

fn check_addresses(node: &Node, path: &str, findings: &mut Findings) {
    let good = |address: IpAddr| !address.is_unspecified() && !address.is_multicast();
    let families = [
        ("IPv4", &node.ipv4, address_of(node.ipv4()).map(|address| address.is_none_or(good))),
        ("IPv6", &node.ipv6, address_of(node.ipv6()).map(|address| address.is_none_or(good))),
    ];
    for (field, text, state) in &families {
        let advice = format!("expected an {field} address, an empty string to use DNS, or `none` to disable the family");
        match state {
            Some(true) => {}
            Some(false) => findings.error(format!("{path}.{field}"), format!("clients cannot dial `{text}`"), advice),
            None if *text == "none" => {}
            None => {
                let problem = format!("`{text}` is not an {field} address, so clients treat it as `none`");
                findings.error(format!("{path}.{field}"), problem, advice);
            }
        }
    }
    if families.iter().all(|(_, _, state)| state.is_none()) {
        findings.error(path, "has neither IPv4 nor IPv6", "set an address, or leave both empty to use DNS");
    } else if needs_dns(node) {
        let problem = "has no address: a client whose DNS runs through the tailnet cannot reconnect";
        findings.note(path, problem, "set `IPv4` and `IPv6`, unless the name's addresses change");
    }
}

fn needs_dns(node: &Node) -> bool {
    let has_address = [&node.host_name, &node.ipv4, &node.ipv6].iter().any(|address| address.parse::<IpAddr>().is_ok());
    !has_address && !node.stun_only && is_host_name(&node.host_name) && !is_loopback_only(node)
}

/// Returns `None` if the family is disabled, and `Some(None)` if it is resolved by DNS.
fn address_of<A: Into<IpAddr>>(address: NodeAddress<A>) -> Option<Option<IpAddr>> {
    match address {
        NodeAddress::Fixed(address) => Some(Some(address.into())),
        NodeAddress::Dns => Some(None),
        NodeAddress::Disabled => None,
    }
}

fn is_loopback_only(node: &Node) -> bool {
    let fixed: Vec<IpAddr> = [address_of(node.ipv4()), address_of(node.ipv6())].into_iter().flatten().flatten().collect();
    let by_dns = node.ipv4() == NodeAddress::Dns && node.ipv6() == NodeAddress::Dns;
    match node.host_name.parse::<IpAddr>() {
        Ok(address) if by_dns => address.is_loopback(),
        _ if by_dns => node.host_name == "localhost",
        _ => !fixed.is_empty() && fixed.iter().all(IpAddr::is_loopback),
    }
}

/// The node names seen so far, each with its path in the map.
#[derive(Default)]
struct Names<'a>(BTreeMap<&'a str, String>);

impl<'a> Names<'a> {
    fn check(&mut self, node: &'a Node, path: &str, findings: &mut Findings) {
        let at = format!("{path}.Name");
        if node.name.is_empty() {
            findings.error(at, "is missing", "set a unique name, such as `900a`");
        } else if let Some(other) = self.0.insert(&node.name, path.to_owned()) {
            let problem = format!("`{}` is also the name of {other}: clients and probers confuse the two", node.name);
            findings.error(at, problem, "use a name that is unique across all regions");
        }
    }
}

fn check_homes(map: &DerpMap, findings: &mut Findings) {
    if map.regions.values().all(|region| region.no_measure_no_home) {
        let problem = "no region may be measured (`NoMeasureNoHome`), so no client has a home";
        findings.error("Regions", problem, "allow at least one region to be a home");
    }
}

/// The node's address or host name, and its DERP port.
fn endpoint(node: &Node) -> (String, Option<u16>) {
    let address = [&node.ipv4, &node.ipv6].into_iter().find(|address| address.parse::<IpAddr>().is_ok());
    (address.unwrap_or(&node.host_name).to_ascii_lowercase(), node.derp_port())
}

fn check_endpoints(map: &DerpMap, findings: &mut Findings) {
    let mut seen: BTreeMap<(String, Option<u16>), (RegionId, String)> = BTreeMap::new();
    for (key, region) in &map.regions {
        let nodes = region.nodes.iter().enumerate().filter(|(_, node)| !node.host_name.is_empty() && node.stun_port >= 0);
        for (index, node) in nodes.filter(|_| !region.no_measure_no_home) {
            let path = format!("Regions[{key}].Nodes[{index}]");
            let Some((other_region, other)) = seen.insert(endpoint(node), (*key, path.clone())) else { continue };
            if other_region == *key {
                // A STUN-only duplicate is useful: it directs another of a client's three STUN requests to the same server.
                if !node.stun_only {
                    findings.warning(path, format!("is the same server as {other}"), "list each server once in a region");
                }
            } else {
                let problem = format!(
                    "is the same server as {other}, and both answer STUN: the two regions have the same latency, so \
                     clients choose between them arbitrarily"
                );
                findings.warning(path, problem, "set `STUNPort` to -1 wherever the node stands in for another region");
            }
        }
    }
}

fn check_scores(map: &DerpMap, findings: &mut Findings) {
    let Some(scores) = map.home_params.as_ref().and_then(|params| params.region_score.as_ref()) else { return };
    for (region, score) in scores {
        let path = format!("HomeParams.RegionScore[{region}]");
        if *score <= 0.0 {
            findings.warning(
                path.clone(),
                format!("{score} is ignored"),
                "use a score above 0: below 1 favours the region, above 1 penalises it",
            );
        }
        if !map.regions.contains_key(region) && map.omit_default_regions {
            findings.warning(path, "there is no such region", "remove it");
        }
    }
    if !scores.is_empty() {
        let advice = "no action is needed for Tailscale; with Headscale, clients choose their home by latency only";
        findings.note("HomeParams", "Headscale drops it, so its clients receive no scores", advice);
    }
}

fn note_shuffle(map: &DerpMap, findings: &mut Findings) {
    let several: Vec<String> =
        map.regions.iter().filter(|(_, region)| region.nodes.len() > 1).map(|(key, _)| key.to_string()).collect();
    if several.is_empty() {
        return;
    }
    let problem = format!(
        "more than one node in {}: Headscale shuffles them at each refresh, which closes connections",
        several.join(", ")
    );
    findings.note(
        "Regions",
        problem,
        "no action is needed for Tailscale, or with `causeway link --manage`; otherwise list one node per region, behind a load balancer",
    );
}

#[cfg(test)]
mod tests;
