//! The `[quicpipe]` configuration section and its validation.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use data_encoding::BASE64;
use socket2::Type;

use super::grants::TokenKeys;
use super::tls::clients;
use super::xdp::{Mode, XdpSettings};
use crate::base::config::{Check, Section, optional_path, section};

/// Longest name of a network interface.
const INTERFACE_LEN_MAX: usize = 15;

/// Length of an Ed25519 public key.
const TOKEN_KEY_LEN: usize = 32;

section! {
    /// Relay for end-to-end encrypted QUIC between peers that know each other's key
    /// (docs/protocols/quicpipe.md).
    pub struct QuicpipeSection {
        /// UDP address, such as "0.0.0.0:7443". Empty: off.
        listen: String;
        /// Ed25519 public keys in base64. A peer may register with a token signed by one of them. `causeway
        /// quicpipe token NAME` prints a token, or with `--public-key` the key.
        token_keys: Vec<String>;
        /// PEM file with CA certificates. A peer with a client certificate from one of them may register
        /// without a token. Reloaded when it changes.
        client_ca_file: String;
        /// Allow registration without a token or certificate, up to four per address. For tests.
        allow_anonymous: bool;
        /// Allow peers with private and loopback addresses. For tests, and for relays inside a private
        /// network.
        allow_private: bool;
        /// Maximum number of registrations.
        registrations: usize = 100_000, range: 1..=10_000_000;
        /// A registration expires when its peer has sent nothing for this long.
        idle_seconds: u64 = 120, range: 30..=600;
        /// Network interfaces on which an XDP (eBPF) program forwards packets in the kernel, such as "eth0"
        /// or "eth0, eth1", or "off". `causeway quicpipe xdp status` shows whether it is attached.
        xdp: String = "off".into();
        /// XDP attach mode: "native" (in the driver), "generic" (works with any driver), or "auto" (native
        /// if supported).
        xdp_mode: String = "auto".into();
    }
}

/// The validated settings of the quicpipe relay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Quicpipe {
    /// UDP address.
    pub listen: SocketAddr,
    pub(super) token_keys: Vec<[u8; TOKEN_KEY_LEN]>,
    pub(super) client_ca_file: Option<PathBuf>,
    pub(super) allow_anonymous: bool,
    pub(super) allow_private: bool,
    pub(super) registrations: usize,
    pub(super) idle: Duration,
    pub(super) xdp: XdpSettings,
}

impl Quicpipe {
    /// Returns the verifier for peers that have no client certificate.
    pub(crate) fn tokens(&self) -> TokenKeys {
        TokenKeys::new(&self.token_keys, self.allow_anonymous)
    }
}

impl QuicpipeSection {
    fn xdp(&self, check: &mut Check) -> XdpSettings {
        let mode = match self.xdp_mode.as_str() {
            "auto" => Mode::Auto,
            "native" => Mode::Native,
            "generic" => Mode::Generic,
            other => {
                check.wrong("quicpipe.xdp_mode", format!("invalid mode `{other}`: expected auto, native or generic"));
                Mode::Auto
            }
        };
        let names = self.xdp.split(',').map(str::trim).filter(|_| self.xdp != "off");
        let interfaces: Vec<String> = names.map(str::to_owned).collect();
        let is_name = |name: &String| {
            let good = |c: char| !c.is_whitespace() && !c.is_control() && !['/', ':'].contains(&c);
            (1..=INTERFACE_LEN_MAX).contains(&name.len()) && name.chars().all(good)
        };
        if let Some(name) = interfaces.iter().find(|name| !is_name(name)) {
            let message = format!("invalid network interface `{name}`: expected names such as \"eth0, eth1\", or \"off\"");
            check.wrong("quicpipe.xdp", message);
        }
        XdpSettings { interfaces, mode }
    }
}

impl Section for QuicpipeSection {
    /// `None` if quicpipe is disabled.
    type Settings = Option<Quicpipe>;

    fn settings(&self, check: &mut Check) -> Option<Quicpipe> {
        check.list_len("quicpipe.token_keys", self.token_keys.len());
        let mut token_keys = Vec::new();
        for text in &self.token_keys {
            match BASE64.decode(text.trim().as_bytes()).ok().and_then(|key| key.try_into().ok()) {
                Some(key) => token_keys.push(key),
                None => {
                    check.wrong("quicpipe.token_keys", format!("invalid public key `{text}`: expected 44 characters of base64"))
                }
            }
        }
        let listen = check.optional_listener("quicpipe.listen", Type::DGRAM, &self.listen)?;
        let client_ca_file = optional_path(&self.client_ca_file);
        if let Some(Err(why)) =
            client_ca_file.as_ref().map(|file| check.files.load(file, |file| clients(file).map_err(|error| format!("{error:#}"))))
        {
            check.wrong("quicpipe.client_ca_file", why);
        }
        if token_keys.is_empty() && client_ca_file.is_none() && !self.allow_anonymous {
            let message = "no peer could register: add a key, or set quicpipe.client_ca_file or quicpipe.allow_anonymous";
            check.wrong("quicpipe.token_keys", message);
        }
        Some(Quicpipe {
            listen,
            token_keys,
            client_ca_file,
            allow_anonymous: self.allow_anonymous,
            allow_private: self.allow_private,
            registrations: self.registrations,
            idle: Duration::from_secs(self.idle_seconds),
            xdp: self.xdp(check),
        })
    }
}
