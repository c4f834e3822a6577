//! Fixed log targets for the modules whose path changed in release 0.6.0.
//!
//! A target defaults to the module's path. Operators name targets in `log.filter` and in log queries, so these modules keep
//! logging under their old paths.

pub(crate) const ADMIN: &str = "causeway_control::admin";
pub(crate) const DATA_DIR: &str = "causeway_control::data_dir";
pub(crate) const DERPMAP_KEEPER: &str = "causeway_control::derpmap::keeper";
pub(crate) const DERPMAP_SERVE: &str = "causeway_control::derpmap::serve";
pub(crate) const DISCOVERY_DNS: &str = "causeway_control::discovery::dns";
pub(crate) const DISCOVERY_FILE: &str = "causeway_control::discovery::file";
pub(crate) const DISCOVERY_STATIC_LIST: &str = "causeway_control::discovery::static_list";
pub(crate) const EPOCH: &str = "causeway_control::epoch";
pub(crate) const IDENTITY_CIPHER: &str = "causeway_control::identity::cipher";
pub(crate) const IDENTITY_KEYRING: &str = "causeway_control::identity::keyring";
pub(crate) const STATUS: &str = "causeway_control::status";
pub(crate) const STATUS_OUTAGES: &str = "causeway_control::status::outages";
