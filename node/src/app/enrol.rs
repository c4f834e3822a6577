//! Makes a machine without the mesh key wait until it is enrolled, and then completes its configuration.

use std::path::Path;

use anyhow::Context;
use causeway_control::Newcomer;

use super::dual_stack::narrow_defaults;
use super::settings::{Config, Source};
use crate::base::lifecycle::runtimes::Runtimes;
use crate::base::lifecycle::tasks::Tasks;
use crate::ingress::enrolment::waiting::Waiting;
use crate::server::listener::metrics::IngressMetrics;
use crate::server::listener::tcp::Listener;

/// Returns a configuration with a mesh key, after waiting for enrolment if necessary. Also returns the mesh listener, if
/// it was opened for that.
///
/// # Errors
/// The node cannot wait for enrolment, or the resulting configuration is invalid.
pub(super) async fn with_mesh_key(
    mut config: Config,
    source: &Source,
    metrics: &IngressMetrics,
    runtimes: &Runtimes,
    tasks: &Tasks,
    on_wait: fn(),
) -> anyhow::Result<(Config, Option<Listener>)> {
    narrow_defaults(&mut config, source);
    let Some(enrolment) = config.enrolment.clone() else { return Ok((config, None)) };
    let Some(nonce) = enrolment.nonce else {
        forget(&enrolment.nonce_file);
        return Ok((config, None));
    };
    let name = &config.node.name;
    let address = config.mesh.listen.context("mesh.listen: must be set for enrolment")?;
    let port = Listener::bind("mesh.listen", address)?;
    let newcomer = Newcomer::open(&config.node.data_dir, name)?;
    tracing::info!(
        mesh = %port.local_addr(),
        incarnation = %nonce.incarnation(),
        "waiting for the mesh key; run `causeway node enrol {name}` to deliver it"
    );
    let waiting = Waiting::new(name, nonce, newcomer, metrics.clone())?;
    on_wait();
    waiting.until_enrolled(port.another()?, runtimes.control(), tasks).await;
    forget(&enrolment.nonce_file);
    let mut config = Config::validate(&source.path, &source.file)?;
    narrow_defaults(&mut config, source);
    Ok((config, Some(port)))
}

/// Removes a spent nonce file, unless it is a systemd credential, which is removed with the service.
fn forget(nonce_file: &Path) {
    let credential = std::env::var_os("CREDENTIALS_DIRECTORY").is_some_and(|directory| nonce_file.starts_with(directory));
    if credential || !nonce_file.exists() {
        return;
    }
    if let Err(error) = std::fs::remove_file(nonce_file) {
        tracing::warn!(file = %nonce_file.display(), %error, "failed to remove the used nonce file; remove it manually");
    }
}
