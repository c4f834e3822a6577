//! `causeway cluster backup` and `restore`: a fleet's settings in a file, with its secrets sealed.

mod keys;
mod passphrase;
mod sealed;
#[cfg(target_os = "linux")]
pub(crate) mod unsealed;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use causeway_proto::time::unix_us;
use causeway_rpc::v1;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use keys::Keys;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use sealed::{Export, Outcome, Restorer, Sealed};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::base::ca::certificate_pem;
use crate::base::failure::Failure;
use crate::base::files::write_atomically;
use crate::base::output::{Output, note, timestamp};
use crate::base::poll::{Polled, poll};
use crate::base::{quote, text};
use crate::client::api::Operator;
use crate::client::connection::Settings;
use crate::operate::access::JoinPolicy;
use crate::operate::members::is_closed;
use crate::publish::settings::MapSettings;
pub(crate) use sealed::Selection;

/// The file format's version. A backup without the mesh key has version 2, and one without sealed items version 1, so
/// that older releases can read it.
const VERSION: u32 = 3;
/// The comment lines that enclose a backup. Older releases ignore them. A file that has the first but not the last is truncated.
const FIRST_LINE: &str = "# Start of the backup.";
const LAST_LINE: &str = "# End of the backup.";
const SEALED_ITEMS: &str = "the policy, link tokens, invitations, relay keys and self-signed certificates";
const NEVER_INCLUDED: &str =
    "any key from `causeway operator-ca new`, the files that a configuration names, CA-issued certificates, usage and events";
/// How long a backup waits for the node to catch up with the leader.
const CONFIRM_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const UNCONFIRMED: &str = "no quorum confirmed that this node is up to date, so the backup may lack recent changes";

/// The contents of a backup file, which is TOML.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Backup {
    version: u32,
    /// The ID of the fleet that was backed up.
    #[serde(default)]
    pub(crate) fleet_id: String,
    join: JoinPolicy,
    /// The operator CA's certificate as PEM, if there is one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    operator_ca: String,
    /// Whether changes need an operator's signature. Restoring such a backup needs one too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    signed_changes: bool,
    /// The items that are missing from this backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
    /// The mesh keys, encrypted with a passphrase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mesh_keys: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sealed: Vec<Sealed>,
    /// This field is required and written last, so that a file that is truncated before it fails to parse.
    derp_map: MapSettings,
}

impl Backup {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err("is empty: expected a file from `causeway cluster backup`".to_owned());
        }
        if text.starts_with(FIRST_LINE) && !text.contains(LAST_LINE) {
            return Err(format!("is truncated: it should end with [derp_map] and the line `{LAST_LINE}`; use another copy"));
        }
        let backup: Self = text::parse_toml(text)?;
        if !(1..=VERSION).contains(&backup.version) {
            return Err(format!("unsupported backup version {}: this release reads versions 1 to {VERSION}", backup.version));
        }
        Ok(backup)
    }

    /// The operator CA's certificate as DER, or empty if the backup has none.
    fn operator_ca(&self) -> Result<Vec<u8>, String> {
        match self.operator_ca.as_str() {
            "" => Ok(Vec::new()),
            pem => Ok(CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|error| format!("operator_ca: {error}"))?.to_vec()),
        }
    }

    /// The given key, or else those in the backup `file`, if any.
    fn keys(&self, file: &Path, given: &KeyArgs) -> Result<Keys, Failure> {
        if let Some(key_file) = &given.mesh_key_file {
            return Keys::from_file(key_file);
        }
        let Some(encrypted) = &self.mesh_keys else { return Ok(Keys::default()) };
        if file == "-" && given.passphrase_file.as_deref() == Some(file) {
            return Err(Failure::Usage(
                "--passphrase-file: standard input has the backup, so pass one of them as a file".to_owned(),
            ));
        }
        let keys = Keys::decrypt(encrypted, passphrase::read(given.passphrase_file.as_deref())?);
        keys.map_err(|error| Failure::Usage(format!("{}: {error}", file.display())))
    }
}

