//! Released names and signatures that the rest of the crate no longer uses.

mod presence;
