//! Edits one fleet's regions in a tailnet policy file (HuJSON), and keeps everything else as it is written.
//!
//! A comment inside each region marks it as the fleet's, so that a retired region can be distinguished from another
//! operator's.

use std::ops::RangeInclusive;

use causeway_proto::derpmap::cross_listing::is_substitute;
use causeway_proto::derpmap::{DerpMap, Region};
use causeway_proto::id::RegionId;
use jsonc_parser::ParseOptions;
use jsonc_parser::cst::{CstContainerNode, CstInputValue, CstObject, CstObjectProp, CstRootNode};
use serde::Serialize;
use serde_json::ser::PrettyFormatter;

use crate::publish::other_regions::is_same_server;

/// Tailscale reserves the other ids for its own regions.
const CUSTOM_IDS: RangeInclusive<u64> = 900..=999;

/// The comment that marks a fleet's region. The fleet's name and a backtick follow it.
const MARKER: &str = "// Managed by `causeway derpmap sync --fleet ";

/// The name in the marker, unless `--fleet` sets another.
pub(in crate::publish) const DEFAULT_FLEET: &str = "relay";

/// Returns `policy` with the regions of `map`, and without the other regions that are marked as those of `fleet`.
///
/// # Errors
/// The policy is invalid, or uses one of the ids for other relays.
pub(crate) fn with_regions(policy: &str, fleet: &str, map: &DerpMap) -> Result<String, String> {
    if let Some(id) = map.regions.keys().find(|id| !CUSTOM_IDS.contains(&id.0)) {
        return Err(format!("the fleet has region {}, but custom regions must have ids from 900 to 999", id.0));
    }
    let root = CstRootNode::parse(policy, &ParseOptions::default()).map_err(|error| format!("invalid HuJSON: {error}"))?;
    let derp_map = object_in(&root.object_value().ok_or("expected an object")?, "derpMap")?;
    let (regions, marker) = (object_in(&derp_map, "Regions")?, marker(fleet));
    if map.regions.is_empty() && regions.properties().iter().all(|property| is_marked(property, fleet)) {
        return if regions.properties().is_empty() { Ok(policy.to_owned()) } else { without_regions(&root, &derp_map, &regions) };
    }
    for property in regions.properties() {
        let is_current = map.regions.keys().any(|id| property.decoded_name() == Some(id.0.to_string()));
        if !is_current && is_marked(&property, fleet) {
            property.remove();
        }
    }
    for (id, region) in &map.regions {
        let property = match regions.get(&id.0.to_string()) {
            Some(property) if is_up_to_date(&property, region, &marker)? => continue,
            Some(property) => property,
            None => {
                regions.ensure_multiline();
                regions.append(&id.0.to_string(), CstInputValue::Null)
            }
        };
        let unit = root.single_indent_text().unwrap_or_else(|| "\t".to_owned());
        let newline =
            format!("{}{}", if policy.contains("\r\n") { "\r\n" } else { "\n" }, property.indent_text().unwrap_or_default());
        // Pass the text as a number: the parser inserts numbers verbatim, which is the only way to insert a comment.
        property.set_value(CstInputValue::Number(render(region, &marker, &unit)?.replace('\n', &newline)));
    }
    Ok(root.to_string())
}

/// Removes `regions`, and `derp_map` too if it holds nothing else.
fn without_regions(root: &CstRootNode, derp_map: &CstObject, regions: &CstObject) -> Result<String, String> {
    let omits_defaults = |property: &CstObjectProp| {
        property.decoded_name().is_some_and(|name| name.eq_ignore_ascii_case("OmitDefaultRegions"))
            && property.value().and_then(|value| value.as_boolean_lit()).is_some_and(|flag| flag.value())
    };
    if derp_map.properties().iter().any(omits_defaults) {
        return Err("clients would have no relay: first remove `OmitDefaultRegions` from `derpMap`".to_owned());
    }
    let removed = if derp_map.properties().len() == 1 { derp_map } else { regions };
    if let Some(CstContainerNode::ObjectProp(property)) = removed.parent() {
        property.remove();
    }
    Ok(root.to_string())
}