/// The flags of `cluster backup`.
#[derive(Debug, clap::Args)]
pub(crate) struct Contents {
    /// Read the passphrase from the first line of this file, or of standard input for `-` [default: ask twice].
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Take the mesh key from this file; needed with --endpoint or signed changes.
    #[arg(long, value_name = "FILE")]
    mesh_key_file: Option<PathBuf>,
    /// Leave out the mesh key, and ask for no passphrase. Restoring a lost server then needs your own copy of the key.
    #[arg(long, conflicts_with_all = KEY_FLAGS)]
    without_key: bool,
    /// Leave out the mesh key and everything that is sealed. Every release can restore such a backup.
    #[arg(long, conflicts_with_all = KEY_FLAGS)]
    settings_only: bool,
    /// No effect: the mesh key is included by default.
    #[arg(long, hide = true)]
    with_key: bool,
}

const KEY_FLAGS: [&str; 3] = ["passphrase_file", "mesh_key_file", "with_key"];

/// Where a restore gets the key of a backup.
#[derive(Debug, clap::Args)]
pub(crate) struct KeyArgs {
    /// The key that sealed the backup: the mesh key of that time, or a standalone node's standalone.key.
    #[arg(long, value_name = "FILE")]
    mesh_key_file: Option<PathBuf>,
    /// Use the key in the backup, whose passphrase is the first line of this file, or of standard input for `-`.
    #[arg(long, value_name = "FILE", conflicts_with = "mesh_key_file")]
    passphrase_file: Option<PathBuf>,
}

#[derive(Serialize)]
struct Saved<'a> {
    file: &'a Path,
    /// A quorum confirmed that the settings are current.
    confirmed: bool,
    left_out: &'a [String],
    with_key: bool,
}

#[derive(Serialize)]
struct Restored {
    join_policy: JoinPolicy,
    /// The fleet trusts the backup's operator CA.
    operator_ca: bool,
    #[serde(flatten)]
    outcome: Outcome,
}

pub(crate) async fn save(file: &Path, contents: &Contents, settings: &Settings, output: &mut Output<'_>) -> Result<(), Failure> {
    let (settings_only, with_key) = (contents.settings_only, !contents.without_key && !contents.settings_only);
    let given_key = contents.mesh_key_file.as_deref().map(Keys::from_file).transpose()?;
    let passphrase = if with_key { Some(passphrase::choose(contents.passphrase_file.as_deref())?) } else { None };
    let mut operator = settings.open().await?;
    let confirmed = timeout(CONFIRM_WAIT, catch_up(&mut operator)).await.unwrap_or(false);
    let status = operator.cluster_status().await?;
    if status.fleet_id.is_empty() {
        return Err(Failure::NotFound("this node is not in a fleet, so there is nothing to back up".to_owned()));
    }
    let map = operator.get_derp_map_settings(v1::GetDerpMapSettingsRequest {}).await?.into_inner();
    let closed = is_closed(&status);
    let is_stdout = file == "-";
    let earlier = if is_stdout { None } else { existing(file)? };
    let Export { sealed, mut left_out, keys, key_file } = if settings_only {
        Export::default()
    } else {
        let earlier = earlier.as_ref().filter(|earlier| earlier.fleet_id == status.fleet_id);
        let earlier_items = earlier.map_or(&[][..], |earlier| &earlier.sealed);
        sealed::export(&settings.open_for_replication().await?, earlier_items, with_key && given_key.is_none()).await?
    };
    let mesh_keys = match passphrase {
        Some(passphrase) => Some(checked_keys(given_key.or(keys), &sealed, &mut left_out)?.encrypt(passphrase)?),
        None => None,
    };
    let version = match (with_key, sealed.is_empty()) {
        (true, _) => VERSION,
        (false, false) => 2,
        (false, true) => 1,
    };
    let gaps: Vec<String> =
        left_out.iter().map(|what| format!("left out: {what}")).chain((!confirmed).then(|| UNCONFIRMED.to_owned())).collect();
    let keeps_earlier = !gaps.is_empty() && earlier.is_some_and(|earlier| earlier.left_out.is_empty());
    let target = &if keeps_earlier { file.with_added_extension("incomplete") } else { file.to_owned() };
    let backup = Backup {
        version,
        mesh_keys,
        left_out: if sealed.is_empty() { Vec::new() } else { left_out.clone() },
        sealed,
        fleet_id: status.fleet_id,
        join: if closed { JoinPolicy::Closed } else { JoinPolicy::Open },
        operator_ca: if status.operator_ca_der.is_empty() { String::new() } else { certificate_pem(&status.operator_ca_der) },
        signed_changes: status.signed_changes,
        derp_map: MapSettings::from_message(map),
    };
    let text = toml::to_string(&backup).context("failed to encode the settings as TOML")?;
    let now = timestamp(unix_us(SystemTime::now()));
    let warning = if confirmed { String::new() } else { format!("# Warning: {UNCONFIRMED}.\n") };
    let header = format!(
        "# Written by `causeway cluster backup` at {now} UTC, for `causeway init --restore` or `cluster restore`. Secrets are sealed.\n# Not included: {NEVER_INCLUDED}."
    );
    let text = format!("{FIRST_LINE}\n{header}\n{warning}{text}{LAST_LINE}\n");
    if is_stdout {
        output.raw(text.as_bytes()).map_err(|error| Failure::from(error).even_if_output_is_closed())?;
    } else {
        preserve(target, &backup, settings_only)?;
        write_atomically(target, &text, if with_key { 0o600 } else { 0o644 })?;
    }
    if settings_only {
        note(&format!("not included, because of --settings-only: {SEALED_ITEMS}"));
    }
    if !with_key && !backup.sealed.is_empty() {
        let key = if key_file.is_empty() { "the mesh key (usually /etc/causeway/mesh.key)" } else { &key_file };
        note(&format!("restoring a lost server also needs {key}: keep a copy elsewhere"));
    }
    note(&format!("not included: {NEVER_INCLUDED}"));
    if !is_stdout {
        output.one(&Saved { file: target, confirmed, left_out: &left_out, with_key }, || format!("{}\n", target.display()))?;
    }
    if gaps.is_empty() {
        return Ok(());
    }
    let kept = format!(", so it was written to {}, and {} is unchanged", target.display(), file.display());
    Err(Failure::Unreachable(format!(
        "the backup is incomplete{}: {}. Take another when `causeway status` shows all nodes, or evict those that are gone",
        if keeps_earlier { &kept } else { "" },
        gaps.join("; ")
    )))
}

