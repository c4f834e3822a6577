//! Maps each HTTP request to its reply (`http.md` section 1). Routing does no I/O.

use std::net::IpAddr;

use causeway_proto::derp::upgrade::{DERP_PATH, RequestHead, Upgrade};
use causeway_proto::enrolment::TOKEN_PATH;
use causeway_proto::tunnel::TX3_PATH;
use causeway_proto::turbo::dialect::WEBSOCKET_PATH;
use causeway_proto::websocket::Handshake;

use super::config::Home;
use super::reply::{Reply, guarded, page, redirect};
use super::request::{path_of, without_port};
use super::response::{HTML, Response, TEXT};
use super::{Port, Site, Visitor, proxy_check};
use crate::base::telemetry::exporter;
use crate::server::certificates::challenges::CHALLENGE_PATH;
use crate::server::debug::VARZ_CONTENT_TYPE;

/// Longest captive-portal challenge that is echoed.
const CHALLENGE_LEN_MAX: usize = 64;

/// Answers of `/generate_204` must not be cached anywhere.
const NEVER_CACHE: &str = "no-cache, no-store, must-revalidate, no-transform, max-age=0";

/// Routes one request.
#[must_use]
pub(crate) fn route(port: Port, site: &Site, head: &RequestHead, visitor: &Visitor) -> Reply {
    let path = match path_of(head) {
        Ok(path) => path,
        Err(response) => return Reply::Respond("unfit", response),
    };
    if path.starts_with("/debug/") {
        return site.debug.page(port, head, &path, visitor, &site.host_name);
    }
    if let Some(response) = proxy_check::answer(port, site, head, visitor) {
        return Reply::Respond("probe", response);
    }
    let (name, response) = match port {
        Port::Metrics => metrics_port(site, head, &path, visitor),
        Port::Plain if path.starts_with(CHALLENGE_PATH) => ("acme_challenge", acme_challenge(site, &path)),
        Port::Plain if !serves_all(site, visitor) => plain_port(site, head, &path, visitor),
        Port::Plain | Port::Derp if path == DERP_PATH => match derp_upgrade(head) {
            Ok(websocket) => return websocket.map_or(Reply::UpgradeToDerp, Reply::UpgradeToWebSocket),
            Err(response) => ("derp", response),
        },
        Port::Plain | Port::Derp if is_tunnel(head) => match websocket(head) {
            Ok(handshake) => return Reply::UpgradeToWebSocket(handshake),
            Err(response) => ("tunnel", response),
        },
        Port::Plain | Port::Derp => derp_port(port, site, head, &path, visitor),
    };
    Reply::Respond(name, response)
}

/// Whether this peer may use all endpoints over plain HTTP. Loopback traffic cannot be intercepted, and the operator vouches for
/// the path from a proxy that terminates TLS.
fn serves_all(site: &Site, visitor: &Visitor) -> bool {
    site.plain_serves_derp || is_loopback(visitor.connection.ip()) || site.trusts(&visitor.connection)
}

/// Whether `address` refers to this machine. That includes `0.0.0.0/8` and `::`.
pub(super) fn is_loopback(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => v4.is_loopback() || v4.octets()[0] == 0,
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unspecified(),
    }
}

fn derp_port(port: Port, site: &Site, head: &RequestHead, path: &str, visitor: &Visitor) -> (&'static str, Response) {
    match path {
        "/derp/probe" | "/derp/latency-check" => ("probe", probe(head)),
        "/generate_204" => ("generate_204", generate_204(head)),
        "/bootstrap-dns" => ("bootstrap_dns", bootstrap_dns(site, head, visitor)),
        "/derpmap" => ("derpmap", readable_from_any_origin(derp_map(site, head))),
        "/healthz" => ("healthz", Response::new(200, TEXT, "ok\n")),
        "/readyz" if head.query == "quorum" && site.health.has_quorum() => ("readyz", state("ready", &[], false)),
        "/readyz" => ("readyz", ready(site, false)),
        "/servingz" => ("servingz", serving(site, false)),
        "/robots.txt" => ("robots", guarded(Response::new(200, TEXT, "User-agent: *\nDisallow: /\n"))),
        _ if head.method == "CONNECT" => ("connect", connect(port)),
        _ => ("root", guarded(home(site, head, visitor))),
    }
}

