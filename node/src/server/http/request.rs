//! Validates each request before routing, as derper does: it must have one host, a clean path, and an unambiguous body length.

use causeway_proto::derp::upgrade::RequestHead;
use percent_encoding::percent_decode_str;

use super::reply::redirect;
use super::response::Response;

/// Returns the percent-decoded path for routing, or else the error or redirect to send.
pub(super) fn path_of(head: &RequestHead) -> Result<String, Response> {
    if let Some(refusal) = refusal(head) {
        return Err(refusal);
    }
    if head.method == "CONNECT" {
        return Ok(head.path.clone());
    }
    if head.path == "*" {
        // The target `*` refers to the server as a whole.
        return Err(if head.method == "OPTIONS" { Response::empty(200) } else { Response::empty(400).closing() });
    }
    let decoded = decoded(&head.path).filter(|path| path.starts_with('/'));
    let decoded = decoded.ok_or_else(|| Response::error(400, "the request target is not a path").closing())?;
    let clean = clean(&head.path);
    if clean == head.path {
        return Ok(decoded);
    }
    let query = if head.query.is_empty() { String::new() } else { format!("?{}", head.query) };
    // Browsers treat a backslash as a slash, so an unescaped one at the start could redirect to another host.
    Err(redirect(307, head, clean.replace('\\', "%5C") + &query))
}

pub(super) fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    }
}

fn refusal(head: &RequestHead) -> Option<Response> {
    let hosts = head.header_values("Host").count();
    let refused = |status, why| Some(Response::error(status, why).closing());
    match head.header("Transfer-Encoding") {
        _ if hosts > 1 => refused(400, "more than one Host header"),
        _ if hosts == 0 && head.minor_version > 0 => refused(400, "missing required Host header"),
        _ if head.header("Host").is_some_and(|host| !host.bytes().all(is_host_byte)) => refused(400, "malformed Host header"),
        Some(encoding) if !encoding.eq_ignore_ascii_case("chunked") => refused(501, "unsupported transfer encoding"),
        _ if head.header("Expect").is_some_and(|expected| !expected.eq_ignore_ascii_case("100-continue")) => {
            Some(Response::empty(417).closing())
        }
        _ => None,
    }
}

/// Whether `byte` may appear in a host, by the most permissive reading of RFC 3986 section 3.2.2.
const fn is_host_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric()
        || matches!(byte, b'!' | b'$' | b'%' | b'&' | b'\''..=b'.' | b':' | b';' | b'=' | b'[' | b']' | b'_' | b'~')
}

/// Resolves empty, `.` and `..` segments, and adds the trailing slash to `/debug`.
fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let ends_in_slash = (path.ends_with('/') || segments == ["debug"]) && !segments.is_empty();
    format!("/{}{}", segments.join("/"), if ends_in_slash { "/" } else { "" })
}

/// Percent-decodes a path, except for slashes, which would create new segments. `None` if an escape is invalid.
fn decoded(path: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
    let segments = path.split('/').map(|segment| percent_decode_str(segment).decode_utf8_lossy().replace('/', "%2F"));
    path.split('%').skip(1).all(is_escape).then(|| segments.collect::<Vec<_>>().join("/"))
}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(data: &[u8]) {
    if let Ok(Some(head)) = RequestHead::take(&mut data.into()) {
        assert!(!path_of(&head).is_ok_and(|path| head.method != "CONNECT" && path.contains("//")));
        drop(crate::server::debug::clients::Query::parse(&head.query, std::time::UNIX_EPOCH));
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;

    fn head(request: &str) -> RequestHead {
        RequestHead::take(&mut BytesMut::from(format!("{request}\r\n\r\n").as_str())).expect("a head").expect("whole")
    }

    /// Returns the path to route, or else the response's status and `Location`.
    fn path(request: &str) -> Result<String, (u16, Option<String>)> {
        let location = |response: &Response| response.headers.iter().find(|(name, _)| *name == "Location").cloned();
        path_of(&head(request)).map_err(|response| (response.status, location(&response).map(|(_, value)| value.into_owned())))
    }

    #[test]
    fn paths_are_decoded_and_unclean_ones_redirected() {
        for (target, wanted) in [
            ("/derp", "/derp"),
            ("/", "/"),
            ("/a/", "/a/"),
            ("/%64erp?x=%", "/derp"),
            ("/%2e%2E/robots%2etxt", "/../robots.txt"),
            ("/derp%2Fprobe", "/derp%2Fprobe"),
            ("/debug/varz", "/debug/varz"),
            ("http://other.test/a", "/a"),
        ] {
            assert_eq!(path(&format!("GET {target} HTTP/1.1\r\nHost: h")).as_deref(), Ok(wanted), "{target}");
        }
        for (target, to) in [
            ("//derp", "/derp"),
            ("/a/../b?q=1&r", "/b?q=1&r"),
            ("/a/./b//", "/a/b/"),
            ("/../..", "/"),
            ("/debug", "/debug/"),
            ("//debug?x", "/debug/?x"),
            ("/%64/./e", "/%64/e"),
            ("/.//\\other.test", "/%5Cother.test"),
        ] {
            assert_eq!(path(&format!("POST {target} HTTP/1.1\r\nHost: h")), Err((307, Some(to.to_owned()))), "{target}");
        }
        assert_eq!(path("CONNECT a.example:443 HTTP/1.1\r\nHost: h").as_deref(), Ok("a.example:443"));
    }

    proptest! {
        #[test]
        fn a_redirect_is_the_only_one_and_leads_to_this_host(target in "[/.%a2\\\\?]{1,12}") {
            if let Err((307, Some(to))) = path(&format!("GET /{target} HTTP/1.0")) {
                let path_of_it = to.split('?').next().unwrap_or_default();
                prop_assert!(to.starts_with('/') && !to.starts_with("//") && !path_of_it.contains('\\'), "{to}");
                prop_assert!(!matches!(path(&format!("GET {to} HTTP/1.0")), Err((307, _))), "{to}");
            }
        }
    }

    #[test]
    fn what_cannot_be_answered_is_refused_by_its_status() {
        for (request, status) in [
            ("GET / HTTP/1.1", 400),
            ("GET / HTTP/1.1\r\nHost: a\r\nHost: a", 400),
            ("GET / HTTP/1.1\r\nHost: a b", 400),
            ("GET / HTTP/1.0\r\nHost: a/b", 400),
            ("GET relative HTTP/1.0", 400),
            ("GET /%zz HTTP/1.0", 400),
            ("GET /% HTTP/1.0", 400),
            ("GET * HTTP/1.0", 400),
            ("OPTIONS * HTTP/1.0", 200),
            ("POST / HTTP/1.0\r\nTransfer-Encoding: gzip", 501),
            ("POST / HTTP/1.0\r\nExpect: 200-maybe", 417),
        ] {
            assert_eq!(path(request), Err((status, None)), "{request}");
        }
        assert_eq!(path("POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\nExpect: 100-continue").as_deref(), Ok("/"));
    }
}
