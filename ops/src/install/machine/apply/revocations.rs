//! Keeps an apply from readmitting clients whose access an operator has withdrawn with `causeway policy`.
//!
//! The servers record which clients the last declared policy admitted. Any further restriction in the fleet is a manual edit.

use anyhow::Context;
use causeway_rpc::invitations::name_some;
use causeway_rpc::wire::policy::Revision;
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::base::failure::Failure;
use crate::install::machine::spec::Machine;
use crate::install::machine::ssh::Ssh;
use crate::install::paths::DECLARED_ACCESS;
use crate::operate::policy::access::Access;

const VERSION: u32 = 1;
/// The end of an error message, which says how to override the check.
pub(super) const OVERRIDE: &str = "set the variable `overwrite_revocations` to true for one apply";
const IS_SAME: &str = r#"if echo "$2  $1" | sha256sum -c >/dev/null 2>&1; then echo same; fi"#;

#[derive(Serialize, Deserialize)]
struct Record {
    version: u32,
    /// The number of the fleet's revision after that apply. Of two copies, the one with the higher number wins.
    revision: u64,
    access: Access,
}

/// What a policy that is about to replace `current` would readmit, as one sentence. `declared` is the access that it grants.
pub(super) async fn undone(current: &Revision, declared: &Access, servers: &[Machine]) -> Option<String> {
    let now = Access::of(current.content.as_ref()?)?;
    // Most applies admit nobody new, and need not read the record.
    if Access::readmitted(declared, &now, declared).is_empty() {
        return None;
    }
    let (before, cause) = match load(servers).await {
        Some(before) => (before, "was withdrawn by hand"),
        // The first revision did not replace an earlier policy, so only its deny lists can have withdrawn access.
        None if current.number == 1 => (now.clone().without_denials(), "may have been withdrawn by hand"),
        None => {
            (declared.clone(), "may have been withdrawn by hand, since the servers have no record of the last declared policy")
        }
    };
    let readmitted = Access::readmitted(&before, &now, declared);
    (!readmitted.is_empty()).then(|| {
        format!(
            "the declared policy would restore access that {cause}: {}. Make the same change in the declared policy, or {OVERRIDE}",
            name_some(&readmitted)
        )
    })
}

/// Loads the newest record from the servers. An unreadable copy counts as missing, which can only make an apply stricter.
async fn load(servers: &[Machine]) -> Option<Access> {
    let read = async |machine| {
        let text = Ssh::to(machine).await.ok()?.read(DECLARED_ACCESS).await.ok()?;
        serde_json::from_str::<Record>(&text).ok().filter(|record| record.version == VERSION)
    };
    Some(join_all(servers.iter().map(read)).await.into_iter().flatten().max_by_key(|record| record.revision)?.access)
}

/// Records that the fleet has the `declared` policy, as its revision number `revision`.
pub(super) async fn record(declared: Access, revision: u64, servers: &[Machine]) -> Result<(), Failure> {
    let text = serde_json::to_string(&Record { version: VERSION, revision, access: declared }).context(DECLARED_ACCESS)?;
    let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(&text));
    let save = async |machine| {
        let ssh = Ssh::to(machine).await?;
        if ssh.script(IS_SAME, &[DECLARED_ACCESS, &digest]).await?.is_empty() {
            ssh.write(DECLARED_ACCESS, &text).await
        } else {
            Ok(())
        }
    };
    try_join_all(servers.iter().map(save)).await.map(drop)
}
