//! The `[bootstrap_dns]` section.

use std::net::SocketAddr;

use crate::base::config::{Check, Section, section};

section! {
    pub struct BootstrapDnsSection {
        /// Names to resolve every 10 minutes and serve at /bootstrap-dns, for clients without working DNS.
        names: Vec<String>;
        /// Names that are returned only to clients that request one of them. With "NAME/TXTNAME", the TXT
        /// record of TXTNAME holds the percentage of clients that get an answer, 0 to 100.
        unpublished_names: Vec<String>;
        /// DNS servers to query, as ADDRESS:PORT. Empty: the system's resolvers.
        servers: Vec<String>;
    }
}

/// Names that are resolved for clients whose DNS does not work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BootstrapDns {
    /// The names that are returned to every client.
    pub names: Vec<String>,
    /// The names that are returned only on request.
    pub unpublished: Vec<UnpublishedName>,
    /// DNS servers to ask; empty: the system's.
    pub servers: Vec<SocketAddr>,
}

/// A name that is rolled out to a share of the clients.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnpublishedName {
    /// The name.
    pub name: String,
    /// The name of the TXT record that holds the percentage. `None`: all clients.
    pub percent_name: Option<String>,
}

impl Section for BootstrapDnsSection {
    /// `None` if bootstrap DNS is disabled.
    type Settings = Option<BootstrapDns>;

    fn settings(&self, check: &mut Check) -> Option<BootstrapDns> {
        check.list_len("bootstrap_dns.names", self.names.len());
        check.list_len("bootstrap_dns.unpublished_names", self.unpublished_names.len());
        check.list_len("bootstrap_dns.servers", self.servers.len());
        self.names.iter().for_each(|name| dns_name(check, "bootstrap_dns.names", name));
        let mut unpublished = Vec::new();
        for entry in &self.unpublished_names {
            let (name, percent_name) = entry.split_once('/').map_or((entry.as_str(), None), |(name, txt)| (name, Some(txt)));
            for name in [Some(name), percent_name].into_iter().flatten() {
                dns_name(check, "bootstrap_dns.unpublished_names", name);
            }
            unpublished.push(UnpublishedName { name: name.to_owned(), percent_name: percent_name.map(str::to_owned) });
        }
        let servers = self.servers.iter().map(|server| check.address("bootstrap_dns.servers", server)).collect();
        let wanted = !self.names.is_empty() || !unpublished.is_empty();
        wanted.then(|| BootstrapDns { names: self.names.clone(), unpublished, servers })
    }
}

fn dns_name(check: &mut Check, field: &str, name: &str) {
    let good = |label: &str| {
        !label.is_empty() && label.len() <= 63 && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let name = name.strip_suffix('.').unwrap_or(name);
    if name.len() > 253 || !name.split('.').all(good) {
        check.wrong(field, format!("invalid DNS name `{name}`: expected one such as derp.example.com"));
    }
}
