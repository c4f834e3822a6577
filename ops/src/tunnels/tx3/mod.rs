//! Byte streams to services behind a NAT, by tx3 address.

pub(crate) mod connect;
pub(crate) mod expose;
pub(crate) mod import;
pub(crate) mod options;
pub(crate) mod peer;
pub(crate) mod relay;
