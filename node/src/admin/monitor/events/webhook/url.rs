//! The URL of the webhook. It is a credential, so only its host is ever shown.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use http::Uri;

const LEN_MAX: usize = 2_048;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct WebhookUrl(Uri);

impl WebhookUrl {
    pub(super) const fn uri(&self) -> &Uri {
        &self.0
    }

    pub(crate) fn host(&self) -> &str {
        self.0.host().unwrap_or_default()
    }
}

impl fmt::Debug for WebhookUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a webhook at {}", self.host())
    }
}

impl FromStr for WebhookUrl {
    /// What was expected. It never quotes the URL.
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let uri = text.parse::<Uri>().ok().filter(|uri| text.len() <= LEN_MAX && uri.host().is_some_and(|host| !host.is_empty()));
        let url = Self(uri.ok_or("expected one URL of at most 2,048 bytes, such as https://hooks.example.com/services/SECRET")?);
        let port = url.0.port().filter(|port| port.as_u16() > 0).map(|port| format!(":{}", port.as_str())).unwrap_or_default();
        if url.0.authority().is_none_or(|authority| authority.as_str() != format!("{}{port}", url.host())) {
            return Err("expected a host with an optional port from 1 to 65535, and no user or password");
        }
        let is_loopback =
            url.host() == "localhost" || url.host().trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        match url.0.scheme_str() {
            Some("https") => Ok(url),
            Some("http") if is_loopback => Ok(url),
            _ => Err("expected https, because the URL is a secret; http is accepted only for the node's own loopback address"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_url_that_keeps_its_secret_is_accepted() {
        for valid in ["https://hooks.example.com/a/b?c=d", "https://[2001:db8::1]:8443", "http://127.0.0.1:9/x"] {
            assert!(valid.parse::<WebhookUrl>().is_ok(), "{valid}");
        }
        for invalid in [
            "",
            "hooks.example.com",
            "http://example.com/x",
            "https://a:99999/",
            "https://a:0/",
            "https://u:p@a/",
            "https://a/ b",
        ] {
            assert!(invalid.parse::<WebhookUrl>().is_err(), "{invalid}");
        }
    }

    proptest::proptest! {
        #[test]
        fn the_path_is_never_shown(start in "(https?://)?[a-c:@\\[\\].1]{0,8}") {
            proptest::prop_assert!(!format!("{:?}", format!("{start}/SECRET").parse::<WebhookUrl>()).replace("services/SECRET", "").contains("SECRET"), "{}", start);
        }
    }
}
