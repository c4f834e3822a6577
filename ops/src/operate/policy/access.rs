//! Works out which clients a policy admits, as far as its text and lists show, and which ones a new policy would readmit.

use std::collections::{BTreeMap, BTreeSet};

use causeway_proto::key_list::{self, Entry, Purpose};
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_rpc::wire::policy::Content;
use serde::{Deserialize, Serialize};
use toml_edit::{Item, TableLike};

use super::edit::{sources, without_query};
use super::{Document, for_each_network, text_of};

/// The clients that a policy admits. It contains no secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    /// The networks by ID. `default` is missing if the policy has turned it off.
    networks: BTreeMap<String, Network>,
    /// The deny list of `[admission]`, which applies to all networks.
    denied: BTreeSet<String>,
}

/// A network, which admits a client if all of its sources do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Network {
    /// `None` without an allow list.
    allowed: Option<BTreeSet<String>>,
    denied: BTreeSet<String>,
    /// The admission services that the network queries, each written as the policy's key and its value.
    services: BTreeSet<String>,
}

impl Network {
    fn of(table: &dyn TableLike, is_default: bool, document: &Document) -> Self {
        let list = |key: &str, purpose| document.file(text_of(table, key)).map(|text| entries(text, purpose));
        let is_set = |key: &&str| !text_of(table, key).is_empty();
        let services = ["verify_url", "tailscale_client_id", "tailscaled_socket"].into_iter().filter(is_set);
        let mut services: BTreeSet<String> =
            services.map(|key| format!("{key} = {:?}", without_query(text_of(table, key)))).collect();
        // The `tailscaled` source has a default socket, so it can be in use without `tailscaled_socket`.
        if is_default && sources(table).contains(&"tailscaled") {
            services.insert("sources = [\"tailscaled\"]".to_owned());
        }
        Self {
            allowed: list("allow_file", Purpose::Allow),
            denied: list("deny_file", Purpose::Deny).unwrap_or_default(),
            services,
        }
    }

    fn lists(&self, key: &str) -> bool {
        self.allowed.as_ref().is_some_and(|allowed| allowed.contains(key))
    }

    fn is_open(&self) -> bool {
        self.allowed.is_none() && self.services.is_empty()
    }
}

/// The keys of a list, and the lines `app:NAME` of a deny list.
fn entries(list: &str, purpose: Purpose) -> BTreeSet<String> {
    let rows = key_list::entries(list, purpose).filter_map(Entry::into_row);
    let entry = |row: key_list::Row<'_>| match row.key {
        Ok(key) => Some(key.to_text()),
        Err(_) => Some(row.text.split('#').next()?.trim().to_owned()).filter(|text| text.contains("app:")),
    };
    rows.filter_map(entry).collect()
}

impl Access {
    /// The access that `content` grants. `None` if the policy leaves admission to each node. Every key list must include its
    /// data.
    pub(crate) fn of(content: &Content) -> Option<Self> {
        let document = Document::of_content(content).ok()?;
        let mut access: Option<Self> = None;
        for_each_network(&mut document.toml.clone(), |id, table| {
            let (access, is_default) = (access.get_or_insert_default(), id == DEFAULT_NETWORK);
            let mut network = Network::of(table, is_default, &document);
            if is_default {
                access.denied = std::mem::take(&mut network.denied);
            }
            if table.get("default_network").and_then(Item::as_bool) != Some(false) {
                access.networks.insert(id.to_owned(), network);
            }
        });
        access
    }

    pub(crate) fn without_denials(mut self) -> Self {
        self.denied.clear();
        self.networks.values_mut().for_each(|network| network.denied.clear());
        self
    }

    fn denies(&self, network: &Network, entry: &str) -> bool {
        self.denied.contains(entry) || network.denied.contains(entry)
    }

    /// Whether no list keeps `entry` out of `network`.
    fn may_admit(&self, network: &Network, entry: &str) -> bool {
        !self.denies(network, entry) && (network.allowed.is_none() || network.lists(entry) || entry.contains("app:"))
    }

    /// Whether some network is certain to pass `entry` on to its services, or to admit it.
    fn welcomes(&self, entry: &str) -> bool {
        self.networks.values().any(|network| !self.denies(network, entry) && (network.is_open() || network.lists(entry)))
    }