/// The regions of `policy` that are marked as those of `fleet`, or that `map` would adopt. The marker alone is not enough,
/// because some tools drop comments.
pub(crate) fn own_regions(policy: &str, fleet: &str, map: &DerpMap) -> DerpMap {
    let root = CstRootNode::parse(policy, &ParseOptions::default()).ok();
    let mut regions = root.as_ref().and_then(region_properties).unwrap_or_default();
    regions.retain(|property| {
        let wanted = id_of(property).and_then(|id| map.regions.get(&id));
        is_marked(property, fleet) || wanted.is_some_and(|region| is_up_to_date(property, region, &marker(fleet)).is_ok())
    });
    let regions = regions.iter().filter_map(region_in).map(|region| (region.region_id, region));
    DerpMap { regions: regions.collect(), ..DerpMap::default() }
}

/// The IDs of the regions of `policy` that are not marked as those of `fleet`.
pub(crate) fn other_ids(policy: &str, fleet: &str) -> Vec<RegionId> {
    let Ok(root) = CstRootNode::parse(policy, &ParseOptions::default()) else { return Vec::new() };
    region_properties(&root).iter().flatten().filter(|region| !is_marked(region, fleet)).filter_map(id_of).collect()
}

/// The regions of `map` whose IDs `policy` uses for other relays, each with an error.
pub(crate) fn conflicts(policy: &str, fleet: &str, map: &DerpMap) -> Vec<(RegionId, String)> {
    let Ok(root) = CstRootNode::parse(policy, &ParseOptions::default()) else { return Vec::new() };
    let conflict = |property| {
        let id = id_of(property)?;
        Some((id, is_up_to_date(property, map.regions.get(&id)?, &marker(fleet)).err()?))
    };
    let regions = region_properties(&root).unwrap_or_default();
    regions.iter().filter_map(conflict).collect()
}

/// A warning for each hand-written value that adopting a region of `policy` replaces.
pub(crate) fn lost_values(policy: &str, map: &DerpMap) -> Vec<String> {
    let root = CstRootNode::parse(policy, &ParseOptions::default()).ok();
    let regions = root.as_ref().and_then(region_properties).unwrap_or_default();
    let mut losses = Vec::new();
    for old in regions.iter().filter(|region| marker_of(region).is_none()).filter_map(region_in) {
        let Some(new) = map.regions.get(&old.region_id) else { continue };
        let mut values =
            vec![("region.code", &old.region_code, &new.region_code), ("region.name", &old.region_name, &new.region_name)];
        for node in &old.nodes {
            match new.nodes.iter().find(|new| is_same_server(new, node)) {
                Some(new) => {
                    values.extend([("advertise.ipv4", &node.ipv4, &new.ipv4), ("advertise.ipv6", &node.ipv6, &new.ipv6)])
                }
                None => losses
                    .push(format!("warning: region {} loses the node {:?}, which is not in the fleet", old.region_id, node.name)),
            }
        }
        for (key, value, _) in values.into_iter().filter(|(_, old, new)| !old.is_empty() && old != new) {
            losses.push(format!("warning: region {} loses {value:?}: to keep it, set `{key}` on the node", old.region_id));
        }
    }
    losses
}

fn region_properties(root: &CstRootNode) -> Option<Vec<CstObjectProp>> {
    Some(object_in(&object_in(&root.object_value()?, "derpMap").ok()?, "Regions").ok()?.properties())
}

fn region_in(property: &CstObjectProp) -> Option<Region> {
    serde_json::from_value(property.value()?.to_serde_value()?).ok()
}

/// The object at `name`, which Tailscale matches without regard to case. It is created if it is missing or null.
fn object_in(parent: &CstObject, name: &str) -> Result<CstObject, String> {
    let mut found = parent.properties();
    found.retain(|property| property.decoded_name().is_some_and(|found| found.eq_ignore_ascii_case(name)));
    match &found[..] {
        [] => Ok(parent.object_value_or_set(name)),
        [one] if one.value().is_some_and(|value| value.as_null_keyword().is_some()) => Ok(one.object_value_or_set()),
        [one] => one.object_value().ok_or_else(|| format!("`{name}` is not an object")),
        _ => Err(format!("`{name}` occurs more than once: merge the occurrences")),
    }
}

fn id_of(region: &CstObjectProp) -> Option<RegionId> {
    region.decoded_name()?.parse().ok().map(RegionId)
}

