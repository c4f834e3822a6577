//! The `[enrolment]` configuration section and its validation.

use std::path::PathBuf;

use causeway_control::mesh_key_file;
use causeway_proto::enrolment::Nonce;

use crate::base::config::{Check, Section, optional_path, section};

section! {
    /// How a new node gets into a fleet without an operator.
    pub struct EnrolmentSection {
        /// Receive the mesh key through enrolment instead of mesh_key_file (docs/operations/discovery.md).
        /// File with this machine's single-use nonce: 64 hex digits, mode 600 or a systemd credential. It
        /// is removed once the machine has the mesh key.
        nonce_file: String;
        /// Form the fleet automatically once this many nodes see each other, as `causeway cluster init
        /// --expect N` does. Set it to the number of all nodes, or two groups could form two fleets. It has
        /// no effect on a node that is in a fleet or finds one. 0: wait for `causeway cluster init`.
        bootstrap_expect: u32 = 0, range: 0..=1_000;
    }
}

/// The settings of a machine that gets, or got, its mesh key through enrolment.
#[derive(Debug, Clone)]
pub(crate) struct Enrolment {
    /// The nonce file, which is removed after enrolment.
    pub nonce_file: PathBuf,
    /// The nonce, or `None` once the machine has the mesh key.
    pub nonce: Option<Nonce>,
}

impl Section for EnrolmentSection {
    type Settings = Option<Enrolment>;

    fn settings(&self, check: &mut Check) -> Option<Enrolment> {
        const FIELD: &str = "enrolment.nonce_file";
        if self.bootstrap_expect > 0 && check.standalone {
            check.wrong("enrolment.bootstrap_expect", "conflicts with `standalone = true`: remove one of them");
        }
        let nonce_file = optional_path(&self.nonce_file)?;
        if check.standalone {
            check.wrong(FIELD, "conflicts with `standalone = true`: a standalone node has no fleet to enrol in");
            return None;
        }
        let has_key = check.files.exists(&mesh_key_file(&check.data_dir));
        let nonce = if has_key { None } else { check.secret(FIELD, &self.nonce_file, Nonce::from_typed) };
        Some(Enrolment { nonce_file, nonce })
    }
}
