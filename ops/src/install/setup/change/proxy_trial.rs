//! Tests a new reverse proxy before its entry enters the DERP map. Undoing the change closes the proxy's upstream port, which
//! would cut off the clients that had that entry.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use causeway_client::probe::reverse_proxy::LOCK_FILE;
use causeway_rpc::wire::v1::RelayEndpoint;
use causeway_secret_file::atomic_file::{self, Mode};
use causeway_secret_file::input;
use tokio::time::{Instant, sleep};

use crate::base::failure::Failure;
use crate::base::output::News;
use crate::install::config::{Config, key};
use crate::install::setup::installation::Installation;
use crate::install::setup::options::PublicPorts;
use crate::install::setup::proxy;
use crate::observe::doctor;

/// A node that starts while this value lives keeps publishing its previous entry, until it is dropped.
pub(super) struct ProxyTrial {
    path: PathBuf,
    _lock: File,
}

impl ProxyTrial {
    pub(super) fn begin(installation: &Installation) -> anyhow::Result<Self> {
        let path = installation.data_dir.join(LOCK_FILE);
        let create = || {
            atomic_file::replace(&path, b"", Mode::Exact(0o644))?;
            let file = input::open(&path, input::SMALL)?;
            file.lock().map(|()| file)
        };
        Ok(Self { _lock: create().with_context(|| path.display().to_string())?, path })
    }
}

impl Drop for ProxyTrial {
    fn drop(&mut self) {
        // Without its lock, the file has no effect.
        drop(std::fs::remove_file(&self.path));
    }
}

/// Waits until the proxy of `config` passes all that clients need.
pub(super) async fn await_proxy(config: &Config, wait: Duration) -> Result<(), Failure> {
    let relay = RelayEndpoint {
        host_name: config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default(),
        ipv4: config.get(key::ADVERTISE_IPV4).unwrap_or_default(),
        ipv6: config.get(key::ADVERTISE_IPV6).unwrap_or_default(),
        derp_port: PublicPorts::of(config).derp.into(),
        ..RelayEndpoint::default()
    };
    let client = doctor::client(None)?;
    let deadline = Instant::now() + wait;
    let mut news = News::default();
    loop {
        let why = if let Some(endpoint) = proxy::find_proxy(&client, &relay).await {
            match proxy::faults_at(&client, &endpoint).await {
                Some(faults) if faults.are_fatal => faults.text,
                _ => return Ok(()),
            }
        } else {
            format!(
                "no proxy passes https://{}:{}/derp to the node: add the block above, check the site's certificate, and reload the proxy",
                relay.host_name, relay.derp_port
            )
        };
        if Instant::now() >= deadline {
            return Err(anyhow!(why).into());
        }
        news.tell(format!("waiting: {why}"));
        sleep(proxy::RETRY_PAUSE).await;
    }
}
