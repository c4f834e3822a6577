//! Reads the names of machines from Headscale's API.

use std::time::UNIX_EPOCH;

use anyhow::anyhow;
use causeway_proto::key::NodePublic;
use causeway_proto::network::clean_name;
use causeway_proto::time::whole_us;
use causeway_rpc::wire::networks::Machine;
use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use zeroize::Zeroizing;

use crate::base::failure::Failure;
use crate::base::web;
use crate::publish::api::Api;

const API: &str = "Headscale's API";
const RESPONSE_LEN_MAX: usize = 512 << 20;

/// Headscale's list of nodes. The field is required, so that another JSON object is not mistaken for an empty network. The aliases
/// are the names in `/api/v2`.
#[derive(Deserialize)]
struct NodeList {
    #[serde(alias = "devices")]
    nodes: Vec<Node>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Node {
    id: String,
    node_key: String,
    given_name: String,
    /// In `/api/v2`, the given name and the tailnet's domain.
    name: String,
    /// An object, or in `/api/v2` only a name.
    user: Value,
    #[serde(alias = "expires")]
    expiry: Option<String>,
    key_expiry_disabled: bool,
    #[serde(alias = "addresses")]
    ip_addresses: Option<Vec<String>>,
}

pub(crate) async fn list(api: &Api) -> Result<Vec<Machine>, Failure> {
    let (status, _, body) = web::send(API, api.log_in().await?.machines_request(), RESPONSE_LEN_MAX).await?;
    // The body can hold pre-auth keys, so no part of it goes into an error.
    let body = Zeroizing::new(body);
    if status == StatusCode::OK {
        return parse(&body).ok_or_else(|| anyhow!("{API}: the response is not a list of nodes; check --names").into());
    }
    api.log_out();
    let failed = format!("{API}: HTTP {status}");
    Err(if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
        api.rejection(&failed)
    } else {
        anyhow!(failed).into()
    })
}

fn parse(body: &[u8]) -> Option<Vec<Machine>> {
    let first = |names: &[Option<&str>]| clean_name(names.iter().flatten().find(|name| !name.is_empty()).unwrap_or(&""));
    let machines = serde_json::from_slice::<NodeList>(body).ok()?.nodes.into_iter().filter_map(|node| {
        let (key, user) = (node.node_key.parse::<NodePublic>().ok()?, node.user);
        let name = first(&[Some(&node.given_name), node.name.split('.').next()]);
        let user = first(&[user["name"].as_str(), user["email"].as_str(), user.as_str()]);
        Some(Machine {
            key: key.as_bytes().to_vec().into(),
            id: clean_name(&node.id),
            name,
            user,
            expires_us: expires_us(node.expiry.as_deref().filter(|_| !node.key_expiry_disabled)),
            addresses: node.ip_addresses.unwrap_or_default(),
        })
    });
    Some(machines.collect())
}

/// Converts Headscale's expiry to the format of [`Machine::expires_us`]. For a login that never expires, Headscale sends no time
/// or Go's zero time.
fn expires_us(expiry: Option<&str>) -> Option<u64> {
    match expiry {
        None | Some("0001-01-01T00:00:00Z") => Some(0),
        Some(time) => Some(whole_us(humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok()?).max(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_a_time_or_never_or_unknown() {
        let times = [None, Some("0001-01-01T00:00:00Z"), Some("1970-01-01T00:02:03.000004567Z"), Some("soon")];
        assert_eq!(times.map(expires_us), [Some(0), Some(0), Some(123_000_004), None]);
    }

    #[test]
    fn nodes_without_a_user_or_a_key_do_not_spoil_the_list() {
        let key = format!("nodekey:{}", "5c".repeat(32));
        let list = serde_json::json!({ "nodes": [
            { "id": "1", "nodeKey": key, "givenName": "nas-2", "name": "nas", "user": { "name": "", "email": "ann@example.com" } },
            { "id": "2", "nodeKey": key, "name": "ci\u{1b}", "user": null, "preAuthKey": { "key": "secret" } },
            { "id": "3", "nodeKey": "" },
        ]});
        let machines = parse(list.to_string().as_bytes()).expect("a list");
        let names: Vec<[&str; 3]> = machines.iter().map(|machine| [&*machine.id, &machine.name, &machine.user]).collect();
        assert_eq!(names, [["1", "nas-2", "ann@example.com"], ["2", "ci\\u{1b}", ""]]);
        let device = serde_json::json!({ "nodeKey": key, "name": "nas.ts.example", "user": "ann", "addresses": ["100.64.0.1"],
            "expires": "2001-01-01T00:00:00Z", "keyExpiryDisabled": true });
        let machines = parse(serde_json::json!({ "devices": [device] }).to_string().as_bytes()).expect("a list");
        let Machine { name, user, addresses, expires_us, .. } = &machines[0];
        assert_eq!((&**name, &**user, &*addresses[0], *expires_us), ("nas", "ann", "100.64.0.1", Some(0)));
        assert!(parse(br#"{"code":5,"message":"Not Found"}"#).is_none());
    }
}
