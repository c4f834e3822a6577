//! Files from one machine to another, by `causeway send` and `causeway receive` (`tunnels.md` section 5).
//!
//! | module | holds |
//! |---|---|
//! | [`code`] | what one end shows and the other one types |
//! | [`offer`] | what is told of a file before it comes |

pub mod code;
#[doc(hidden)]
pub mod manifest;
pub mod offer;

pub use code::{Code, CodeError, Relay};
pub use offer::{Offer, file_name};