/// Refuses `CONNECT`. derper offers it over TLS, for its operator's own use.
fn connect(port: Port) -> Response {
    match port {
        Port::Derp => Response::error(403, "CONNECT not enabled"),
        Port::Plain | Port::Metrics => Response::error(404, "404 page not found"),
    }
}

/// Checks a request for `/derp`. Returns the handshake if it asks for a WebSocket.
pub(crate) fn derp_upgrade(head: &RequestHead) -> Result<Option<Handshake>, Response> {
    match head.upgrade() {
        Some(Upgrade::Derp) => Ok(None),
        Some(Upgrade::WebSocket) => websocket(head).map(Some),
        None => Err(Response::error(426, "DERP requires connection upgrade")),
    }
}

/// Whether the request asks for the WebSocket of a tunnel protocol, or for the WebSocket that the holders of `causeway join` and
/// `causeway link` tokens use.
pub(crate) fn is_tunnel(head: &RequestHead) -> bool {
    [TX3_PATH, WEBSOCKET_PATH, TOKEN_PATH].contains(&head.path.as_str()) && head.lists("Upgrade", "websocket")
}

fn websocket(head: &RequestHead) -> Result<Handshake, Response> {
    Handshake::of(head).map_err(|error| {
        Response::error(error.status(), &error.to_string()).with("Upgrade", "websocket").with("Sec-WebSocket-Version", "13")
    })
}

fn plain_port(site: &Site, head: &RequestHead, path: &str, visitor: &Visitor) -> (&'static str, Response) {
    match (path, head.method.as_str()) {
        ("/generate_204", _) => ("generate_204", generate_204(head)),
        ("/", "GET" | "HEAD") if site.debug.allows(head, visitor) => ("redirect", to_https(site, head, "/debug/")),
        (_, "GET" | "HEAD") => ("redirect", to_https(site, head, &head.path)),
        (_, "CONNECT") => ("connect", connect(Port::Plain)),
        _ => ("redirect", Response::error(400, "Use HTTPS")),
    }
}

fn metrics_port(site: &Site, head: &RequestHead, path: &str, visitor: &Visitor) -> (&'static str, Response) {
    let is_allowed = site.debug.allows_metrics(head, visitor);
    match path {
        "/metrics" if !is_allowed => {
            ("metrics", Response::error(403, "metrics access denied: this address is not in metrics.allow"))
        }
        "/metrics" if head.header_values("Accept").any(|types| types.contains("application/openmetrics-text")) => {
            ("metrics", page(site.exporter.text(), exporter::CONTENT_TYPE))
        }
        "/metrics" => {
            ("metrics", page(site.exporter.text().map(|text| exporter::in_prometheus_format(&text)), VARZ_CONTENT_TYPE))
        }
        "/healthz" => ("healthz", Response::new(200, TEXT, "ok\n")),
        "/readyz" => ("readyz", ready(site, is_allowed)),
        "/servingz" => ("servingz", serving(site, is_allowed)),
        _ => ("unknown", Response::error(404, "not found: this port serves /metrics, /healthz, /readyz, /servingz and /debug/")),
    }
}

/// Answers a latency probe. Any origin is allowed, because browsers measure latency here too.
fn probe(head: &RequestHead) -> Response {
    match head.method.as_str() {
        "GET" | "HEAD" => Response::empty(200).with("Access-Control-Allow-Origin", "*"),
        _ => Response::error(405, "bogus probe method"),
    }
}

/// Answers a captive portal check. Echoing the client's challenge proves that this node answered rather than a portal.
fn generate_204(head: &RequestHead) -> Response {
    let response = Response::empty(204).with("Cache-Control", NEVER_CACHE);
    let good = |c: char| c.is_ascii_alphanumeric() || "._:-".contains(c);
    match head.header("X-Tailscale-Challenge") {
        Some(challenge) if (1..=CHALLENGE_LEN_MAX).contains(&challenge.len()) && challenge.chars().all(good) => {
            response.with("X-Tailscale-Response", format!("response {challenge}"))
        }
        _ => response,
    }
}

/// Serves the response to an ACME HTTP-01 challenge.
fn acme_challenge(site: &Site, path: &str) -> Response {
    let token = path.strip_prefix(CHALLENGE_PATH).unwrap_or_default();
    match site.challenges.answer(token) {
        Some(answer) => Response::new(200, "application/octet-stream", answer),
        None => Response::error(404, "no such challenge is pending"),
    }
}