/// Fails unless a restore could unseal the backup with `keys`. Adds the items of single nodes that it could not to `left_out`.
fn checked_keys(keys: Option<Keys>, sealed: &[Sealed], left_out: &mut Vec<String>) -> anyhow::Result<Keys> {
    let keys = keys.context("this node does not export the mesh key: add --mesh-key-file, or --without-key")?;
    let items = sealed::decode(sealed).map_err(anyhow::Error::msg)?;
    let unreadable: Vec<_> = items.iter().filter(|item| keys.unseal(item).is_none()).collect();
    for item in &unreadable {
        anyhow::ensure!(
            !item.node.is_empty() && unreadable.len() < items.len(),
            "no backup was written, because the fleet seals with another key: check --mesh-key-file, or finish the key rotation"
        );
        left_out.push(format!("the earlier mesh key that seals the {} of node `{}`", item.kind, item.node));
    }
    Ok(keys)
}

/// The backup in `file`, if it holds one. Fails if the file cannot be replaced.
fn existing(file: &Path) -> anyhow::Result<Option<Backup>> {
    replaceable(file)?;
    Ok(read(file).ok())
}

/// Copies `file` aside if `new` cannot stand in for its content. For example, a scheduled backup of a rebuilt fleet must not
/// destroy the one that it is to be restored from.
fn preserve(file: &Path, new: &Backup, settings_only: bool) -> anyhow::Result<()> {
    if !replaceable(file)?.metadata().is_ok_and(|metadata| metadata.len() > 0) {
        return Ok(());
    }
    let why = match existing(file)?.filter(|old| old.fleet_id == new.fleet_id) {
        None => "was not a backup of this fleet",
        Some(old) if old.mesh_keys.is_some() && new.mesh_keys.is_none() => "had the mesh key",
        Some(old) if !old.sealed.is_empty() && settings_only => "had sealed items",
        Some(_) => return Ok(()),
    };
    copy_aside(file, why)
}

fn replaceable(file: &Path) -> anyhow::Result<PathBuf> {
    atomic_file::replaceable(file).with_context(|| format!("failed to write {}", file.display()))
}

