//! The edits that `init`, `join` and Terraform make to a policy. The rest of its text stays.

use causeway_proto::network::DEFAULT_NETWORK;
use toml_edit::{Array, Item, TableLike, Value};
use url::Url;

use super::{Document, admission, for_each_network, set_text, text_of};
use crate::base::web;

const VERIFY_URL: &str = "verify_url";
const VERIFY_URL_PLAIN: &str = "verify_url_plain";

pub(crate) fn without_query(url: &str) -> &str {
    url.split_once('?').map_or(url, |(base, _)| base)
}

/// The URL at which the Headscale server at `typed` verifies clients. `option` names the setting behind `allows_http`, for the
/// error message.
pub(crate) fn verify_url(typed: &str, allows_http: bool, option: &str) -> Result<Url, String> {
    let typed = if typed.contains("://") { typed.to_owned() } else { format!("https://{typed}") };
    let url = Url::parse(&typed).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or("expected Headscale's URL, such as https://hs.example.com")?;
    if !allows_http && web::secure_url(&typed).is_none() {
        return Err(format!("over plain HTTP, anyone on the path could admit clients: use https, or add {option}"));
    }
    Ok(if url.path().ends_with("/verify") { url } else { web::below(&url, ["verify"]) })
}

/// Whether the query of `old`, which may hold a token, may be sent to `new`: the host is the same, and HTTPS is not given up.
fn may_share_query(old: &str, new: &str) -> bool {
    let (Ok(old), Ok(new)) = (Url::parse(old), Url::parse(new)) else { return false };
    old.host() == new.host() && (old.scheme() == "http" || new.scheme() == "https")
}

impl Document {
    /// Whether the policy admits everybody: it has only the default network, and no admission source.
    pub(crate) fn is_open(&self) -> bool {
        let is_closed = |table: &dyn TableLike| {
            !sources(table).is_empty()
                || table.contains_key("networks")
                || table.get("default_network").and_then(Item::as_bool) == Some(false)
        };
        self.networks_with(is_closed).is_empty()
    }

    /// Adds an `[admission]` section if there is none. Without it, each node has its own rules.
    pub(crate) fn ensure_admission(&mut self) {
        self.toml.entry("admission").or_insert_with(toml_edit::table);
    }

    pub(crate) fn has_source(&self, source: &str) -> bool {
        !self.networks_with(|table| sources(table).contains(&source)).is_empty()
    }

    pub(crate) fn allows_plain_http(&self) -> bool {
        !self.networks_with(|table| table.get(VERIFY_URL_PLAIN).and_then(Item::as_bool) == Some(true)).is_empty()
    }

    /// Whether a network asks `url`, with any query.
    pub(crate) fn asks(&self, url: &str) -> bool {
        !self.networks_asking(url).is_empty()
    }

    /// Sets `verify_url` of the default network, or of the only network that has one. A URL without a query keeps the old query
    /// if it is on the same host.
    ///
    /// Returns the old URL without its query, or `None` if there is no such network.
    pub(crate) fn set_verify_url(&mut self, url: &str, allows_http: bool) -> Option<String> {
        if self.is_open() {
            admission(&mut self.toml)?.insert("sources", toml_edit::value(Array::from_iter([VERIFY_URL])));
        }
        let mut candidates = self.networks_asking(url);
        if candidates.is_empty() {
            candidates = self.networks_with(|table| sources(table).contains(&VERIFY_URL));
        }
        let network = candidates.iter().find(|id| *id == DEFAULT_NETWORK || candidates.len() == 1)?;
        let mut old = String::new();
        for_each_network(&mut self.toml, |id, table| {
            if id != network {
                return;
            }
            text_of(table, VERIFY_URL).clone_into(&mut old);
            match old.split_once('?') {
                Some((base, query)) if !url.contains('?') && may_share_query(base, url) => {
                    set_text(table, VERIFY_URL, format!("{url}?{query}"))
                }
                _ => set_text(table, VERIFY_URL, url.to_owned()),
            }
            if allows_http {
                table.insert(VERIFY_URL_PLAIN, toml_edit::value(true));
            }
        });
        Some(without_query(&old).to_owned())
    }

    pub(crate) fn has_region(&self, code: &str) -> bool {
        self.toml.get("regions").is_some_and(|regions| regions.get(code).is_some())
    }

    pub(crate) fn copy_region(&mut self, from: &str, to: &str) {
        if let Some(regions) = self.regions()
            && let Some(limits) = regions.get(from).cloned()
        {
            regions.insert(to, limits);
        }
    }

    pub(crate) fn remove_region(&mut self, code: &str) {
        if let Some(regions) = self.regions() {
            regions.remove(code);
        }
    }

    fn regions(&mut self) -> Option<&mut dyn TableLike> {
        self.toml.as_table_mut().get_mut("regions")?.as_table_like_mut()
    }

    fn networks_asking(&self, url: &str) -> Vec<String> {
        self.networks_with(|table| {
            sources(table).contains(&VERIFY_URL) && without_query(text_of(table, VERIFY_URL)) == without_query(url)
        })
    }

    /// The IDs of the networks whose table passes `test`.
    fn networks_with(&self, test: impl Fn(&dyn TableLike) -> bool) -> Vec<String> {
        let mut ids = Vec::new();
        for_each_network(&mut self.toml.clone(), |id, table| {
            if test(table) {
                ids.push(id.to_owned());
            }
        });
        ids
    }
}

pub(super) fn sources(network: &dyn TableLike) -> Vec<&str> {
    network.get("sources").and_then(Item::as_array).into_iter().flatten().filter_map(Value::as_str).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_stays_with_its_host() {
        for (url, is_kept) in [
            ("https://hs.example/other/verify", true),
            ("https://HS.example:8443/verify", true),
            ("http://hs.example/verify", false),
            ("https://hs.example.org/verify", false),
            ("https://hs.example/verify?new", false),
        ] {
            let text = "[admission]\nsources = ['verify_url']\nverify_url = 'https://hs.example/verify?fleet:default.query'";
            let mut document = Document::parse(text).expect("valid");
            document.set_verify_url(url, true);
            assert_eq!(document.bundle().contains("default.query"), is_kept, "{url}");
        }
    }
}
