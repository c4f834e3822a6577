//! One entry of a DERP region, and how its role is encoded in its name. No other file of `causeway link` parses or builds these
//! names.

use std::net::IpAddr;

use causeway_client::Endpoint;
use causeway_proto::derpmap::Node;
use causeway_proto::derpmap::cross_listing::{SUFFIX_SEPARATOR, balancer_name};
use causeway_proto::derpmap::entry_name::{BY_NAME_ENDING, PLACEHOLDER_ENDING, PROXY_ENDING, PUBLIC_ENDING};
use causeway_proto::id::RegionId;

const STUN_MARK: &str = "+stun";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    /// The name by which the fleet knows the relay.
    pub(crate) relay: String,
    pub(crate) role: Role,
    pub(crate) suffix: Suffix,
    /// Its region, addresses and ports. `name` is empty.
    pub(crate) node: Node,
}

/// Why a region lists an entry. The example names are for a relay called `a`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// `a`: a node of this region.
    Own,
    /// `a@902`: a node of another region, for clients that reach none of region 902.
    Substitute,
    /// `a@proxy` or `a@902@proxy`: the reverse proxy of a node that is listed at its own port too.
    Proxy { of_substitute: bool },
    /// `a+stun1`: repeats the STUN server of an own node.
    StunCopy(u32),
    /// `a@name`: repeats an own node without its addresses, for clients whose map is older than a change of address.
    ByName,
    /// `1-2@public`: the second entry of Tailscale's region 1.
    Public,
    /// `1-2@placeholder`: has no address, so a client neither measures nor dials it.
    Placeholder,
}

/// A suffix of an entry's name. It makes the entry look changed although its address is the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Suffix {
    None,
    /// `a~2`: the relay's second outage. The new name makes the region's clients reconnect.
    Outage(u32),
    /// `a~0badcafe`: distinguishes the entry from an earlier version on Headscale's debug page.
    Version(String),
}

impl Suffix {
    /// Parses a suffix. A version digest that has only digits is read as an outage number, which does no harm.
    pub(crate) fn of(text: &str) -> Self {
        number(text).map_or_else(|| Self::Version(text.to_owned()), Self::Outage)
    }
}

impl Entry {
    pub(crate) fn placeholder(region_id: RegionId, number: usize) -> Self {
        let node = Node {
            region_id,
            host_name: "placeholder.invalid".to_owned(),
            ipv4: "none".to_owned(),
            ipv6: "none".to_owned(),
            stun_only: true,
            stun_port: -1,
            ..Node::default()
        };
        Self { relay: format!("{region_id}-{number}"), role: Role::Placeholder, suffix: Suffix::None, node }
    }

    pub(crate) fn parse(node: &Node) -> Self {
        let (name, suffix) = match node.name.rsplit_once(SUFFIX_SEPARATOR) {
            None => (node.name.as_str(), Suffix::None),
            Some((name, text)) => (name, Suffix::of(text)),
        };
        let stun_copy = name.rsplit_once(STUN_MARK).and_then(|(relay, text)| Some((relay, number(text)?)));
        let (relay, role) = if let Some(relay) = name.strip_suffix(PUBLIC_ENDING) {
            (relay, Role::Public)
        } else if let Some(relay) = name.strip_suffix(PLACEHOLDER_ENDING) {
            (relay, Role::Placeholder)
        } else if let Some(relay) = name.strip_suffix(BY_NAME_ENDING) {
            (relay, Role::ByName)
        } else if let Some((relay, number)) = stun_copy {
            (relay, Role::StunCopy(number))
        } else if let Some(name) = name.strip_suffix(PROXY_ENDING) {
            let relay = substituted(name, node.region_id);
            (relay.unwrap_or(name), Role::Proxy { of_substitute: relay.is_some() })
        } else {
            substituted(name, node.region_id).map_or((name, Role::Own), |relay| (relay, Role::Substitute))
        };
        Self { relay: relay.to_owned(), role, suffix, node: Node { name: String::new(), ..node.clone() } }
    }

    pub(crate) fn render(&self) -> Node {
        let name = match &self.suffix {
            Suffix::None => self.name(),
            Suffix::Outage(number) => format!("{}{SUFFIX_SEPARATOR}{number}", self.name()),
            Suffix::Version(text) => format!("{}{SUFFIX_SEPARATOR}{text}", self.name()),
        };
        Node { name, ..self.node.clone() }
    }