    /// The keys and settings whose access `edited` has withdrawn, compared with `base`, and that `new` would admit again.
    pub(crate) fn readmitted(base: &Self, edited: &Self, new: &Self) -> Vec<String> {
        let mut readmitted = BTreeSet::new();
        let admits_everybody = edited.networks.values().any(Network::is_open);
        let unrestricted = Network::default();
        for (id, after) in &new.networks {
            let (before, now) = (base.networks.get(id), edited.networks.get(id));
            let (old, current) = (before.unwrap_or(&unrestricted), now.unwrap_or(&unrestricted));
            let denied = edited.denied.iter().chain(&current.denied).filter(|entry| !base.denies(old, entry));
            let unlisted = old.allowed.iter().flatten().filter(|key| !edited.may_admit(current, key) && base.may_admit(old, key));
            readmitted
                .extend(denied.chain(unlisted).filter(|entry| new.may_admit(after, entry) && !edited.welcomes(entry)).cloned());
            match (before, now) {
                _ if admits_everybody => {}
                (None, _) => {}
                (Some(_), None) => drop(readmitted.insert(format!("the network `{id}`"))),
                (Some(before), Some(now)) => {
                    let services =
                        now.services.iter().filter(|it| !before.services.contains(*it) && !after.services.contains(*it));
                    let list =
                        (now.allowed.is_some() && before.allowed.is_none() && after.allowed.is_none()).then_some("allow_file");
                    let settings = services.map(String::as_str).chain(list);
                    readmitted
                        .extend(settings.map(|setting| format!("the clients that `{setting}` keeps out of the network `{id}`")));
                }
            }
        }
        readmitted.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(digit: char) -> String {
        format!("nodekey:{}", digit.to_string().repeat(64))
    }

    /// `+12` is an allow list with the keys 1 and 2, `-3` a deny list, `?` a URL, and `/` begins the named network `lab`.
    fn access(short: &str) -> Access {
        let mut text = "[admission]\n".to_owned();
        let mut files = "[files]\n".to_owned();
        for (index, word) in short.split_whitespace().enumerate() {
            files += &format!("f{index} = '''{}'''\n", word.chars().skip(1).map(|digit| key(digit) + "\n").collect::<String>());
            text += &match &word[..1] {
                "+" => format!("allow_file = 'f{index}'\n"),
                "-" => format!("deny_file = 'f{index}'\n"),
                "?" => format!("verify_url = 'https://h{}/verify?secret'\n", &word[1..]),
                "!" => "default_network = false\n".to_owned(),
                _ => "[[admission.networks]]\nname = 'lab'\n".to_owned(),
            };
        }
        Access::of(&Document::parse(&(text + &files)).expect("valid").into_draft(&Content::default()).0).expect("admission")
    }

    #[test]
    fn only_a_withdrawal_by_hand_that_the_new_policy_undoes_is_named() {
        let url = "the clients that `verify_url = \"https://h1/verify\"` keeps out of the network `default`";
        for (base, edited, new, expected) in [
            ("+12", "+1", "+12", key('2')),
            ("+12", "+1", "+123", key('2')),
            ("+12", "+1", "?1", key('2')),
            ("?1", "?1 -2", "?1", key('2')),
            ("+1", "+1 -2", "+12", key('2')),
            ("?1 / +12", "?1 / +1", "?1 / +12", key('2')),
            ("! / +12", "! -2 / +12", "! / +12", key('2')),
            ("?1 / +1", "?1", "?1 / +1", "the network `lab`".to_owned()),
            ("/ +1", "! / +1", "/ +1", "the network `default`".to_owned()),
            ("", "?1", "", url.to_owned()),
            ("?2", "?1", "?2", url.to_owned()),
            ("+12", "+1", "+1", String::new()),
            ("+12", "+12 -2", "+1", String::new()),
            ("+1", "+1", "+12", String::new()),
            ("-2", "-2", "", String::new()),
            ("+12", "+123", "+12", String::new()),
            ("+12 / +3", "", "+12 / +3", String::new()),
            ("+12 / +3", "+1 / +23", "+12 / +3", String::new()),
        ] {
            let readmitted = Access::readmitted(&access(base), &access(edited), &access(new));
            assert_eq!(readmitted.concat(), expected, "{base}, then {edited}, then {new}");
        }
    }

    proptest! {
        #[test]
        fn nothing_is_readmitted_without_an_edit_or_by_keeping_it(policies in prop::array::uniform2(r"(\+[12]{1,2} )?(-[12] )?(\?[12] )?(! )?(/ \+[12])?")) {
            let [one, other] = policies.map(|short| access(&short));
            prop_assert_eq!(Access::readmitted(&one, &one, &other), Vec::<String>::new());
            prop_assert_eq!(Access::readmitted(&one, &other, &other), Vec::<String>::new());
            prop_assert!(!serde_json::to_string(&one).expect("JSON").contains("secret"));
        }
    }
}
