//! Connecting to a node's operator API, by Unix socket or mutual TLS.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cli::{Global, IntoLive};
pub use super::operator::Operator;
use crate::base::failure::Failure;
use crate::base::output::Format;
use crate::client::connection;
pub use crate::client::connection::{DEFAULT_SOCKET, DEFAULT_TIMEOUT};

/// Where a node's operator API is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// A Unix socket on this machine, guarded by file permissions.
    Socket(PathBuf),
    /// A node's operator port, with operator credentials.
    Endpoint {
        /// HOST:PORT.
        address: String,
        /// The operator's certificate, PEM file.
        cert: PathBuf,
        /// Its private key, PEM file.
        key: PathBuf,
        /// The fleet CA's certificate, PEM file.
        ca: PathBuf,
    },
}

/// The settings that result from flags, environment variables and the configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The node to connect to, or an error for the commands that need one.
    pub target: Result<Target, String>,
    /// The certificate and key from the flags, to sign changes at a socket.
    pub signing: Option<(PathBuf, PathBuf)>,
    /// How long an answer may take.
    pub timeout: Duration,
    /// `--timeout`, if given. It also limits the total time of commands that wait.
    pub limit: Option<Duration>,
    /// How results are printed.
    pub format: Format,
    /// The relay of `causeway tx3 expose`, unparsed.
    pub tx3_relay: Option<String>,
    /// The relays of `causeway send`, unparsed.
    pub relay: Option<String>,
    /// The CA certificates that verify relays.
    pub tls_ca: Option<PathBuf>,
    /// The directory of the configuration file and the user's keys; `None` without a home directory.
    pub config_dir: Option<PathBuf>,
}

impl Settings {
    /// Takes each setting from its flag, else the environment, else the configuration file, else its default.
    ///
    /// # Errors
    /// [`Failure::Usage`] names the invalid flag, variable or file.
    pub fn resolve(global: &Global, environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, Failure> {
        let live = connection::Settings::resolve(&global.clone().into_live(), environment)?;
        let target = live.target.map(|target| match target {
            connection::Target::Socket(path) => Target::Socket(path),
            connection::Target::Endpoint { address, cert, key, ca } => Target::Endpoint { address, cert, key, ca },
        });
        let connection::Settings { signing, timeout, limit, format, tx3_relay, relay, tls_ca, config_dir, .. } = live;
        Ok(Self { target, signing, timeout, limit, format, tx3_relay, relay, tls_ca, config_dir })
    }

    /// The file for the user's `what`: `named`, which is the value of `flag`, or else `name` in the configuration directory.
    ///
    /// # Errors
    /// [`Failure::Usage`] if no file is named and there is no home directory.
    pub fn own_file(&self, named: Option<&Path>, name: &str, what: &str, flag: &str) -> Result<PathBuf, Failure> {
        self.live().own_file(named, name, what, flag)
    }

    /// Connects to the node.
    ///
    /// # Errors
    /// [`Failure::Unreachable`] if nothing answers there, [`Failure::Usage`] for unusable credentials.
    pub async fn connect(&self) -> Result<Operator, Failure> {
        self.live().open().await.map(Operator::wrap)
    }

    pub(super) fn live(&self) -> connection::Settings {
        let Self { target, signing, timeout, limit, format, tx3_relay, relay, tls_ca, config_dir } = self.clone();
        let target = target.map(|target| target.live());
        connection::Settings { target, signing, timeout, limit, format, tx3_relay, relay, tls_ca, config_dir }
    }
}

impl Target {
    fn live(&self) -> connection::Target {
        match self.clone() {
            Self::Socket(path) => connection::Target::Socket(path),
            Self::Endpoint { address, cert, key, ca } => connection::Target::Endpoint { address, cert, key, ca },
        }
    }
}

/// Connects to the operator API at `target`. Each call may take `timeout`.
///
/// At a socket, `CAUSEWAY_CERT` and `CAUSEWAY_KEY` sign changes if the fleet requires signatures.
///
/// # Errors
/// [`Failure::Unreachable`] if nothing answers there, [`Failure::Usage`] for unusable credentials.
pub async fn connect(target: &Target, timeout: Duration) -> Result<Operator, Failure> {
    connection::open(&target.live(), timeout).await.map(Operator::wrap)
}
