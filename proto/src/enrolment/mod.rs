//! `causeway-enrol/1`: delivers the mesh key to a machine that has only a nonce (`enrolment.md`).
//!
//! | module | holds |
//! |---|---|
//! | [`nonce`] | the nonce, and the incarnation that it names |
//! | [`proof`] | proofs of knowledge, bound to the connection |
//! | [`message`] | the messages |

pub mod message;
pub mod nonce;
pub mod proof;

pub use message::{Message, MessageError, Refusal};
pub use nonce::{Incarnation, Nonce, ParseIncarnationError};
pub use proof::{Binding, Proof, Prover};

/// The protocol's name in the TLS handshake.
pub const ALPN: &str = "causeway-enrol/1";

/// The path of the WebSocket for the holders of join and link tokens, on the DERP port.
#[doc(hidden)]
pub const TOKEN_PATH: &str = "/derp/token";
