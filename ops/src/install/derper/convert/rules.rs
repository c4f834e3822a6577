//! Converts derper's flags for admission, rate limits and web pages, and reports those that a node does not make
//! configurable.

use std::net::IpAddr;
use std::path::Path;

use serde::Deserialize;

use super::super::flags::{known_flags, parse_duration, parse_float};
use super::super::known::VARIABLES;
use super::{ConvertError, Fate, Work, list, read};
use crate::install::config::key;

/// The default socket of tailscaled, for derper and for a node.
const SOCKET: &str = "/var/run/tailscale/tailscaled.sock";

/// The networks from which derper's debug pages are always accessible: loopback and Tailscale's.
const DEBUG_NETWORKS: [&str; 4] = ["127.0.0.0/8", "::1/128", "100.64.0.0/10", "fd7a:115c:a1e0::/48"];

/// The lowest per-client rate (bytes per second) and burst that a node accepts (`derp.md` section 9).
const CLIENT_RATE_MIN: u64 = 8_192;
const CLIENT_BURST_MIN: u64 = 65_568;

impl Work<'_> {
    pub(super) fn admission(&mut self) {
        let mut sources = Vec::new();
        if let Some(names) = self.flags.given("disallow-app-names").filter(|names| !names.is_empty()) {
            if names.contains('#') {
                self.differs("-disallow-app-names", "a name with `#` is not denied, because that starts a comment in a list");
            }
            let lines = names.split(',').filter(|name| !name.contains('#')).map(|name| format!("app:{name}\n"));
            self.secret(key::ADMISSION_DENY_FILE, "deny.txt", lines.collect());
            sources.push("deny_file".to_owned());
        }
        self.kept("disallow-app-names", "admission.deny_file");
        if self.flags.is_on("verify-clients") {
            sources.push("tailscaled".to_owned());
            let socket = self.host_path(self.flags.given("socket").filter(|socket| !socket.is_empty()).unwrap_or(SOCKET));
            if socket != Path::new(SOCKET) {
                self.config.set(key::ADMISSION_TAILSCALED_SOCKET, socket);
            }
        }
        self.kept("socket", "admission.tailscaled_socket");
        if let Some(url) = self.flags.given("verify-client-url").filter(|url| !url.is_empty()) {
            sources.push("verify_url".to_owned());
            self.config.set(key::ADMISSION_VERIFY_URL, url);
            self.config.set(key::ADMISSION_FAIL_OPEN, self.fails_open());
            if url.starts_with("http://") && !is_this_machine(url) {
                self.config.set(key::ADMISSION_VERIFY_URL_PLAIN, true);
                self.differs("-verify-client-url", "is queried without TLS (admission.verify_url_plain): use https if you can");
            }
            if self.flags.given("verify-client-url-fail-open").is_none() {
                self.differs(
                    "-verify-client-url-fail-open",
                    "defaults to true in derper, but the node admits no unknown client while the URL is unreachable (admission.fail_open)",
                );
            }
        }
        self.kept("verify-client-url", "admission.verify_url");
        self.kept("verify-client-url-fail-open", "admission.fail_open");
        if !sources.is_empty() {
            self.config.set(key::ADMISSION_SOURCES, sources);
        }
        // A container is converted at each start, with no operator to read the report, so it needs a variable for this.
        if !self.config.verifies_clients() && !self.flags.is_in_container {
            self.config.set(key::ADMISSION_OPEN, true);
            let text = "admission.open = true: any client can use this relay, because the derper verifies none";
            self.note("-verify-clients".to_owned(), Fate::Kept, text);
        } else {
            self.kept("verify-clients", "admission.sources");
        }
    }

    /// Whether the derper's settings ask to admit clients while the URL is unreachable. derper's default does not count.
    pub(super) fn fails_open(&self) -> bool {
        self.flags.given("verify-client-url-fail-open").is_some() && self.flags.is_on("verify-client-url-fail-open")
    }

    pub(super) fn limits(&mut self) -> Result<(), ConvertError> {
        // derper has no limit per key, so disable the node's.
        self.config.set(key::LIMITS_KEY_RATE_BITS_PER_SECOND, 0_u64);
        self.accept_limit();
        let Some(path) = self.flags.given("rate-config").filter(|path| !path.is_empty()).map(|path| self.host_path(path)) else {
            return Ok(());
        };
        #[derive(Deserialize, Default)]
        #[serde(default)]
        struct RateConfig {
            #[serde(rename = "PerClientRateLimitBytesPerSec")]
            rate: u64,
            #[serde(rename = "PerClientRateBurstBytes")]
            burst: u64,
        }
        let config: RateConfig = serde_json::from_str(&read(&path, "-rate-config")?)
            .map_err(|error| format!("-rate-config: {}: {error}", path.display()))?;
        if config.rate > 0 {
            self.config.set(key::LIMITS_CLIENT_RATE_BYTES_PER_SECOND, config.rate.max(CLIENT_RATE_MIN));
            self.config.set(key::LIMITS_CLIENT_BURST_BYTES, config.burst.max(CLIENT_BURST_MIN));
            if config.rate < CLIENT_RATE_MIN {
                self.differs("-rate-config", "the rate is raised to the minimum of 8192 bytes per second");
            }
        }
        self.kept("rate-config", "limits.client_rate_bytes_per_second, limits.client_burst_bytes");
        Ok(())
    }

    fn accept_limit(&mut self) {
        let limit = parse_float(self.flags.text("accept-connection-limit")).filter(|limit| limit.is_finite());
        let Some(limit) = limit else {
            self.kept("accept-connection-limit", "unlimited in derper: the node's default limits apply ([limits])");
            self.kept("accept-connection-burst", "ignored without -accept-connection-limit, as in derper");
            return;
        };
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        #[expect(clippy::cast_possible_truncation, reason = "clamped to the range of the field")]
        let per_core = (limit / cores as f64).ceil().clamp(1.0, 1e6) as u64;
        self.config.set(key::LIMITS_ACCEPTS_PER_SECOND_PER_CORE, per_core);
        self.kept(
            "accept-connection-limit",
            &format!("limits.accepts_per_second_per_core, divided among this machine's {cores} cores"),
        );
        if self.flags.given("accept-connection-burst").is_some() {
            self.differs(
                "-accept-connection-burst",
                "the burst is always twice the rate; limits.accept_burst_per_source sets the burst per source",
            );
        }
    }

    pub(super) fn pages(&mut self) -> Result<(), String> {
        let home = self.flags.text("home").to_owned();
        if !(home.is_empty() || home == "blank" || home.starts_with("http://") || home.starts_with("https://")) {
            return Err(format!(
                "-home: invalid value {home:?}: expected an empty string, \"blank\", or an http:// or https:// URL"
            ));
        }
        if !home.is_empty() {
            self.config.set(key::HTTP_HOME, home);
        }
        self.kept("home", "http.home");
        for (name, field) in [
            ("bootstrap-dns-names", key::BOOTSTRAP_DNS_NAMES),
            ("unpublished-bootstrap-dns-names", key::BOOTSTRAP_DNS_UNPUBLISHED_NAMES),
        ] {
            self.kept(name, field.name);
            let names = list(self.flags.text(name));
            if !names.is_empty() {
                self.config.set(field, names);
            }
        }
        Ok(())
    }

    /// Reports the TCP and timeout flags that a node does not make configurable.
    pub(super) fn timeouts(&mut self) {
        if self.flags.is_on("tcp-save-syn") {
            self.differs("-tcp-save-syn", "only adds a metric of the clients' MSS, which a node does not have");
        } else {
            self.kept("tcp-save-syn", "off, as in a node");
        }
        for (name, ours) in [
            ("tcp-keepalive-time", "TCP keepalives are not used: a DERP keepalive at least every 65 s detects dead clients"),
            ("tcp-user-timeout", "fixed at 15 s"),
            ("tcp-write-timeout", "fixed at 2 s for clients"),
        ] {
            let default = known_flags().find(|flag| flag.name == name).map_or("", |flag| flag.default);
            if parse_duration(self.flags.text(name)) == parse_duration(default) {
                self.kept(name, "derper's default, which is also the node's");
            } else {
                self.differs(&format!("-{name}"), ours);
            }
        }
    }

    pub(super) fn variables(&mut self) {
        let mut debug_networks = Vec::new();
        // In a container, these addresses may be those of other pods, or of any visitor behind the engine's proxy.
        if !self.flags.is_in_container {
            debug_networks.extend(DEBUG_NETWORKS.map(str::to_owned));
            self.config.set(key::HTTP_DEBUG_NETWORKS, debug_networks.clone());
            let text = "http.debug_networks: loopback and Tailscale addresses can list the clients, as with derper";
            self.note("/debug/".to_owned(), Fate::Kept, text);
        }
        for name in VARIABLES {
            let Some(value) = (self.environment)(name).filter(|value| !value.is_empty()) else { continue };
            match name {
                "TS_ALLOW_DEBUG_IP" | "TS_DEBUG_TRUSTED_CIDRS" => {
                    debug_networks.extend(list(&value));
                    self.config.set(key::HTTP_DEBUG_NETWORKS, debug_networks.clone());
                    self.note(name.to_owned(), Fate::Kept, "http.debug_networks");
                }
                "TS_DEBUG_KEY_PATH" => match read(&self.host_path(&value), name) {
                    Ok(text) => {
                        self.secret(key::HTTP_DEBUG_KEY_FILE, "debug.key", text);
                        self.note(name.to_owned(), Fate::Kept, "http.debug_key_file");
                    }
                    Err(error) => self.differs(name, &format!("{}: no debug key is set", error.message)),
                },
                "DERP_DEBUG_LOGS" => {
                    self.config.set(key::LOG_FILTER, "info,causeway_node::ingress::derp=trace");
                    self.note(name.to_owned(), Fate::Kept, "log.filter");
                }
                "TS_DEBUG_DERP_PER_CLIENT_SEND_QUEUE_DEPTH" => {
                    self.differs(name, "a client's queue is limited by queueing delay and by limits.client_queue_bytes");
                }
                "TS_DERP_DISABLE_RTT_STATS" => {
                    self.differs(name, "not needed: one query every 10 s reads the RTT of all connections")
                }
                "TS_DEBUG_VERBOSE_DROPS" => {
                    self.differs(
                        name,
                        "individual drops are not logged: /debug/varz counts them by reason, and `causeway trace` shows a \
                         route",
                    );
                }
                "DERP_PROBER_DEBUG_LOGS" => self.differs(name, "there is no separate log for probers: use log.filter"),
                _ => self.differs(name, "derper reads it only with -dev: use -mesh-psk-file"),
            }
        }
    }
}

/// Whether `url` names a loopback host. Uses the same parser as the node, which does not normalise a host such as `127.1`.
fn is_this_machine(url: &str) -> bool {
    let Ok(url) = url.parse::<http::Uri>() else { return false };
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
