//! What operators sign, so that no node can change the fleet in their name.

/// Nothing else that an operator's key signs begins like this: the same key proves itself in TLS.
const LABEL: &[u8] = b"causeway operator's order v1\0";

/// What the signature of an encoded [`Order`](crate::v1::Order) is over.
#[must_use]
pub fn signed_bytes(order: &[u8]) -> Vec<u8> {
    [LABEL, order].concat()
}

/// Begins every refusal that is due to a missing or invalid signature.
#[doc(hidden)]
pub const NOT_AUTHORISED: &str = "not authorised";

/// Whether `message` refuses a change because of its signature, so that retrying cannot help.
#[doc(hidden)]
#[must_use]
pub fn is_unauthorised(message: &str) -> bool {
    // Release 1405f52 has no prefix.
    message.starts_with(NOT_AUTHORISED) || message.starts_with("this fleet is changed with an operator's signature only")
}
