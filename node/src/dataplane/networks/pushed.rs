//! Stores the machine names that `causeway derpmap sync --names` pushes: one file per network, with an encoded `NameList`.
//!
//! A file's modification time is when its list was last confirmed, so a restart neither ends nor extends the list's validity.

use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::networks::NameList;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use parking_lot::Mutex;
use prost::Message;
use sha2::{Digest, Sha256};

use super::{Expiry, Machine, Network, Networks, Roster};
use crate::base::lifecycle::clock::{now, wall_clock};

/// The most machines in one list.
pub(crate) const MACHINES_MAX: usize = 250_000;
/// How long a list is valid after a push. `causeway link` pushes every 30 s, unless it cannot read Headscale's list. The limit
/// leaves a machine that was renewed behind a dead link 10 s to reconnect within a minute.
const VALID_FOR: Duration = Duration::from_secs(50);

#[derive(Debug)]
pub(crate) struct PushedNames {
    dir: PathBuf,
    /// The digest of each network's list. The lock also keeps each file and its roster in step.
    digests: Mutex<HashMap<String, Bytes>>,
}

impl PushedNames {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { dir: data_dir.join("names"), digests: Mutex::default() }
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
                    let confirmed_at = file.metadata().and_then(|metadata| metadata.modified()).ok();
                    let left = confirmed_at.and_then(|at| VALID_FOR.checked_sub(wall_clock().duration_since(at).ok()?));
                    *network.pushed_valid_until.lock() = Some(now() + left.unwrap_or_default());
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    tracing::warn!(file = %file.display(), %error, "failed to load machine names; they are missing until the next push");
                }
            }
        }
    }

    /// Applies `list`, even if storing it fails. Returns its digest, and whether it is stored. Blocks.
    pub(crate) fn replace(&self, network: &Network, list: &NameList) -> (Bytes, io::Result<()>) {
        let (mut digests, encoded) = (self.digests.lock(), list.encode_to_vec());
        let digest = digest_of(&encoded);
        if digests.get(&network.key) == Some(&digest) {
            self.extend(network);
            return (digest, Ok(()));
        }
        digests.remove(&network.key);
        network.pushed.replace(roster(list));
        *network.pushed_valid_until.lock() = Some(now() + VALID_FOR);
        let stored = causeway_secret_file::create_private_dir(&self.dir).and_then(|()| {
            atomic_file::replace(&self.file(network), &encoded, Mode::Masked(0o600))?;
            digests.insert(network.key.clone(), digest.clone());
            Ok(())
        });
        (digest, stored)
    }

    /// Notes that another node has received a push, and returns the digest for it to compare. Blocks.
    ///
    /// A list that is no longer valid may be outdated. Its digest is empty, so that the other node sends its own list.
    pub(crate) fn confirm(&self, network: &Network) -> Bytes {
        let digests = self.digests.lock();
        let Some(digest) = digests.get(&network.key).filter(|_| network.link_report().is_some()) else { return Bytes::new() };
        self.extend(network);
        digest.clone()
    }

    /// Renews the validity of the stored list.
    fn extend(&self, network: &Network) {
        *network.pushed_valid_until.lock() = Some(now() + VALID_FOR);
        if let Err(error) = File::open(self.file(network)).and_then(|file| file.set_modified(wall_clock())) {
            tracing::debug!(%error, "failed to record a push of machine names; after a restart, expiries wait for the next push");
        }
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
        Some((key, Machine { expiry, ..Machine::new(&machine.id, &machine.name, &machine.user).at(&machine.addresses) }))
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_list_is_valid_only_while_it_is_confirmed_also_across_a_restart() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let (names, networks) = (PushedNames::new(dir.path()), Networks::default());
        let network = networks.default_network();
        let is_valid_after_restart = || {
            let restarted = Networks::default();
            PushedNames::new(dir.path()).load(&restarted);
            restarted.default_network().link_report().is_some()
        };
        assert!(names.confirm(network).is_empty() && network.link_report().is_none());
        let (digest, stored) = names.replace(network, &NameList::default());
        stored?;
        for _ in 0..3 {
            tokio::time::advance(VALID_FOR / 2).await;
            assert_eq!(names.confirm(network), digest);
        }
        assert!(is_valid_after_restart());

        tokio::time::advance(VALID_FOR).await;
        assert!(names.confirm(network).is_empty() && network.link_report().is_none(), "only a whole list revives it");
        for confirmed_at in [wall_clock() - VALID_FOR, wall_clock() + VALID_FOR] {
            File::open(names.file(network))?.set_modified(confirmed_at)?;
            assert!(!is_valid_after_restart());
        }
        names.replace(network, &NameList::default()).1?;
        assert!(network.link_report().is_some() && is_valid_after_restart());
        Ok(())
    }

    #[test]
    fn a_list_that_cannot_be_stored_applies_and_is_requested_again() -> io::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let (names, networks) = (PushedNames::new(file.path()), Networks::default());
        let network = networks.default_network();
        assert!(names.replace(network, &NameList::default()).1.is_err());
        assert!(network.link_report().is_some() && names.confirm(network).is_empty());
        Ok(())
    }

    #[test]
    fn the_names_of_each_release_are_loaded() {
        for release in ["0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"] {
            let networks = Networks::default();
            PushedNames::new(&causeway_control::testing::stored::dir(release).join("data")).load(&networks);
            let mut key = [0; 32];
            key[31] = 7;
            let machine = networks.default_network().machine(&NodePublic::from_bytes(key)).expect("a machine");
            assert_eq!(machine.expiry.is_some(), release >= "0.4.0");
            assert_eq!(Machine { expiry: None, ..machine }, Machine::new("7", "nas", "ann"));
        }
    }
}
