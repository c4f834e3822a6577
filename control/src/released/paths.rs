//! The hidden modules that were at the crate root until 0.6.0. Each is deprecated, if at all, where it is defined.

#[doc(hidden)]
pub use crate::api::{admin, metrics, status};
#[doc(hidden)]
pub use crate::base::{config, epoch, peers};
#[doc(hidden)]
pub use crate::fleet::{data_dir, error};
