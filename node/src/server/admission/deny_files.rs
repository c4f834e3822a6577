//! Looks after the deny files of all networks, whose entries outlast an emptied file.

use std::path::Path;

use super::config::{Admission, AdmissionSource};
use super::policy::Policy;

impl Admission {
    /// Keeps a copy of each deny file in `data_dir` from now on. A file that is empty gets the entries of its copy. Blocks.
    pub(crate) fn keep_deny_lists(&self, data_dir: &Path) {
        for source in self.networks.named.iter().flat_map(|network| &network.sources).chain(&self.sources) {
            if let AdmissionSource::DenyFile(list) = source {
                list.keep_copy(data_dir);
            }
        }
    }
}

impl Policy {
    /// The warning of a deny list that may deny more than its file says.
    pub(crate) fn faulty_deny_list(&self) -> Option<String> {
        self.lists().iter().filter(|list| list.has_copy()).find_map(|list| list.warning())
    }
}