    /// The entry's name, without the suffix.
    pub(crate) fn name(&self) -> String {
        let (relay, region) = (&self.relay, self.node.region_id);
        match self.role {
            Role::Own => relay.clone(),
            Role::Substitute => format!("{relay}@{region}"),
            Role::Proxy { of_substitute: false } => format!("{relay}{PROXY_ENDING}"),
            Role::Proxy { of_substitute: true } => format!("{relay}@{region}{PROXY_ENDING}"),
            Role::StunCopy(number) => format!("{relay}{STUN_MARK}{number}"),
            Role::ByName => format!("{relay}{BY_NAME_ENDING}"),
            Role::Public => format!("{relay}{PUBLIC_ENDING}"),
            Role::Placeholder => format!("{relay}{PLACEHOLDER_ENDING}"),
        }
    }

    /// Whether both are versions of one entry, given that they are in the same region.
    pub(crate) fn is_version_of(&self, other: &Self) -> bool {
        self.relay == other.relay && self.role == other.role
    }

    /// Whether they differ at most in their suffixes.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.is_version_of(other) && self.node == other.node
    }

    pub(crate) const fn is_proxy(&self) -> bool {
        matches!(self.role, Role::Proxy { .. })
    }

    /// Whether the entry only repeats another. Such entries are added last, and take no part in any other decision.
    pub(crate) const fn is_copy(&self) -> bool {
        matches!(self.role, Role::StunCopy(_) | Role::ByName)
    }

    /// The outage number in the suffix, or 0 if no outage has renamed the entry.
    pub(crate) const fn outage(&self) -> u32 {
        if let Suffix::Outage(number) = self.suffix { number } else { 0 }
    }

    /// The endpoint that clients connect to, with everything that the connection depends on. `None` if the entry serves only
    /// STUN.
    pub(crate) fn server(&self) -> Option<Endpoint> {
        let endpoint = Endpoint::of_node(&self.node)?;
        Some(Endpoint { name: format!("{}:{}", endpoint.host_name, endpoint.port), ..endpoint })
    }

    pub(crate) fn with_suffix(&self, suffix: Suffix) -> Self {
        Self { suffix, ..self.clone() }
    }

    pub(crate) fn with_port_of(&self, other: &Self) -> Self {
        let node = Node { derp_port: other.node.derp_port, cert_name: other.node.cert_name.clone(), ..self.node.clone() };
        Self { node, ..self.clone() }
    }

    /// The entry that lists `proxy` beside this one.
    pub(crate) fn through_proxy(&self, proxy: &Self) -> Self {
        let mut entry = self.with_port_of(proxy);
        entry.role = Role::Proxy { of_substitute: self.role == Role::Substitute };
        entry.node.stun_port = -1;
        entry
    }

    /// The addresses at which clients dial the entry without DNS.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        [&self.node.ipv4, &self.node.ipv6].into_iter().filter_map(|address| address.parse().ok())
    }

    /// The entry that reaches the same port through DNS. A disabled address family stays disabled.
    pub(crate) fn by_name(&self) -> Self {
        let [ipv4, ipv6] =
            [&self.node.ipv4, &self.node.ipv6].map(|address| if address == "none" { "none" } else { "" }.to_owned());
        let node = Node { ipv4, ipv6, stun_port: -1, ..self.node.clone() };
        Self { relay: self.relay.clone(), role: Role::ByName, suffix: Suffix::None, node }
    }

    /// What Headscale's debug page shows of it. Addresses and pins are hidden.
    pub(crate) fn visible(&self) -> Self {
        let Node { region_id, derp_port, stun_port, .. } = self.node;
        let node = Node { region_id, host_name: self.node.host_name.clone(), derp_port, stun_port, ..Node::default() };
        Self { node, ..self.clone() }
    }
}

/// The relay that `name` stands for, if it is a substitute in `region`.
fn substituted(name: &str, region: RegionId) -> Option<&str> {
    name.strip_suffix(&format!("@{region}")).filter(|_| name != balancer_name(region))
}

/// A positive number as [`Entry::render`] writes it.
fn number(text: &str) -> Option<u32> {
    text.parse().ok().filter(|_| !text.starts_with(['0', '+']))
}
