//! Stores the machine names that `causeway derpmap sync --names` pushes: one file per network, with an encoded `NameList`.

use std::collections::HashMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::networks::NameList;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use parking_lot::Mutex;
use prost::Message;
use sha2::{Digest, Sha256};

use super::{Expiry, Machine, Network, Networks, Roster};
use crate::base::lifecycle::clock::now;

/// The most machines in one list.
pub(crate) const MACHINES_MAX: usize = 250_000;
/// A list counts as stale after this long without a push. `causeway link` pushes every 30 s, unless it cannot read Headscale's
/// list.
const STALE_AFTER: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(crate) struct PushedNames {
    dir: PathBuf,
    /// The digest of each network's list. The lock also keeps each file and its roster in step.
    digests: Mutex<HashMap<String, Bytes>>,
    /// When each list was last pushed to the fleet, or else loaded.
    pushed_at: Mutex<HashMap<String, Instant>>,
}

impl PushedNames {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { dir: data_dir.join("names"), digests: Mutex::default(), pushed_at: Mutex::default() }
    }

    /// Loads the stored names of all networks. Blocks.
    pub(crate) fn load(&self, networks: &Networks) {
        let mut digests = self.digests.lock();
        digests.clear();
        for network in networks.all() {
            let file = self.file(&network);
            match input::read(&file, input::STORED).and_then(|bytes| Ok((NameList::decode(&bytes[..])?, digest_of(&bytes)))) {
                Ok((list, digest)) => {
                    network.pushed.replace(roster(&list));
                    digests.insert(network.key.clone(), digest);
                    self.pushed_at.lock().entry(network.key.clone()).or_insert_with(now);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(file = %file.display(), %error, "failed to load machine names; they are missing until the next push");
                }
            }
        }
    }

    /// Stores `list`, and applies it. Returns its digest. Blocks.
    pub(crate) fn replace(&self, network: &Network, list: &NameList) -> io::Result<Bytes> {
        let (mut digests, encoded) = (self.digests.lock(), list.encode_to_vec());
        let digest = digest_of(&encoded);
        if digests.get(&network.key) != Some(&digest) {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
            atomic_file::replace(&self.file(network), &encoded, Mode::Masked(0o600))?;
            network.pushed.replace(roster(list));
            digests.insert(network.key.clone(), digest.clone());
        }
        self.note_push(network);
        Ok(digest)
    }

    pub(crate) fn note_push(&self, network: &Network) {
        self.pushed_at.lock().insert(network.key.clone(), now());
    }

    /// Whether the network has a list that is too old to show which logins have expired.
    pub(crate) fn is_stale(&self, network: &Network, now: Instant) -> bool {
        self.pushed_at.lock().get(&network.key).is_some_and(|at| now > *at + STALE_AFTER)
    }

    /// Identifies the stored list; empty if there is none. Blocks.
    pub(crate) fn digest(&self, network: &Network) -> Bytes {
        self.digests.lock().get(&network.key).cloned().unwrap_or_default()
    }

    fn file(&self, network: &Network) -> PathBuf {
        self.dir.join(format!("{}.pb", network.key))
    }
}

fn digest_of(encoded: &[u8]) -> Bytes {
    Sha256::digest(encoded).to_vec().into()
}

fn roster(list: &NameList) -> Roster {
    let entries = list.machines.iter().filter_map(|machine| {
        let key = NodePublic::from_bytes(machine.key[..].try_into().ok()?);
        let expiry = machine.expires_us.map(|at_us| if at_us == 0 { Expiry::NotDue } else { Expiry::InHeadscale { at_us } });
        Some((key, Machine { expiry, ..Machine::new(&machine.id, &machine.name, &machine.user) }))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_nobody_pushes_again_becomes_stale() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let names = PushedNames::new(dir.path());
        let networks = Networks::default();
        let network = networks.default_network();
        let later = now() + 2 * STALE_AFTER;
        assert!(!names.is_stale(network, later));
        names.replace(network, &NameList::default())?;
        assert!(!names.is_stale(network, now()));
        assert!(names.is_stale(network, later));
        Ok(())
    }

    #[test]
    fn the_names_of_each_release_are_loaded() {
        for release in ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
            let networks = Networks::default();
            PushedNames::new(&causeway_control::testing::released::dir(release).join("data")).load(&networks);
            let mut key = [0; 32];
            key[31] = 7;
            let machine = networks.default_network().machine(&NodePublic::from_bytes(key)).expect("a machine");
            assert_eq!(machine.expiry.is_some(), release >= "0.4.0");
            assert_eq!(Machine { expiry: None, ..machine }, Machine::new("7", "nas", "ann"));
        }
    }
}
