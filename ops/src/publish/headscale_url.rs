//! A URL of Headscale to which a credential may be sent.

use std::net::IpAddr;

use reqwest::Url;

use crate::base::failure::Failure;
use crate::base::web;

const EXPECTED: &str = "expected Headscale's https URL, such as https://headscale.example.com";

#[derive(Clone)]
pub(crate) struct HeadscaleUrl {
    pub(crate) base: Url,
    /// The flag that errors name.
    pub(crate) flag: &'static str,
    /// The address of a plain HTTP listener, unless it is loopback.
    plain_address: Option<IpAddr>,
}

impl HeadscaleUrl {
    pub(crate) fn parse(flag: &'static str, url: &str) -> Result<Self, Failure> {
        if let Some(base) = web::secure_url(url) {
            return Ok(Self { base, flag, plain_address: None });
        }
        let invalid = || Failure::Usage(format!("{flag}: {EXPECTED}"));
        let base = Url::parse(url).ok().filter(|base| base.scheme() == "http").ok_or_else(invalid)?;
        let address = base.host_str().and_then(|host| host.trim_matches(['[', ']']).parse().ok()).ok_or_else(invalid)?;
        Ok(Self { base, flag, plain_address: Some(address) })
    }

    /// Parses `url`, and checks its address.
    pub(crate) fn checked(flag: &'static str, url: &str) -> Result<Self, Failure> {
        let url = Self::parse(flag, url)?;
        url.check_address().map(|()| url)
    }

    pub(crate) const fn is_plain(&self) -> bool {
        self.plain_address.is_some()
    }

    /// Fails if a credential would leave this machine unencrypted.
    pub(crate) fn check_address(&self) -> Result<(), Failure> {
        // Compare with the interfaces' addresses. With `ip_nonlocal_bind`, a successful bind would not prove that the address is
        // local.
        let is_own = |address: &IpAddr| if_addrs::get_if_addrs().iter().flatten().any(|interface| interface.ip() == *address);
        match self.plain_address.filter(|address| !is_own(address)) {
            Some(address) => {
                Err(Failure::Usage(format!("{}: {address} is not an address of this machine: {EXPECTED}", self.flag)))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_only_for_this_machines_addresses() {
        let check = |url: &str| HeadscaleUrl::checked("--names", url);
        for interface in if_addrs::get_if_addrs().expect("the interfaces") {
            let url = format!("http://{}", std::net::SocketAddr::new(interface.ip(), 8080));
            assert!(check(&url).is_ok(), "{url}");
        }
        for url in ["http://198.51.100.77:8080", "http://0.0.0.0", "http://224.0.0.1", "http://hs.example.com", "ftp://127.0.0.1"]
        {
            assert!(matches!(check(url), Err(Failure::Usage(_))), "{url}");
        }
    }
}
