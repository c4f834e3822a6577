//! Signed operator orders, which prevent a node from changing the fleet in an operator's name.

/// Domain separator. The operator's key also signs TLS handshakes, which never start with this prefix.
const LABEL: &[u8] = b"causeway operator's order v1\0";

/// Returns the bytes to sign for an encoded [`Order`](crate::v1::Order).
#[must_use]
pub fn signed_bytes(order: &[u8]) -> Vec<u8> {
    [LABEL, order].concat()
}

/// The prefix of every refusal caused by a missing or invalid signature.
#[doc(hidden)]
pub const NOT_AUTHORISED: &str = "not authorised";

/// Whether `message` refuses a change because of its signature, so that retrying cannot help.
#[doc(hidden)]
#[must_use]
pub fn is_unauthorised(message: &str) -> bool {
    // The build of commit 1405f52 sends this text without the prefix.
    message.starts_with(NOT_AUTHORISED) || message.starts_with("this fleet is changed with an operator's signature only")
}
