//! The health of a fleet.

pub(crate) mod causes;
