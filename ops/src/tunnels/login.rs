//! Implements `causeway login`: checks and stores an invitation, and lists, selects or forgets the user's fleets.

use std::path::{Path, PathBuf};

use causeway_client::tx3::{Expiry, Place, Relays};
use causeway_proto::tunnel::ticket::{Kind, Ticket};
use serde::Serialize;

use super::expiry::Reported;
use super::fleets::{DEFAULT_FILE, Fleet, Fleets, key_of};
use super::invitation::check;
use super::pasted;
use super::relays::remembered;
use crate::base::failure::Failure;
use crate::base::files::{FileLock, make_private_dir};
use crate::base::output::{Output, Table, note, yes_no};
use crate::base::quote;
use crate::client::connection::Settings;

const LOCK_FILE: &str = "fleets.lock";

#[derive(Serialize)]
struct LoggedIn<'a> {
    relays: Vec<String>,
    file: PathBuf,
    fleet: &'a str,
    /// When the invitation expires. `None` if it never does, or if the relay does not report it.
    expires_at_us: Option<u64>,
}

#[derive(Serialize)]
struct Listed<'a> {
    fleet: &'a str,
    default: bool,
    relays: Vec<String>,
}

pub(crate) async fn login(
    typed: Option<String>,
    relays: Vec<Place>,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let dir = config_dir(settings)?;
    let invitation = pasted::read(typed.as_deref(), "invitation", |text| Ticket::parse(Kind::Invitation, text)).await?;
    let relays = remembered(&invitation, relays, settings);
    check(&invitation, &relays).await?;

    let known = Fleets::load_to_change(dir)?;
    let is_known = known.with_key(&key_of(&invitation)).is_some();
    let former_key = if is_known { None } else { former_key(&known, &relays, settings).await };
    let fleets = change(dir, |fleets| fleets.log_in(invitation.clone(), former_key.as_deref()))?;
    let fleet = &fleets.all()[0];
    if known.all().iter().any(|old| old.name == fleet.name && old.invitation != invitation) {
        note(&format!("this replaces your earlier invitation to {}", fleet.name));
    }
    if let Some(previous) = known.all().first()
        && previous.name != fleet.name
    {
        note(&format!(
            "{} is now your default fleet. Your invitation to {} is kept, and its services stay there. To use it, pass --fleet \
             {2} to `send` or `expose`, or run `causeway login --use {2}`",
            fleet.name,
            previous.name,
            quote::shell(&previous.name)
        ));
    }
    if let Some(expiry) = Reported::default().news(&relays) {
        note(&expiry);
    }
    let expires_at_us = match *relays.expiry().borrow() {
        Expiry::AtUs(at) => Some(at),
        Expiry::Never | Expiry::Unknown => None,
    };
    let view = LoggedIn { relays: relays_of(fleet), file: dir.join(DEFAULT_FILE), fleet: &fleet.name, expires_at_us };
    Ok(output.one(&view, || {
        format!("logged in to {}: you can now run `causeway expose` and `causeway send`", invitation.relay_list())
    })?)
}

/// Lists the user's fleets, after making one the default or forgetting one.
pub(crate) fn manage(
    default: Option<&str>,
    forget: Option<&str>,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let dir = config_dir(settings)?;
    let mut fleets = Fleets::load_to_change(dir)?;
    if let Some(typed) = default {
        let name = fleets.named("--use", typed)?.name.clone();
        fleets = change(dir, |fleets| fleets.make_default(&name))?;
    }
    if let Some(typed) = forget {
        let name = fleets.named("--forget", typed)?.name.clone();
        fleets = change(dir, |fleets| fleets.forget(&name))?;
    }
    let mut listed = Vec::new();
    for fleet in fleets.all() {
        let default = listed.is_empty() && dir.join(DEFAULT_FILE).exists();
        listed.push(Listed { fleet: &fleet.name, default, relays: relays_of(fleet) });
    }
    Ok(output.list(&listed, |listed| {
        Table::of(["FLEET", "DEFAULT", "RELAYS"], listed, |row| [row.fleet.to_owned(), yes_no(row.default), row.relays.join(",")])
    })?)
}

fn relays_of(fleet: &Fleet) -> Vec<String> {
    fleet.invitation.address().places().iter().map(ToString::to_string).collect()
}

fn config_dir(settings: &Settings) -> Result<&Path, Failure> {
    let dir = settings.config_dir.as_deref();
    dir.ok_or_else(|| Failure::Usage("no home directory in which to store the invitation: set HOME".to_owned()))
}

/// Applies `edit` to the stored fleets, under a file lock that keeps concurrent logins from losing an invitation.
fn change(dir: &Path, edit: impl FnOnce(&mut Fleets)) -> Result<Fleets, Failure> {
    make_private_dir(dir)?;
    let _lock = FileLock::wait(&dir.join(LOCK_FILE))?;
    let mut fleets = Fleets::load_to_change(dir)?;
    edit(&mut fleets);
    fleets.store(dir)?;
    Ok(fleets)
}

/// Looks for a `known` fleet that shares a relay with `relays`, and so has only changed its relay key. Returns its old key.
async fn former_key(known: &Fleets, relays: &Relays, settings: &Settings) -> Option<String> {
    let current = relays.all();
    for Fleet { invitation, .. } in known.all() {
        let theirs = remembered(invitation, Vec::new(), settings);
        if !theirs.all().iter().any(|place| current.contains(place)) {
            continue;
        }
        // A shared server may instead have moved to another fleet. In that case the old invitation still works, but only at a
        // relay that is not in `current`.
        if check(invitation, &theirs).await.is_err() || theirs.working().is_some_and(|place| current.contains(&place)) {
            return Some(key_of(invitation));
        }
    }
    None
}
