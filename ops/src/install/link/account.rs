//! The unprivileged system account under which `causeway link` fetches the DERP map from the fleet.

use anyhow::Context;
use tokio::process::Command;

use crate::install::host::service::succeed;

const NAME: &str = "causeway-link";

#[derive(Clone, Copy)]
pub(super) struct Account {
    pub(super) uid: u32,
    pub(super) gid: u32,
}

impl Account {
    pub(super) async fn find_or_create() -> anyhow::Result<Self> {
        let entry = format!("u {NAME} - \"Causeway map publisher\"");
        if id("-u").await.is_err() && succeed("systemd-sysusers", &["--inline", &entry]).await.is_err() {
            let added = succeed("useradd", &["--system", "--shell", "/usr/sbin/nologin", NAME]).await;
            added.with_context(|| format!("create the system account {NAME}, and try again"))?;
        }
        Ok(Self { uid: id("-u").await?, gid: id("-g").await? })
    }
}

async fn id(kind: &str) -> anyhow::Result<u32> {
    let printed = Command::new("id").args([kind, NAME]).output().await.context("failed to run id")?;
    String::from_utf8_lossy(&printed.stdout).trim().parse().with_context(|| format!("the account {NAME} does not exist"))
}
