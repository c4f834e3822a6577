//! Chooses the fleet that an exposed service uses.
//!
//! The service keeps that fleet across restarts until its invitation is rejected, and switches to the new invitation when the
//! user logs in to the fleet again.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use causeway_client::tx3::{Address, CertDigest, Options, Relays};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::expiry::Reported;
use super::fleets::{Fleet, Fleets, key_of, not_logged_in, read_stored};
use super::invitation::invited;
use super::relays::remembered;
use super::target::{is_rejection, lock_file};
use crate::base::failure::Failure;
use crate::base::files::write_private;
use crate::base::output::{News, note};
use crate::base::quote;
use crate::client::connection::Settings;

/// How often a running service checks for a new login.
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);
const VERSION: u32 = 1;

/// The fleet that a service used last.
#[derive(Serialize, Deserialize)]
struct LastUsed {
    version: u32,
    relay_key: String,
}

pub(super) struct ServiceLogin<'a> {
    pub(super) fleet: Fleet,
    pub(super) relays: Arc<Relays>,
    settings: &'a Settings,
    /// The file in which [`LastUsed`] is stored.
    file: PathBuf,
    has_other_fleets: bool,
    /// Whether the user chose the fleet with `--fleet`.
    is_typed: bool,
    expiry: Reported,
    problem: News,
}

impl<'a> ServiceLogin<'a> {
    /// Chooses the fleet that was `typed`, else the one that the service used last, else the default.
    pub(super) fn choose(
        fleets: &Fleets,
        typed: Option<&str>,
        identity: CertDigest,
        identity_file: &Path,
        settings: &'a Settings,
    ) -> Result<Self, Failure> {
        let tag = data_encoding::HEXLOWER.encode(&identity.as_bytes()[..16]);
        let file = settings.config_dir.as_ref().ok_or_else(not_logged_in)?.join("services").join(format!("{tag}.fleet"));
        let fleet = match typed {
            Some(typed) => fleets.named("--fleet", typed)?,
            None => last_or_default(fleets, &file, identity_file)?,
        };
        Ok(Self {
            fleet: fleet.clone(),
            relays: remembered(&fleet.invitation, Vec::new(), settings),
            settings,
            file,
            has_other_fleets: fleets.all().len() > 1,
            is_typed: typed.is_some(),
            expiry: Reported::default(),
            problem: News::default(),
        })
    }

    /// Records this fleet for the service's next start, because the addresses that guests hold name its relays.
    pub(super) fn remember(&self) {
        let last = LastUsed { version: VERSION, relay_key: key_of(&self.fleet.invitation) };
        // The directory may be read-only, which is harmless with one fleet.
        if let Err(error) = write_private(&self.file, &serde_json::to_vec(&last).unwrap_or_default())
            && self.has_other_fleets
        {
            note(&format!("warning: {}: {error}; pass --fleet to keep this service with its fleet", self.file.display()));
        }
    }

    /// Whether a rejection could move the service to another fleet.
    pub(super) const fn may_yield(&self) -> bool {
        self.has_other_fleets && !self.is_typed
    }

    /// Switches to the default fleet if `failure` is a rejected invitation and `--fleet` was not given. Returns whether it
    /// switched.
    pub(super) fn yield_to_default(&mut self, failure: &Failure) -> bool {
        if self.is_typed || !is_rejection(failure) {
            return false;
        }
        let fleets = Fleets::load(self.settings).unwrap_or_default();
        let Some(default) = fleets.all().first().filter(|default| default.name != self.fleet.name) else { return false };
        note(&format!(
            "warning: the fleet {} rejects the invitation that this service used, so it now uses the fleet {}; its guests need new \
             addresses",
            self.fleet.name, default.name
        ));
        self.adopt(default);
        true
    }

    fn adopt(&mut self, fleet: &Fleet) {
        self.fleet = fleet.clone();
        self.relays = remembered(&fleet.invitation, Vec::new(), self.settings);
    }

    /// How and where to register.
    pub(super) fn registration(&self) -> Result<(Options, Address), Failure> {
        let invitation = &self.fleet.invitation;
        Ok((invited(invitation, Arc::clone(&self.relays))?, invitation.address().clone()))
    }

    /// Runs `work`, and reports the invitation's expiry meanwhile. Returns `None` after a new login to the fleet.
    pub(super) async fn until_renewed<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<Option<T>, Failure> {
        let renewed = async {
            while !self.renew() {
                if let Some(news) = self.expiry.news(&self.relays) {
                    note(&news);
                }
                sleep(LOGIN_INTERVAL).await;
            }
        };
        let done = tokio::select! {
            done = work => done,
            () = renewed => return Ok(None),
        };
        // The old invitation may have been revoked right after a new login, so check for one before reporting the error.
        if done.is_err() && self.renew() { Ok(None) } else { done.map(Some) }
    }

    /// Adopts a new login to the fleet, and returns whether there is one.
    fn renew(&mut self) -> bool {
        let fleets = Fleets::load(self.settings).unwrap_or_else(|failure| {
            self.problem.tell(format!("keeping the current invitation: {failure}"));
            Fleets::default()
        });
        let Some(fleet) = fleets.with_key(&key_of(&self.fleet.invitation)) else { return false };
        if *fleet == self.fleet {
            return false;
        }
        self.adopt(fleet);
        true
    }
}

fn last_or_default<'a>(fleets: &'a Fleets, file: &Path, identity_file: &Path) -> Result<&'a Fleet, Failure> {
    let default = fleets.all().first().ok_or_else(not_logged_in)?;
    let parse = |text: &str| match serde_json::from_str(text) {
        Ok(LastUsed { version: VERSION, relay_key }) => Ok(relay_key),
        _ => Err("it is damaged, or from a newer release: pass --fleet with a name from `causeway login --list`".to_owned()),
    };
    let Some(key) = read_stored(file, parse)?.or_else(|| last_locked(fleets, identity_file)) else { return Ok(default) };
    let Some(fleet) = fleets.with_key(&key) else {
        note(&format!(
            "warning: the invitation that this service used is gone, so it now uses the fleet {}; if that is another fleet, its \
             guests need new addresses",
            default.name
        ));
        return Ok(default);
    };
    if fleet.name != default.name {
        note(&format!(
            "this service stays with the fleet {}; to move it, which changes its addresses, run it with --fleet {}",
            fleet.name,
            quote::shell(&default.name)
        ));
    }
    Ok(fleet)
}

/// Infers the last fleet from the newest lock file, for a service last run by release 0.3.0. That release did not record the
/// fleet, but left a lock file for each relay key that the service used.
fn last_locked(fleets: &Fleets, identity_file: &Path) -> Option<String> {
    let keys = fleets.all().iter().flat_map(|fleet| &fleet.keys);
    let locked = keys.filter_map(|key| Some((lock_file(identity_file, key).metadata().ok()?.modified().ok()?, key)));
    locked.max().map(|(_, key)| key.clone())
}
