//! The `[http]` section.

use sha2::{Digest, Sha256};

use crate::base::config::{Check, Cidr, Section, has_authority, section};

section! {
    pub struct HttpSection {
        /// The root page. Empty: a page that describes the service. "blank": an empty page. An http:// or
        /// https:// URL: a redirect.
        home: String;
        /// Networks of trusted reverse proxies, such as ["10.0.0.0/24"]. The node uses their
        /// X-Forwarded-For header and accepts DERP from them over plain HTTP. Never list a network that
        /// contains clients.
        trusted_proxies: Vec<String>;
        /// Networks that may access the debug pages (/debug/) on both `metrics.listen` and `derp.listen`.
        /// The pages list all clients. Any other address needs the debug key, even on this machine.
        debug_networks: Vec<String>;
        /// File (mode 600) with a key of at least 16 printable characters. `?debugkey=KEY` grants access to
        /// the debug pages from any address. Empty: none.
        debug_key_file: String;
    }
}

/// The HTTP endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http {
    /// The root page.
    pub home: Home,
    /// Proxies whose `X-Forwarded-For` is trusted.
    pub trusted_proxies: Vec<Cidr>,
    /// Networks that may open the debug pages, on every listener.
    pub debug_networks: Vec<Cidr>,
    /// The key that grants access to the debug pages from any address.
    pub debug_key: Option<DebugKey>,
}

/// What `/` answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Home {
    /// A page that names the service.
    Page,
    /// An empty page.
    Blank,
    /// A redirect to this HTTP or HTTPS URL.
    Redirect(String),
}

/// The secret in the `debugkey` query parameter.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct DebugKey(String);

impl DebugKey {
    /// Whether `text` is the key. Comparing digests keeps the timing from revealing a matching prefix.
    #[must_use]
    pub(crate) fn is(&self, text: &str) -> bool {
        Sha256::digest(text.as_bytes()) == Sha256::digest(self.0.as_bytes())
    }
}

impl std::fmt::Debug for DebugKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DebugKey(..)")
    }
}

impl std::str::FromStr for DebugKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let good = text.len() >= DEBUG_KEY_LEN_MIN && text.bytes().all(|byte| byte.is_ascii_graphic());
        if good { Ok(Self(text.to_owned())) } else { Err("expected at least 16 printable characters without spaces") }
    }
}

/// Minimum length of the debug key. A shorter key could be guessed.
const DEBUG_KEY_LEN_MIN: usize = 16;

impl Section for HttpSection {
    type Settings = Http;

    fn settings(&self, check: &mut Check) -> Http {
        let home = match self.home.as_str() {
            "" => Home::Page,
            "blank" => Home::Blank,
            url if url.starts_with("https://") || url.starts_with("http://") => {
                if !has_authority(url) {
                    check.wrong("http.home", format!("`{url}` has no valid host to redirect to"));
                } else if !url.bytes().all(|byte| byte.is_ascii_graphic()) {
                    check.wrong("http.home", "the URL must not contain spaces, control characters or non-ASCII characters");
                }
                Home::Redirect(url.to_owned())
            }
            other => {
                check.wrong(
                    "http.home",
                    format!("invalid value `{other}`: expected an empty string, `blank`, or an http:// or https:// URL"),
                );
                Home::Page
            }
        };
        Http {
            home,
            trusted_proxies: check.networks("http.trusted_proxies", &self.trusted_proxies),
            debug_networks: check.networks("http.debug_networks", &self.debug_networks),
            debug_key: check.secret("http.debug_key_file", &self.debug_key_file, |text| text.trim().parse()),
        }
    }
}
