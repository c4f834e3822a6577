//! Commands that inspect a fleet without changing it.

pub(crate) mod advice;
pub(crate) mod diagnosis;
pub(crate) mod doctor;
pub(crate) mod health;
pub(crate) mod presence;
pub(crate) mod top;
pub(crate) mod trace;
pub(crate) mod ui;
pub(crate) mod usage;
