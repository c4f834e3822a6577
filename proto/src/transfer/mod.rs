//! Files from one machine to another, by `causeway send` and `causeway receive` (`tunnels.md` section 5).
//!
//! | module | holds |
//! |---|---|
//! | [`code`] | transfer codes |
//! | [`offer`] | the metadata sent before a file |

pub mod code;
#[doc(hidden)]
pub mod manifest;
pub mod offer;

pub use code::{Code, CodeError, Relay};
pub use offer::{Offer, file_name};
