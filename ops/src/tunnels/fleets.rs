//! The fleets that the user has logged in to, each with one invitation.
//!
//! The file `invitation` holds the default fleet's invitation, and `fleets.json` lists all fleets. Earlier releases read and
//! write only `invitation`, so it takes precedence over the list.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use causeway_proto::tunnel::ticket::{Kind, Ticket, parse_relay};
use causeway_proto::tx3::Place;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use zeroize::Zeroizing;

use crate::base::failure::Failure;
use crate::base::files::{remove_file, write_private};
use crate::base::text;
use crate::client::connection::Settings;

pub(super) const DEFAULT_FILE: &str = "invitation";
const LIST_FILE: &str = "fleets.json";
const VERSION: u32 = 1;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fleet {
    /// The fleet's name, which is the first relay of its first invitation.
    pub(super) name: String,
    #[serde(serialize_with = "write_invitation", deserialize_with = "read_invitation")]
    pub(super) invitation: Ticket,
    /// The digests of the relay keys that its invitations have pinned.
    pub(super) keys: Vec<String>,
    /// Counts logins, so that a running `expose` also notices one that changes only the relays.
    logins: u64,
}

fn write_invitation<S: Serializer>(invitation: &Ticket, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&Zeroizing::new(invitation.expose_text()))
}

fn read_invitation<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ticket, D::Error> {
    Ticket::parse(Kind::Invitation, &Zeroizing::new(String::deserialize(deserializer)?)).map_err(serde::de::Error::custom)
}

/// The digest of the relay key that `invitation` pins.
pub(super) fn key_of(invitation: &Ticket) -> String {
    invitation.address().digest.map(|digest| digest.to_string()).unwrap_or_default()
}

#[derive(Serialize, Deserialize)]
struct List {
    version: u32,
    fleets: Vec<Fleet>,
}

/// The fleets that the user has logged in to. The default fleet comes first.
#[derive(Default)]
pub(super) struct Fleets(Vec<Fleet>);

impl Fleets {
    /// Loads the fleets. A user who has deleted the file `invitation` has none.
    pub(super) fn load(settings: &Settings) -> Result<Self, Failure> {
        let Some(dir) = &settings.config_dir else { return Ok(Self::default()) };
        let Some(default) = read_default(dir)? else { return Ok(Self::default()) };
        let mut fleets = read_list(dir)?;
        fleets.put(default, None);
        Ok(fleets)
    }

    /// Loads the fleets for a command that rewrites the file `invitation`, which may therefore be damaged or missing.
    pub(super) fn load_to_change(dir: &Path) -> Result<Self, Failure> {
        let mut fleets = read_list(dir)?;
        if let Ok(Some(default)) = read_default(dir) {
            fleets.put(default, None);
        }
        Ok(fleets)
    }

    /// Stores the fleets. The list is written first, so that an interruption loses no invitation.
    pub(super) fn store(&self, dir: &Path) -> anyhow::Result<()> {
        let write = |file: PathBuf, text: String| {
            write_private(&file, Zeroizing::new(text + "\n").as_bytes()).with_context(|| file.display().to_string())
        };
        write(dir.join(LIST_FILE), serde_json::to_string_pretty(&List { version: VERSION, fleets: self.0.clone() })?)?;
        match self.0.first() {
            Some(default) => write(dir.join(DEFAULT_FILE), default.invitation.expose_text()),
            None => remove_file(&dir.join(DEFAULT_FILE)),
        }
    }

    pub(super) fn all(&self) -> &[Fleet] {
        &self.0
    }

    pub(super) fn with_key(&self, key: &str) -> Option<&Fleet> {
        self.0.iter().find(|fleet| fleet.keys.iter().any(|known| known == key))
    }

    /// The fleet with the name that was `typed` for `flag`, or else the only one whose invitation names that relay.
    pub(super) fn named(&self, flag: &str, typed: &str) -> Result<&Fleet, Failure> {
        if let Some(fleet) = self.0.iter().find(|fleet| fleet.name.eq_ignore_ascii_case(typed)) {
            return Ok(fleet);
        }
        let relay = parse_relay(typed);
        let is_typed = |place: &Place| Some(place) == relay.as_ref() || place.host().eq_ignore_ascii_case(typed);
        let matching: Vec<_> = self.0.iter().filter(|fleet| fleet.invitation.address().places().iter().any(is_typed)).collect();
        if let [fleet] = matching[..] {
            return Ok(fleet);
        }
        if self.0.is_empty() {
            return Err(not_logged_in());
        }
        let names: Vec<&str> = self.0.iter().map(|fleet| fleet.name.as_str()).collect();
        Err(Failure::Usage(format!("{flag}: expected one of your fleets: {}", names.join(", "))))
    }

    /// Stores `invitation`, and makes its fleet the default. If the fleet's relay key has changed, `former_key` is its old key.
    pub(super) fn log_in(&mut self, invitation: Ticket, former_key: Option<&str>) {
        self.put(invitation, former_key);
        self.0[0].logins = self.0[0].logins.wrapping_add(1);
    }

    pub(super) fn make_default(&mut self, name: &str) {
        self.0.sort_by_key(|fleet| fleet.name != name);
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.0.retain(|fleet| fleet.name != name);
    }

    fn put(&mut self, invitation: Ticket, former_key: Option<&str>) {
        let key = key_of(&invitation);
        let mut fleet = match self.with_key(former_key.unwrap_or(&key)) {
            Some(known) => Fleet { invitation, ..known.clone() },
            None => Fleet { name: self.free_name(&invitation), invitation, keys: Vec::new(), logins: 0 },
        };
        if !fleet.keys.contains(&key) {
            fleet.keys.push(key);
        }
        self.forget(&fleet.name);
        self.0.insert(0, fleet);
    }

    fn free_name(&self, invitation: &Ticket) -> String {
        let relays = invitation.relay_list();
        let first = relays.split(',').next().unwrap_or_default();
        let mut name = first.to_owned();
        let mut number = 1;
        while self.0.iter().any(|fleet| fleet.name == name) {
            number += 1;
            name = format!("{first}-{number}");
        }
        name
    }
}

pub(super) fn not_logged_in() -> Failure {
    Failure::Usage("no invitation: run `causeway login` with one from the operator's `causeway tunnel invite`".to_owned())
}

/// Returns `None` if `file` does not exist.
pub(super) fn read_stored<T>(file: &Path, parse: impl Fn(&str) -> Result<T, String>) -> Result<Option<T>, Failure> {
    let parsed = match text::read(file).map(Zeroizing::new) {
        Ok(text) => parse(&text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => Err(error.to_string()),
    };
    parsed.map(Some).map_err(|why| Failure::Usage(format!("{}: {why}", file.display())))
}

fn read_default(dir: &Path) -> Result<Option<Ticket>, Failure> {
    read_stored(&dir.join(DEFAULT_FILE), |text| Ticket::parse(Kind::Invitation, text).map_err(|error| error.to_string()))
}

fn read_list(dir: &Path) -> Result<Fleets, Failure> {
    // Discard the parser's error message, because it could quote a secret.
    let parse = |text: &str| match serde_json::from_str(text) {
        Ok(List { version: VERSION, fleets }) => Ok(Fleets(fleets)),
        _ => Err("it is damaged, or from a newer release: move it away to continue with only the default fleet".to_owned()),
    };
    Ok(read_stored(&dir.join(LIST_FILE), parse)?.unwrap_or_default())
}
