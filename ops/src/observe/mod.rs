//! Looks at a fleet without changing it.

pub(crate) mod doctor;
pub(crate) mod top;
pub(crate) mod ui;
