//! Requires the operator to choose who may use the node. Without a choice, it admits nobody.

use std::path::Path;

use super::{Config, FileConfig};
use crate::base::config::{ConfigError, Files, Problem, RanOpen};

const NO_SOURCE: &str = "does not say who may use this relay. Either restrict it, such as with `sources = [\"verify_url\"]` and \
    `verify_url = \"https://headscale.example.com/verify\"`, or with `require_policy = true` and `causeway policy apply`; or \
    admit everybody with `admission.open = true` (CAUSEWAYD_ADMISSION_OPEN=true)";
const ONLY_NAMED_NETWORKS: &str = "does not say who may use this relay outside its named networks. Either refuse them with \
    `admission.default_network = false`, or admit everybody with `admission.open = true` (CAUSEWAYD_ADMISSION_OPEN=true)";
const NO_TARGETS: &str = "is empty, so it does not say who may register at tx3.listen. Either list each target's \
    `causeway tx3 digest`, or admit everybody with `tx3.allow = [\"everybody\"]`";

impl FileConfig {
    /// What the data directory keeps open, as far as this configuration makes no choice about it.
    pub(super) fn ran_open(&self, files: Files) -> RanOpen {
        let stored = RanOpen::load(Path::new(&self.data_dir), files);
        let is_silent = self.admission.open.is_none() && self.admission.is_undecided();
        RanOpen { admission: stored.admission && is_silent, tx3: stored.tx3 && self.tx3.is_undecided() }
    }
}

impl Config {
    /// Checks that `file`, from which `self` was read at `path`, says who may use the node.
    ///
    /// Only a standalone node needs this to start, because any other may get a policy from its fleet.
    pub(crate) fn check_choices(&self, path: &Path, file: &FileConfig) -> Result<(), ConfigError> {
        if file.has_policy(Files::Here) {
            return Ok(());
        }
        let mut problems = Vec::new();
        // A cloud machine gets the rest of its configuration before its mesh key, and the package checks the first part too.
        let awaits_enrolment = !file.enrolment.nonce_file.is_empty() && !Path::new(&file.mesh_key_path(Files::Here)).exists();
        if !awaits_enrolment && file.admission.is_undecided() && !self.ran_open.admission {
            problems.push(Problem::new(
                "admission",
                if file.admission.networks.is_empty() { NO_SOURCE } else { ONLY_NAMED_NETWORKS },
            ));
        }
        let is_open = self.admission.is_open() && !file.admission.require_policy;
        if file.tx3.is_undecided() && !self.ran_open.tx3 && !is_open {
            problems.push(Problem::new("tx3.allow", NO_TARGETS));
        }
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::new(path, problems)) }
    }
}
