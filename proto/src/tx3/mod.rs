//! tx3: byte streams to services behind a NAT, addressed by the digest of their TLS certificate and
//! spliced by a relay that cannot read them (`tx3.md`).

pub mod address;
pub mod control;
mod dialect;
pub mod digest;
pub mod mesh;
pub mod opening;
pub mod relay_file;
#[doc(hidden)]
pub mod relay_list;
#[doc(hidden)]
pub mod status;

pub use address::{Address, AddressError, Place, Stack};
pub use control::{ControlDecoder, ControlError, Dialect, Notice, Record, RefusalCode};
pub use digest::{CertDigest, Token};
pub use opening::Opening;