/// Copies `file` to the first free `FILE.oldN`.
fn copy_aside(file: &Path, why: &str) -> anyhow::Result<()> {
    let file = &replaceable(file)?;
    let aside = (1..u32::MAX)
        .map(|number| file.with_added_extension(format!("old{number}")))
        .find(|aside| !aside.exists())
        .unwrap_or_default();
    let content = input::read(file, text::WITH_POLICY_LEN_MAX).with_context(|| format!("{} is not a backup", file.display()))?;
    atomic_file::create(&aside, &content, Mode::Exact(0o600))
        .with_context(|| format!("failed to copy {} to {}", file.display(), aside.display()))?;
    note(&format!("warning: {} {why}, and is kept as {}", file.display(), aside.display()));
    Ok(())
}

/// Waits until the node has applied all that the fleet has committed. Returns false if no leader with a quorum answers.
async fn catch_up(operator: &mut Operator) -> bool {
    // A consistent read, of any key, succeeds only while a quorum follows the leader.
    let read = v1::GetPresenceRequest { key: vec![1; 32].into(), consistent: true, ..Default::default() };
    if operator.get_presence(read).await.is_err_and(|error| error.code() != tonic::Code::NotFound) {
        return false;
    }
    let mut target = None;
    let caught_up = poll::<_, tonic::Status>(POLL_INTERVAL, async || {
        let raft = operator.get_raft_status(v1::GetRaftStatusRequest {}).await?.into_inner();
        let longest_log = raft.members.iter().map(|member| member.matched_index).max();
        target = target.or(longest_log.filter(|_| raft.leader_told));
        Ok(if target.is_some_and(|target| raft.applied_index >= target) { Polled::Done(()) } else { Polled::pending() })
    });
    caught_up.await.is_ok()
}

pub(crate) fn read(file: &Path) -> Result<Backup, Failure> {
    let wrong = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
    let text = text::read_file_or_stdin(file, text::WITH_POLICY_LEN_MAX)
        .map_err(|error| Failure::NotFound(format!("{}: {error}", file.display())))?;
    Backup::parse(&text).map_err(wrong)
}

pub(crate) async fn restore(
    file: &Path,
    selection: Selection,
    settings: &Settings,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let wrong = |why: String| Failure::Usage(format!("{}: {why}", file.display()));
    let mut backup = read(file)?;
    let sealed = if selection.settings_only { &[][..] } else { &backup.sealed };
    // The fleet usually has the key, so this asks for no passphrase.
    let is_key_given = selection.key.mesh_key_file.is_some() || selection.key.passphrase_file.is_some();
    let keys = if is_key_given { backup.keys(file, &selection.key)? } else { Keys::default() };
    let restorer = Restorer::new(sealed, &keys, &selection).map_err(wrong)?;
    let ca = backup.operator_ca().map_err(wrong)?;
    let mut operator = settings.open().await?;
    let fleet = operator.cluster_status().await?;
    let is_whole = selection.node.is_none();
    let keeps_joining = is_closed(&fleet) && backup.join != JoinPolicy::Closed;
    if keeps_joining {
        backup.join = JoinPolicy::Closed;
    }
    // The backup's CA may have been retired since, so it never replaces a CA that the fleet already has.
    let new_ca = Some(&ca[..]).filter(|ca| is_whole && !ca.is_empty() && fleet.operator_ca_der.is_empty());
    let has_other_ca = !ca.is_empty() && new_ca.is_none() && fleet.operator_ca_der != ca;
    // If this restore installs a CA, send the later requests unsigned, unless the backup requires signatures. The access change
    // counts as unsigned, and the operator's certificate need not be from that CA.
    let may_sign = new_ca.is_none() || backup.signed_changes;
    let mut outcome = Outcome::default();
    if is_whole {
        outcome.changed = restore_settings(operator, &backup, &fleet, new_ca, may_sign).await?;
    }
    restorer.run(settings, may_sign, backup.fleet_id == fleet.fleet_id, &mut outcome).await?;

    if keeps_joining && is_whole {
        note("the fleet keeps its join policy, which is stricter than the backup's; `causeway cluster access --join` changes it");
    }
    if has_other_ca && is_whole {
        note(&format!(
            "the fleet keeps its current operator CA, which differs from the backup's; to trust the backup's CA instead, run \
             `causeway cluster access --operator-ca {}`",
            quote::path(file)
        ));
    }
    if backup.sealed.iter().all(Sealed::is_setup) {
        note("the backup has no policy, invitations, relay key or certificates");
    } else if selection.settings_only {
        note(&format!("not restored, because of --settings-only: {SEALED_ITEMS}"));
    }
    backup.left_out.iter().for_each(|what| note(&format!("warning: the backup left out: {what}")));
    outcome
        .kept
        .iter()
        .for_each(|what| note(&format!("not restored, because the fleet has its own: {what} (--overwrite does it)")));
    let restored = Restored { join_policy: backup.join, operator_ca: !ca.is_empty() && !has_other_ca, outcome };
    let Outcome { changed, failed, absent, .. } = &restored.outcome;
    output.one(&restored, || match changed.as_slice() {
        [] if failed.is_empty() => "restored; no setting has changed".to_owned(),
        [] => "no setting has changed".to_owned(),
        changed => format!("restored: {}", changed.join("; ")),
    })?;
    if failed.is_empty() {
        return Ok(());
    }
    let text = format!("failed to restore {}", failed.join("\nfailed to restore "));
    Err(if *absent == failed.len() { Failure::Unreachable(text) } else { anyhow::anyhow!(text).into() })
}

