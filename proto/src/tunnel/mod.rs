//! Formats of `causeway expose` and `causeway connect` (`tunnels.md`). Internal: public only for the node and the CLI.

pub mod frame;
pub mod ticket;

/// The path at which a node's DERP port serves tx3 over WebSocket.
pub const TX3_PATH: &str = "/tx3";

/// The query of [`TX3_PATH`] for a connection whose ends reconnect by themselves, so that a shutdown need not wait for it.
pub const RESUMABLE_QUERY: &str = "resumable";

/// The header of the upgrade response that holds the digest of a certificate of the relay.
pub const RELAY_DIGEST_HEADER: &str = "Tx3-Relay";

/// The header of the upgrade response that holds the relay's [condition](crate::tx3::status::Condition), in decimal.
pub const CONDITION_HEADER: &str = "Tx3-Condition";

/// The ALPN name of a tx3 control stream on which the target first sends a credential, after its big-endian u16 length.
pub const CREDENTIAL_ALPN: &[u8] = b"causeway-tx3/2";

/// The longest credential.
pub const CREDENTIAL_LEN_MAX: usize = 4096;

/// Prefixed to a service name, in a Turbo Tunnel request or a tx3 ALPN name, to ask for the framing of the `frame` module. No
/// service name contains this character.
pub const CHECKED_PREFIX: char = '+';
