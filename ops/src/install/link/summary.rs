//! The summary that `causeway link` prints when its setup is complete.

use std::collections::BTreeSet;
use std::io;

use super::choices::Link;
use super::publisher::Route;
use crate::base::output::{Output, one_line};
use crate::observe::advice::ORDER_UNKNOWN;
use crate::publish::api::POLICY_IN_FILE;
use crate::publish::headscale::local::is_public_map;
use crate::publish::headscale::manager::link_file;
use crate::publish::headscale::manager_status::ManagerStatus;
use crate::publish::map::Kind;
use crate::publish::sync::{FAILOVER_VARIABLE, NO_FAULT_RESTARTS_VARIABLE, PUBLIC_MAP_VARIABLE};

const TAILSCALE: &str = "`tailscale netcheck` now lists the fleet's regions.\n\
    Tailscale does not support custom relays for features across tailnets, such as shared machines.";
const POLICY: &str = "The link writes the fleet's regions to Headscale's policy, so a new map needs no restart; `causeway link \
    --unmanage` removes them.";
const POLICY_OFFERED: &str = "`causeway link --policy` gives failover between regions without any restart, by adding the fleet's \
    regions to Headscale's policy.";
const PUBLIC_RELAYS: &str = "Clients may prefer Tailscale's public relays, as long as `derp.urls` lists them.";
const RESTART_COST: &str = "A restart can withdraw subnet routes for a moment, and reset connections through redundant subnet \
    routers. `--fault-restarts forbid` makes restarts rarer.";
const NO_FAULT_RESTARTS: &str = "It is not restarted for a silent relay, whose idle clients then wait up to two minutes. \
    `causeway status` therefore shows `FAILOVER no`.";
const NO_TLS: &str = "Without an https `server_url`, clients can take 10 s longer to get a new map, also in a failover.";
const UNMANAGED: &str =
    "Failover between regions needs `causeway link --manage`, which also edits and restarts Headscale for you.";
const ONE_REGION: &str = "Warning: clients now have only one region that answers STUN. A machine behind a NAT that varies its ports, \
    as pfSense and OPNsense do, then no longer announces its forwarded port, and direct connections to it can become relayed. A \
    second region avoids that, and so does `--public-relays keep`.";
const NOT_CHOSEN: &str = "The map follows the fleet's map settings. `causeway link --failover` adds failover between regions.";

