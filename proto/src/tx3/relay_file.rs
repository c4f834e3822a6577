//! Parses `tx3-relay.yml`, the configuration of the original `tx3-relay` program (`tx3.md` section 4).

use std::fmt;

use data_encoding::BASE64;
use zeroize::Zeroizing;

use super::address::{Address, Stack};
use super::control::Dialect;
use crate::limits::TX3_RELAY_FILE_LEN_MAX;
use crate::text;
use crate::yaml::{self, Scalar, Yaml};

/// The contents of the file. Missing keys take the defaults of `tx3-relay`.
#[derive(Clone, PartialEq, Eq)]
pub struct RelayFile {
    /// The relay's listen addresses, all of [`Stack::Relay`].
    pub bind: Vec<Address>,
    /// The dialect of those addresses, which is also the one that the relay speaks.
    pub dialect: Dialect,
    /// `maxInboundConnections`.
    pub connections: u32,
    /// `maxControlStreams`.
    pub targets: u32,
    /// `maxControlStreamsPerIp`.
    pub targets_per_source: u32,
    /// `maxRelaysPerControl`.
    pub splices_per_target: u32,
    /// `connectionTimeoutMs`.
    pub timeout_ms: u32,
    /// The relay's certificate in DER.
    pub certificate: Vec<u8>,
    /// Its private key, PKCS #8 in DER.
    pub key: Zeroizing<Vec<u8>>,
}

impl fmt::Debug for RelayFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RelayFile").field("bind", &self.bind).finish_non_exhaustive()
    }
}

/// A problem in the file, and its location. It never includes the file's text, which contains a private key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}{what}")]
pub struct RelayFileError {
    place: String,
    what: String,
}

impl RelayFileError {
    fn file(what: impl Into<String>) -> Self {
        Self { place: String::new(), what: what.into() }
    }

    fn key(key: &str, what: impl fmt::Display) -> Self {
        Self { place: format!("{key}: "), what: what.to_string() }
    }
}

impl RelayFile {
    /// Parses the file's bytes, which may be UTF-8, or UTF-16 with a byte-order mark.
    ///
    /// # Errors
    /// [`RelayFileError`].
    pub fn parse(bytes: &[u8]) -> Result<Self, RelayFileError> {
        if bytes.len() > TX3_RELAY_FILE_LEN_MAX {
            return Err(RelayFileError::file(format!("is longer than {TX3_RELAY_FILE_LEN_MAX} bytes")));
        }
        let text = Zeroizing::new(text::decode(bytes).map_err(|error| RelayFileError::file(error.to_string()))?.into_owned());
        let document = yaml::read(&text).map_err(RelayFileError::file)?.document;
        let Some(Yaml::Map(entries)) = document else {
            let problem = "is not a tx3 relay configuration: expected `tlsCertDer` and other keys";
            return Err(RelayFileError::file(yaml::with_lookalike_hint(&text, problem.to_owned())));
        };
        let keys = Keys(&entries);
        let (bind, dialect) = keys.bind()?;
        Ok(Self {
            bind,
            dialect,
            connections: keys.number("maxInboundConnections", 20_480)?,
            targets: keys.number("maxControlStreams", 320)?,
            targets_per_source: keys.number("maxControlStreamsPerIp", 4)?,
            splices_per_target: keys.number("maxRelaysPerControl", 64)?,
            timeout_ms: keys.number("connectionTimeoutMs", 20_000)?,
            certificate: keys.der("tlsCertDer")?.to_vec(),
            key: keys.der("tlsCertPkDer")?,
        })
    }
}

struct Keys<'a>(&'a [(Yaml, Yaml)]);

