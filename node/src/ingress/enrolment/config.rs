//! `[enrolment]`.

use std::path::PathBuf;

use causeway_control::mesh_key_file;
use causeway_proto::enrolment::Nonce;

use crate::config::{Check, Section, optional_path, section};

section! {
    /// Receive the mesh key through enrolment instead of mesh_key_file (docs/operations/enrolment.md).
    pub struct EnrolmentSection {
        /// File with this machine's single-use nonce: 64 hex digits, mode 600 or a systemd credential. It
        /// is removed once the machine has the mesh key.
        nonce_file: String;
    }
}

/// How the machine gets the mesh key, or got it.
#[derive(Debug, Clone)]
pub struct Enrolment {
    /// Where the nonce is, or was.
    pub nonce_file: PathBuf,
    /// What the machine waits with; `None` once it has the mesh key.
    pub nonce: Option<Nonce>,
}

impl Section for EnrolmentSection {
    type Settings = Option<Enrolment>;

    fn settings(&self, check: &mut Check) -> Option<Enrolment> {
        const FIELD: &str = "enrolment.nonce_file";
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