/// Prints the summary. `keeper` is its first sentence.
pub(super) async fn print(link: &Link, keeper: &str, manager: Option<&ManagerStatus>, output: &mut Output<'_>) -> io::Result<()> {
    let (is_tailscale, has_file) = (link.publisher.is_tailscale(), link.publisher.route == Route::File);
    let choice = link.publisher.get(FAILOVER_VARIABLE);
    let headscale = if is_tailscale { link.headscale() } else { link.running_headscale().await };
    let mut lines = vec![keeper.to_owned()];
    let obstacle = if is_tailscale {
        lines.push(TAILSCALE.to_owned());
        None
    } else if !has_file {
        lines.push(POLICY.to_owned());
        None
    } else if let Some(status) = manager {
        let forbids_fault_restarts = link.publisher.get(NO_FAULT_RESTARTS_VARIABLE).is_some();
        lines.push("Headscale is restarted when the map changes; `causeway link --unmanage` undoes that.".to_owned());
        lines.push(if forbids_fault_restarts { NO_FAULT_RESTARTS } else { RESTART_COST }.to_owned());
        lines.extend((headscale.running.is_since_0_30 && headscale.has_policy_in_database()).then(|| POLICY_OFFERED.to_owned()));
        lines.push(served(status));
        lines.extend((stun_regions(link, status) == 1).then(|| ONE_REGION.to_owned()));
        lines.extend(link.publisher.get(PUBLIC_MAP_VARIABLE).map(|_| fallback(link)));
        if headscale.text("server_url").is_some_and(|url| url.starts_with("http://")) {
            lines.push(NO_TLS.to_owned());
        }
        lines.extend(status.problem.as_ref().map(|problem| format!("Warning: {problem}.")));
        status.order_problem.as_ref().map(|problem| format!("There is no failover between regions, because {problem}."))
    } else {
        lines.push(headscale.next_step(&link.files.map));
        Some(match (headscale.running.is_since_0_30, headscale.has_policy_in_database()) {
            (true, true) => POLICY_OFFERED.to_owned(),
            (true, false) => format!("{POLICY_IN_FILE}."),
            (false, _) => UNMANAGED.to_owned(),
        })
    };
    if !is_tailscale && headscale.list("derp.urls").iter().any(|url| is_public_map(url)) {
        lines.push(PUBLIC_RELAYS.to_owned());
    }
    let has_failover = choice == Some("true") && obstacle.is_none();
    if has_failover {
        lines.push(
            "The map is ready for failover: each region also lists the nodes of any other regions, after its own.".to_owned(),
        );
        lines.extend(shared_server(link));
        lines.extend(is_tailscale.then(|| ORDER_UNKNOWN.to_owned()));
    } else if choice != Some("false") {
        lines.push(obstacle.unwrap_or_else(|| NOT_CHOSEN.to_owned()));
    }
    let linked = serde_json::json!({
        "network": link.files.network,
        "service": link.units.as_ref().map(|units| &units.link),
        "map_file": has_file.then_some(&link.files.map),
        "managed": manager.is_some(),
        "policy": !has_file,
        "failover": has_failover,
        "on_same_server": link.local_relays,
    });
    output.event(&linked, || lines.join("\n"))
}

/// What a power cut of this server would do, if a relay runs on it.
fn shared_server(link: &Link) -> Option<String> {
    let names = one_line(&link.local_relays.join(", "));
    if link.local_relays.is_empty() {
        None
    } else if link.local_relays_have_neighbours {
        Some(format!(
            "This server also runs {names}, which comes last in its region, so that a power cut here affects no client."
        ))
    } else {
        Some(format!(
            "It does not cover a power cut of this server, which also runs {names}: nothing could send a new map, so that relay's \
             clients would wait up to two minutes. `causeway status` therefore shows `FAILOVER no`, until that region has a second \
             node."
        ))
    }
}

/// Counts the regions in Headscale's DERP maps where clients can discover their public address with STUN.
fn stun_regions(link: &Link, status: &ManagerStatus) -> usize {
    let ours = link_file::read(&link.files.map).unwrap_or_default().render();
    let regions = ours.regions.values().chain(status.other_regions.iter().map(|other| &other.region));
    let measured =
        regions.filter(|region| !region.no_measure_no_home && region.nodes.iter().any(|node| node.stun_port().is_some()));
    measured.map(|region| region.region_id).collect::<BTreeSet<_>>().len()
}

/// Describes the process that keeps the map current.
pub(super) fn keeper(link: &Link, has_failed: bool) -> String {
    let task = if has_failed { "keeps retrying what has failed" } else { "keeps the map current" };
    match &link.units {
        Some(units) => format!("The service {} {task}.", units.link),
        None => format!("This command runs until Ctrl-C, and {task}."),
    }
}

fn served(status: &ManagerStatus) -> String {
    let Some(map) = &status.served else { return "Which map it serves is unknown.".to_owned() };
    let regions: Vec<_> =
        map.regions_of(Kind::Fleet).map(|region| format!("{} ({})", region.id(), region.labels.region_code)).collect();
    format!("Headscale serves these regions of the fleet: {}.", regions.join(", "))
}

fn fallback(link: &Link) -> String {
    if link_file::read(&link.files.map).is_ok_and(|map| !map.ids_of(Kind::PublicCopy).is_empty()) {
        "Clients fall back on Tailscale's public relays if none of yours answers.".to_owned()
    } else {
        "Warning: there is no fallback until the link can fetch Tailscale's map; `causeway status` shows why.".to_owned()
    }
}