impl<'a> Keys<'a> {
    fn get(&self, key: &str) -> Option<&'a Yaml> {
        let is_it = |(name, _): &&(Yaml, Yaml)| matches!(name, Yaml::Scalar(_, name) if name == key);
        self.0.iter().find(is_it).map(|(_, value)| value)
    }

    fn number(&self, key: &str, default: u32) -> Result<u32, RelayFileError> {
        match self.get(key) {
            None => Ok(default),
            Some(Yaml::Scalar(Scalar::Integer(number), _)) => u32::try_from(*number)
                .map_err(|_| RelayFileError::key(key, format!("{number} is out of range: expected 0 to {}", u32::MAX))),
            Some(other) => Err(RelayFileError::key(key, format!("is {}, expected a number", other.name()))),
        }
    }

    fn der(&self, key: &str) -> Result<Zeroizing<Vec<u8>>, RelayFileError> {
        match self.get(key) {
            None => Err(RelayFileError::key(key, "is missing")),
            Some(Yaml::Scalar(_, text)) => {
                BASE64.decode(text.as_bytes()).map(Zeroizing::new).map_err(|_| RelayFileError::key(key, "is not base64"))
            }
            Some(other) => Err(RelayFileError::key(key, format!("is {}, expected base64", other.name()))),
        }
    }

    fn bind(&self) -> Result<(Vec<Address>, Dialect), RelayFileError> {
        let wrong = |what: &dyn fmt::Display| RelayFileError::key("bind", what);
        let list = match self.get("bind") {
            None => return Ok((Vec::new(), Dialect::A)),
            Some(Yaml::List(list)) => list,
            Some(other) => return Err(wrong(&format!("is {}, expected a list of addresses", other.name()))),
        };
        let (mut bind, mut dialect) = (Vec::new(), Dialect::A);
        for entry in list.iter() {
            let Yaml::Scalar(_, text) = entry else { return Err(wrong(&format!("contains {}", entry.name()))) };
            let address: Address = text.parse().map_err(|error| wrong(&format!("`{text}`: {error}")))?;
            if address.places().iter().any(|place| place.stack != Stack::Relay) {
                return Err(wrong(&format!("`{text}` is not a relay address")));
            }
            if address.dialect() == Dialect::B {
                dialect = Dialect::B;
            }
            bind.push(address);
        }
        Ok((bind, dialect))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "---\n# made by tx3-relay\nbind:\n  - \"tx3-rst://0.0.0.0:0\"\nmaxControlStreams: 12\nunknown: [1]\n\
                        tlsCertDer: AAEC\ntlsCertPkDer: AwQ=\n";

    #[test]
    fn a_file_is_read_with_its_defaults_however_it_was_saved() {
        let wide: Vec<u8> = format!("\u{feff}{}", FILE.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [FILE.as_bytes(), &wide] {
            let file = RelayFile::parse(bytes).expect("a file");
            assert_eq!((file.bind.len(), file.bind[0].to_string().as_str()), (1, "tx3-rst://0.0.0.0:0"));
            assert_eq!((file.certificate.as_slice(), file.key.as_slice()), (&[0, 1, 2][..], &[3, 4][..]));
            let numbers = [file.connections, file.targets, file.targets_per_source, file.splices_per_target, file.timeout_ms];
            assert_eq!((numbers, file.dialect), ([20_480, 12, 4, 64, 20_000], Dialect::A));
            assert!(!format!("{file:?}").contains('3'), "{file:?}");
        }
        let later = FILE.replace("tx3-rst://0.0.0.0:0", "tx3:-/rst/0.0.0.0:0/");
        assert_eq!(RelayFile::parse(later.as_bytes()).expect("a file").dialect, Dialect::B);
    }

    #[test]
    fn what_is_wrong_is_named_and_no_key_is_shown() {
        for (from, to, wanted) in [
            ("tlsCertPkDer: AwQ=\n", "", "tlsCertPkDer: is missing"),
            ("AwQ=", "AwQ", "tlsCertPkDer: is not base64"),
            ("AwQ=", "[]", "tlsCertPkDer: is a list, expected base64"),
            ("12", "-1", "maxControlStreams: -1 is out of range: expected 0 to 4294967295"),
            ("12", "many", "maxControlStreams: is a string, expected a number"),
            ("tx3-rst", "tx3-st", "bind: `tx3-st://0.0.0.0:0` is not a relay address"),
            ("tx3-rst", "https", "bind: `https://0.0.0.0:0`: expected an address"),
            ("bind:", "bind: 7 #", "is not YAML"),
        ] {
            let error = RelayFile::parse(FILE.replacen(from, to, 1).as_bytes()).expect_err(to).to_string();
            assert!(error.contains(wanted) && !error.contains("AwQ"), "{error}");
        }
        for nothing in ["", "text", "- a"] {
            assert!(RelayFile::parse(nothing.as_bytes()).expect_err("nothing").to_string().contains("tlsCertDer"));
        }
    }
}