fn marker(fleet: &str) -> String {
    format!("{MARKER}{fleet}`")
}

fn is_marked(region: &CstObjectProp, fleet: &str) -> bool {
    marker_of(region).is_some_and(|found| found.starts_with(&marker(fleet)))
}

fn marker_of(region: &CstObjectProp) -> Option<String> {
    let mut comments = region.object_value()?.children().into_iter().filter_map(|child| Some(child.as_comment()?.to_string()));
    comments.find(|comment| comment.starts_with(MARKER))
}

/// Whether the policy's region is marked as the fleet's and equals `region`. Fails unless it belongs to the fleet: marked as
/// such, or pasted by hand with one of its servers.
fn is_up_to_date(property: &CstObjectProp, region: &Region, marker: &str) -> Result<bool, String> {
    let id = region.region_id.0;
    let present = region_in(property);
    let shares_a_host = present
        .iter()
        .flat_map(|present| &present.nodes)
        .any(|present| region.nodes.iter().any(|node| !is_substitute(node) && is_same_server(node, present)));
    match marker_of(property) {
        Some(found) if found.starts_with(marker) => Ok(present.as_ref() == Some(region)),
        Some(found) => Err(format!("region {id} belongs to another fleet ({found}): pass that --fleet, or change region.id")),
        None if shares_a_host => Ok(false),
        None => Err(format!(
            "region {id} is in use, and lists no node of this fleet: remove it, or change region.id. For a node from `join`, run `causeway node leave`, and join again with a free --region-id"
        )),
    }
}

