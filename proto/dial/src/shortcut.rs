//! Overrides the address that is dialled for a host, for containers of one deployment that may be unable to reach each other at
//! their public address.
//!
//! Only the address that is dialled changes. The URL and the name in the certificate stay, and the public address is the fallback.

mod pairs;

use std::sync::LazyLock;

use pairs::Place;

/// The environment variable with the overrides: comma-separated `HOST:PORT=HOST:PORT` pairs of a public address and the address
/// to try first.
pub const VARIABLE: &str = "CAUSEWAY_CONNECT_TO";

static SHORTCUTS: LazyLock<Result<Vec<[Place; 2]>, String>> =
    LazyLock::new(|| parse(&std::env::var(VARIABLE).unwrap_or_default()));

/// Where to connect first for this public address.
#[must_use]
pub fn to(host: &str, port: u16) -> Option<(&'static str, u16)> {
    let [_, (host, port)] =
        SHORTCUTS.as_ref().ok()?.iter().find(|[public, _]| public.0.eq_ignore_ascii_case(host) && public.1 == port)?;
    Some((host, *port))
}

/// Checks the variable, which has no effect while it is invalid.
///
/// # Errors
/// Names the invalid part.
pub fn check() -> Result<(), String> {
    SHORTCUTS.as_ref().map(drop).map_err(String::clone)
}

fn parse(text: &str) -> Result<Vec<[Place; 2]>, String> {
    pairs::parse(text)
        .map_err(|part| format!("{VARIABLE}: invalid part {part:?}: expected a pair such as vpn.example.com:443=headscale:443"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_are_read_and_anything_else_is_named() {
        let place = |host: &str, port| (host.to_owned(), port);
        let expected = vec![[place("a.example", 443), place("b", 8443)], [place("::1", 1), place("c", 2)]];
        assert_eq!(parse("a.example:443=b:8443, [::1]:1 = c:2,"), Ok(expected));
        for invalid in ["a=b", "a:1", ":443=b:443", "a:1=b:0", "https://a:1=b:1"] {
            assert!(parse(invalid).is_err_and(|error| error.contains(invalid)), "{invalid}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_refused_or_has_hosts_and_ports(text in "([a-b\\[\\]:=, ]|443|.){0,12}") {
            assert!(parse(&text).unwrap_or_default().iter().flatten().all(|(host, port)| !host.is_empty() && *port != 0));
        }
    }
}
