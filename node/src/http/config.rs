//! `[http]`.

use sha2::{Digest, Sha256};

use crate::config::{Check, Cidr, Section, has_authority, section};

section! {
    pub struct HttpSection {
        /// The root page. Empty: a page that names the service. "blank": nothing. An http:// or
        /// https:// URL: a redirect.
        home: String;
        /// HTTP proxies in front (networks, such as ["10.0.0.0/24"]): their X-Forwarded-For is
        /// believed, and over plain HTTP they may pass DERP on. Never list networks in which
        /// clients are.
        trusted_proxies: Vec<String>;
        /// The debug pages (/debug/) on `metrics.listen` open for this machine and for Tailscale
        /// addresses; these networks may open them too, and on `derp.listen` as well.
        debug_networks: Vec<String>;
        /// File with a key of at least 16 printable characters, mode 600: `?debugkey=KEY` opens the
        /// debug pages from anywhere. Empty: none.
        debug_key_file: String;
    }
}

/// The HTTP endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Http {
    /// The root page.
    pub home: Home,
    /// Proxies whose `X-Forwarded-For` is believed.
    pub trusted_proxies: Vec<Cidr>,
    /// Networks that may open the debug pages, on every listener.
    pub debug_networks: Vec<Cidr>,
    /// Opens the debug pages from anywhere.
    pub debug_key: Option<DebugKey>,
}

/// What `/` answers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Home {
    /// A page that names the service.
    Page,
    /// Nothing.
    Blank,
    /// Somewhere else: an http or https URL.
    Redirect(String),
}

/// A secret that stands in a URL.
#[derive(Clone, PartialEq, Eq)]
pub struct DebugKey(String);

impl DebugKey {
    /// Whether `text` is the key; takes as long whatever of it is right.
    #[must_use]
    pub fn is(&self, text: &str) -> bool {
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
        if good { Ok(Self(text.to_owned())) } else { Err("wanted at least 16 printable characters without spaces") }
    }
}

/// A shorter key could be guessed.
const DEBUG_KEY_LEN_MIN: usize = 16;

impl Section for HttpSection {
    type Settings = Http;

    fn settings(&self, check: &mut Check) -> Http {
        let home = match self.home.as_str() {
            "" => Home::Page,
            "blank" => Home::Blank,
            url if url.starts_with("https://") || url.starts_with("http://") => {
                if !has_authority(url) {
                    check.wrong("http.home", format!("`{url}` names no host that one could be sent to"));
                } else if !url.bytes().all(|byte| byte.is_ascii_graphic()) {
                    check.wrong("http.home", "a URL holds no spaces, control characters or letters beyond ASCII");
                }
                Home::Redirect(url.to_owned())
            }
            other => {
                check.wrong("http.home", format!("`{other}` is neither empty, nor `blank`, nor an http:// or https:// URL"));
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