fn render(region: &Region, marker: &str, indent: &str) -> Result<String, String> {
    let mut json = Vec::new();
    let mut serializer = serde_json::Serializer::with_formatter(&mut json, PrettyFormatter::with_indent(indent.as_bytes()));
    region.serialize(&mut serializer).map_err(|error| format!("failed to encode region {}: {error}", region.region_id.0))?;
    Ok(String::from_utf8_lossy(&json).replacen('{', &format!("{{\n{indent}{marker}"), 1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    const POLICY: &str = r#"// Our policy.
{
	"acls": [{"action": "accept", "src": ["*"], "dst": ["*:*"]}], /* "derpMap": {} */
	"DERPMap": {
		"OmitDefaultRegions": true,
		"regions": {
			"1": null, // Not New York.
			// The old derper.
			"900": {"RegionID": 900, "Nodes": [{"HostName": "derper.example"}]},
		},
	},
}
"#;

    fn map(regions: &[(u64, &str)]) -> DerpMap {
        let region = |(id, host): &(u64, &str)| {
            let node = json!({"Name": host, "RegionID": id, "HostName": host});
            (id.to_string(), json!({"RegionID": id, "RegionCode": "a", "RegionName": "\"}, // {", "Nodes": [node]}))
        };
        serde_json::from_value(json!({"Regions": regions.iter().map(region).collect::<serde_json::Map<_, _>>()})).expect("a map")
    }

    fn parsed(policy: &str) -> Value {
        CstRootNode::parse(policy, &ParseOptions::default()).expect("HuJSON").to_serde_value().expect("a value")
    }

    #[test]
    fn removing_the_last_region_restores_the_policy() {
        let remove = |policy: &str| with_regions(policy, "a", &DerpMap::default());
        let add = |policy: &str| with_regions(policy, "a", &map(&[(901, "a.example")])).expect("a policy");
        for policy in
            ["{\n\t// Everyone.\n\t\"acls\": [],\n}\n", "{\n\t\"derpMap\": {\n\t\t\"OmitDefaultRegions\": false,\n\t},\n}\n"]
        {
            assert_eq!(remove(policy).as_deref(), Ok(policy));
            assert_eq!(remove(&add(policy)).as_deref(), Ok(policy));
        }
        let error = remove(&add(r#"{"derpMap": {"omitDefaultRegions": true}}"#)).expect_err("no relay would be left");
        assert!(error.contains("first remove `OmitDefaultRegions`"), "{error}");
    }

    #[test]
    fn a_region_is_adopted_by_its_address_and_its_lost_values_are_named() {
        let map = |code: &str, node: &str| {
            format!(
                r#"{{"Regions": {{"900": {{"RegionID": 900, "RegionCode": "{code}", "Nodes": [{{"DERPPort": 9443, {node}}}]}}}}}}"#
            )
        };
        let policy = format!(r#"{{"derpMap": {}}}"#, map("home", r#""IPv4": "203.0.113.7""#));
        let ours = DerpMap::from_json(map("derp", r#""HostName": "203.0.113.7""#).as_bytes()).expect("a map");
        let losses = lost_values(&policy, &ours);
        assert!(matches!(&losses[..], [code, ip] if code.contains("region.code") && ip.contains("advertise.ipv4")), "{losses:?}");
        assert_eq!(lost_values(&with_regions(&policy, "relay", &ours).expect("adopted"), &ours), [""; 0]);
    }

    #[test]
    fn only_the_fleets_regions_are_added_changed_and_removed() {
        let first = with_regions(POLICY, "a", &map(&[(901, "a.example"), (902, "b.example")])).expect("added");
        let mut lines = first.lines();
        assert!(POLICY.lines().all(|line| lines.any(|kept| kept == line)), "{first}");
        assert!(
            first.contains(
                "\t\t\t\"901\": {\n\t\t\t\t// Managed by `causeway derpmap sync --fleet a`\n\t\t\t\t\"RegionID\": 901,"
            ),
            "{first}"
        );
        let shared = with_regions(&first, "ab", &map(&[(903, "other.example")])).expect("another fleet");
        let changed = parsed(&with_regions(&shared, "a", &map(&[(902, "c.example")])).expect("changed"));
        let regions = changed["DERPMap"]["regions"].as_object().expect("regions");
        assert_eq!(regions.keys().collect::<Vec<_>>(), ["1", "900", "902", "903"]);
        assert_eq!(regions["902"]["Nodes"][0]["HostName"], "c.example");
    }

    #[test]
    fn a_region_in_use_is_adopted_only_if_it_lists_one_of_the_fleets_nodes() {
        let adopted = with_regions(POLICY, "a", &map(&[(900, "DERPER.example")])).expect("adopted");
        assert!(adopted.contains("// The old derper.\n\t\t\t\"900\": {\n\t\t\t\t// Managed by"), "{adopted}");
        for (policy, regions, why) in [
            (POLICY, (900, "a.example"), "region 900 is in use"),
            (&adopted, (900, "derper.example"), "belongs to another fleet"),
            (POLICY, (1, "a.example"), "ids from 900 to 999"),
            ("{\"derpMap\": []}", (900, "a.example"), "`derpMap` is not an object"),
            ("{\"derpMap\": {}, \"derpmap\": {}}", (900, "a.example"), "more than once"),
            ("<html>", (900, "a.example"), "invalid HuJSON"),
        ] {
            let error = with_regions(policy, "b", &map(&[regions])).expect_err(why);
            assert!(error.contains(why), "{error}");
        }
    }

    proptest! {
        #[test]
        fn any_layout_gets_the_regions_once_and_keeps_its_rules(
            gap in "( |\n|\r\n|\t|// c\n|/\\* c \\*/){0,3}",
            map_field in "(|,\"derpMap\":(null|\\{\\}|\\{\"Regions\":(null|\\{\\}|\\{\"1\":null,?\\})\\})),?",
            ids in proptest::collection::btree_set(CUSTOM_IDS, 1..4),
        ) {
            let policy = format!("{gap}{{{gap}\"acls\":{gap}[1]{gap}{}{gap}}}{gap}", map_field.replace('{', &format!("{{{gap}")));
            let hosts: Vec<(u64, String)> = ids.iter().map(|id| (*id, format!("{id}.example"))).collect();
            let map = map(&hosts.iter().map(|(id, host)| (*id, host.as_str())).collect::<Vec<_>>());
            let updated = with_regions(&policy, "a", &map).expect("valid");
            prop_assert_eq!(&with_regions(&updated, "a", &map).expect("valid"), &updated);
            prop_assert_eq!(updated.matches("// c").count() + updated.matches("/* c */").count(), policy.matches(" c").count(), "{}", updated);
            let value = parsed(&updated);
            prop_assert_eq!(&value["acls"], &json!([1]));
            prop_assert!(ids.iter().all(|id| value["derpMap"]["Regions"][id.to_string()]["RegionID"] == *id));
        }
    }
}
