//! Reads the names of machines from Headscale's API. The API key grants full access, so only the CLI holds it, never a node.

use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::anyhow;
use causeway_client::Trust;
use causeway_proto::key::NodePublic;
use causeway_proto::network::clean_name;
use causeway_proto::time::whole_us;
use causeway_rpc::wire::networks::Machine;
use reqwest::{Client, StatusCode, Url};
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::base::failure::Failure;
use crate::base::web;
use crate::client::token::IN_CONTAINER_VARIABLE;

const API: &str = "Headscale's API";
pub(crate) const KEY_VARIABLE: &str = "HEADSCALE_API_KEY";
const RESPONSE_LEN_MAX: usize = 512 << 20;

pub(crate) struct Api {
    client: Client,
    nodes: Url,
    /// The address of a plain HTTP listener, unless it is loopback.
    plain_address: Option<IpAddr>,
    key: Zeroizing<String>,
}

/// Headscale's list of nodes. The field is required, so that another JSON object is not mistaken for an empty network.
#[derive(Deserialize)]
struct NodeList {
    nodes: Vec<Node>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Node {
    id: String,
    node_key: String,
    given_name: String,
    name: String,
    user: Option<User>,
    expiry: Option<String>,
    ip_addresses: Option<Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct User {
    name: String,
    email: String,
}

impl Api {
    pub(crate) fn from_environment(url: &str, trust: Option<Trust>, timeout: Duration) -> Result<Self, Failure> {
        Self::new(url, &Zeroizing::new(std::env::var(KEY_VARIABLE).unwrap_or_default()), trust, timeout)
    }

    pub(crate) fn new(url: &str, key: &str, trust: Option<Trust>, timeout: Duration) -> Result<Self, Failure> {
        let usage = |problem: &str| Failure::Usage(format!("--names: {problem}"));
        let invalid = || usage("expected Headscale's https URL, such as https://headscale.example.com");
        let (base, plain_address) = if let Some(base) = web::secure_url(url) {
            (base, None)
        } else {
            let base = Url::parse(url).ok().filter(|base| base.scheme() == "http").ok_or_else(invalid)?;
            let address = base.host_str().and_then(|host| host.trim_matches(['[', ']']).parse().ok()).ok_or_else(invalid)?;
            (base, Some(address))
        };
        let key = Some(Zeroizing::new(key.trim().to_owned())).filter(|key| !key.is_empty());
        let key = key.ok_or_else(|| usage(&format!("set {KEY_VARIABLE} to a key from `headscale apikeys create`")))?;
        let client = if plain_address.is_some() { web::direct_client(timeout)? } else { web::client(&base, trust, timeout)? };
        Ok(Self { client, nodes: web::below(&base, ["api", "v1", "node"]), plain_address, key })
    }

    /// Fails if the API key would leave this machine unencrypted. The machine's addresses can change, so this is checked for each
    /// request.
    pub(crate) fn check_address(&self) -> Result<(), Failure> {
        // Compare with the interfaces' addresses. With `ip_nonlocal_bind`, a successful bind would not prove that the address is
        // local.
        let is_own = |address: &IpAddr| if_addrs::get_if_addrs().iter().flatten().any(|interface| interface.ip() == *address);
        match self.plain_address.filter(|address| !is_own(address)) {
            Some(address) => Err(Failure::Usage(format!(
                "--names: {address} is not an address of this machine: expected Headscale's https URL, such as \
                 https://headscale.example.com"
            ))),
            None => Ok(()),
        }
    }

    pub(crate) async fn machines(&self) -> Result<Vec<Machine>, Failure> {
        self.check_address()?;
        let (status, _, body) =
            web::send(API, self.client.get(self.nodes.clone()).bearer_auth(&**self.key), RESPONSE_LEN_MAX).await?;
        // The body can hold pre-auth keys, so no part of it goes into an error.
        let body = Zeroizing::new(body);
        match status {
            StatusCode::OK => {
                parse(&body).ok_or_else(|| anyhow!("{API}: the response is not a list of nodes; check --names").into())
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN if std::env::var_os(IN_CONTAINER_VARIABLE).is_some() => {
                Err(Failure::Usage(format!(
                    "{API} rejects the link's key: restart Headscale's container for a new one, or renew {KEY_VARIABLE} if you set that"
                )))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Failure::Usage(format!(
                "{API} rejects {KEY_VARIABLE}: it may have expired; run `headscale apikeys create --expiration 3650d`, and \
                     repeat `causeway link` or `causeway derpmap sync` with the new key in that variable"
            ))),
            _ => Err(anyhow!("{API}: HTTP {status}").into()),
        }
    }
}

fn parse(body: &[u8]) -> Option<Vec<Machine>> {
    let either = |preferred: &str, other: &str| clean_name(if preferred.is_empty() { other } else { preferred });
    let machines = serde_json::from_slice::<NodeList>(body).ok()?.nodes.into_iter().filter_map(|node| {
        let (key, user) = (node.node_key.parse::<NodePublic>().ok()?, node.user.unwrap_or_default());
        let (name, user) = (either(&node.given_name, &node.name), either(&user.name, &user.email));
        Some(Machine {
            key: key.as_bytes().to_vec().into(),
            id: clean_name(&node.id),
            name,
            user,
            expires_us: expires_us(node.expiry.as_deref()),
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
    fn plain_http_is_only_for_this_machines_addresses() {
        let check = |url: &str| Api::new(url, "key", None, Duration::from_secs(1))?.check_address();
        for interface in if_addrs::get_if_addrs().expect("the interfaces") {
            let url = format!("http://{}", std::net::SocketAddr::new(interface.ip(), 8080));
            assert!(check(&url).is_ok(), "{url}");
        }
        for url in ["http://198.51.100.77:8080", "http://0.0.0.0", "http://224.0.0.1", "http://hs.example.com", "ftp://127.0.0.1"]
        {
            assert!(matches!(check(url), Err(Failure::Usage(_))), "{url}");
        }
    }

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
        assert!(parse(br#"{"code":5,"message":"Not Found"}"#).is_none());
    }
}