/// Restores access and the DERP map settings. Returns a phrase for each change.
async fn restore_settings(
    mut operator: Operator,
    backup: &Backup,
    fleet: &v1::ClusterStatus,
    new_ca: Option<&[u8]>,
    may_sign: bool,
) -> Result<Vec<String>, Failure> {
    let map = v1::SetDerpMapSettingsRequest { settings: Some(backup.derp_map.to_message()), ..Default::default() };
    operator.set_derp_map_settings(v1::SetDerpMapSettingsRequest { dry_run: true, ..map.clone() }).await?;
    let map_differs = map.settings != Some(operator.get_derp_map_settings(v1::GetDerpMapSettingsRequest {}).await?.into_inner());

    let requires_signatures = backup.signed_changes && !fleet.signed_changes;
    let closed = backup.join == JoinPolicy::Closed;
    let access = v1::InitClusterRequest {
        operator_ca_der: new_ca.unwrap_or_default().to_vec().into(),
        signed_changes: backup.signed_changes.then_some(true),
        ..crate::operate::access::joining(Some(backup.join))
    };
    // Access comes first, because it needs at least the authority that the map needs: if it is refused, nothing has changed.
    // A standalone node refuses the request even if it changes nothing.
    if closed != is_closed(fleet) || new_ca.is_some() || backup.signed_changes {
        crate::operate::access::change_access(&mut operator, access).await?;
    }
    let mut operator = if may_sign { operator } else { operator.unsigned() };
    // Write the map settings only if they differ: even writing the defaults would change the map, and turn off failover for a new
    // `causeway link`. If a required signature is missing, send the request anyway, so that the node rejects it with the remedy
    // before the rest is restored.
    let is_refused = fleet.signed_changes && operator.signer(false).await?.is_none();
    let applied = if map_differs || is_refused { operator.set_derp_map_settings(map).await.map(drop) } else { Ok(()) };
    let changes = [
        (closed != is_closed(fleet), if closed { "joining is closed" } else { "joining is open" }),
        (new_ca.is_some(), "the operator CA is trusted"),
        (requires_signatures, "changes must be signed"),
        (map_differs && applied.is_ok(), "the DERP map settings are replaced"),
    ];
    let changed: Vec<String> = changes.into_iter().filter(|(is_made, _)| *is_made).map(|(_, what)| what.to_owned()).collect();
    if applied.is_err() && !changed.is_empty() {
        note(&format!("the restore is incomplete ({}); run it again to restore the rest", changed.join("; ")));
    }
    applied?;
    Ok(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &str = include_str!("../../fuzz/corpus/backup_file/with-key");

    proptest::proptest! {
        #[test]
        fn a_backup_that_is_cut_anywhere_is_refused(len in 0..WHOLE.trim_end().len()) {
            assert!(Backup::parse(WHOLE).is_ok() && Backup::parse(&WHOLE[..len]).is_err());
        }
    }
}