/// Adds the CORS headers that let any web page read the DERP map, which is public and needs no credentials.
fn readable_from_any_origin(response: Response) -> Response {
    response.with("Access-Control-Allow-Origin", "*").with("Access-Control-Expose-Headers", "ETag")
}

/// Serves the DERP map. Error responses are never JSON, because Headscale ignores the status and would read a JSON error as an
/// empty map.
fn derp_map(site: &Site, head: &RequestHead) -> Response {
    if head.method == "OPTIONS" {
        return Response::empty(204).with("Access-Control-Allow-Headers", "If-None-Match");
    }
    if !matches!(head.method.as_str(), "GET" | "HEAD") {
        return Response::error(405, "method not allowed: use GET or HEAD").with("Allow", "GET, HEAD, OPTIONS");
    }
    let document = match site.derp_map.current() {
        Ok(Some(document)) => document,
        // A consumer that accepted an empty map would lose all its relays.
        Ok(None) => return Response::error(503, "no DERP map yet: retry later, or try another node").with("Retry-After", "5"),
        Err(_) => return Response::error(500, "failed to encode the DERP map"),
    };
    let known = head.header_values("If-None-Match").flat_map(|value| value.split(','));
    let unchanged = known.map(|tag| tag.trim().trim_start_matches("W/")).any(|tag| tag == "*" || tag == document.etag);
    let response = if unchanged { Response::empty(304) } else { Response::new(200, "application/json", document.body) };
    response.with("ETag", document.etag).with("Cache-Control", "no-cache")
}

/// Whether nothing is wrong with the node, including its quorum.
fn ready(site: &Site, with_reasons: bool) -> Response {
    state("ready", &site.health.not_ready_because(), with_reasons)
}

/// Reports whether the node accepts clients. Unlike readiness, this does not require a quorum.
fn serving(site: &Site, with_reasons: bool) -> Response {
    state("serving", &site.health.not_serving_because(), with_reasons)
}

/// Renders a health response. The reasons are omitted from public responses.
fn state(name: &str, reasons_against: &[String], with_reasons: bool) -> Response {
    match (reasons_against.is_empty(), with_reasons) {
        (true, _) => Response::new(200, TEXT, format!("{name}\n")),
        (false, true) => Response::new(503, TEXT, format!("not {name}:\n{}\n", reasons_against.join("\n"))),
        (false, false) => Response::new(503, TEXT, format!("not {name}\n")),
    }
}

/// Serves the addresses of a few names to a client whose DNS does not work. Such a client makes only one request, so the
/// connection is closed afterwards.
fn bootstrap_dns(site: &Site, head: &RequestHead, visitor: &Visitor) -> Response {
    let query = head.query_value("q").filter(|name| !name.is_empty());
    let answer = site.bootstrap_dns.answer(query.as_deref(), visitor.client.ip());
    guarded(Response::new(200, "application/json", answer)).closing()
}

fn home(site: &Site, head: &RequestHead, visitor: &Visitor) -> Response {
    match &site.home {
        Home::Page => Response::new(200, HTML, root_page(&site.node_name, site.debug.allows(head, visitor))),
        Home::Blank => Response::new(200, HTML, ""),
        Home::Redirect(url) => redirect(302, head, url.clone()),
    }
}

fn root_page(node_name: &str, may_debug: bool) -> String {
    let debug = if may_debug { "<p><a href=\"/debug/\">Debug pages</a></p>\n" } else { "" };
    format!(
        "<!DOCTYPE html>\n<html><head><title>Causeway</title></head><body><h1>Causeway</h1>\n<p>This is {node_name}, a \
         DERP relay in a Causeway fleet. It forwards end-to-end encrypted packets between clients that cannot connect \
         directly.</p>\n<p><a href=\"/derpmap\">DERP map</a></p>\n{debug}</body></html>\n"
    )
}

/// Redirects to the same path over HTTPS.
fn to_https(site: &Site, head: &RequestHead, path: &str) -> Response {
    let host = head.header("Host").map(without_port).filter(|host| is_host(host)).unwrap_or(&site.host_name);
    let port = if site.https_port == 443 { String::new() } else { format!(":{}", site.https_port) };
    let query = if head.query.is_empty() { String::new() } else { format!("?{}", head.query) };
    // The path and query are safe in a header, because the parser rejects control characters in a request target.
    redirect(302, head, format!("https://{host}{port}{path}{query}"))
}

fn is_host(host: &str) -> bool {
    !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c))
}
