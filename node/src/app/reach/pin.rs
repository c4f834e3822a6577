//! Keeps the pin of a self-signed certificate in the DERP map while clients see that certificate (`certificates.md`).

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use causeway_client::probe::presented_certificate;
use causeway_client::{ClientBuilder, Endpoint, NodePrivate};
use causeway_control::{Admin, NodeSet, derp_map_entry, on_disk};
use causeway_secret_file::atomic_file::{self, Mode};
use tokio::sync::watch;
use tokio::time::sleep;

use super::has_terminating_proxy;
use crate::app::host::DerpListener;
use crate::app::listeners::Bound;
use crate::app::settings::Config;
use crate::server::certificates::ServerCertificate;
use crate::server::certificates::config::Tls;

/// A file in the data directory that exists while a proxy passes TLS through, so that a restart does not drop the pin.
const MARKER: &str = "passthrough";
const MARKER_CONTENT: &[u8] = b"version = 1\n";

/// How often the certificate is compared with the published pin.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest interval between checks behind a proxy. Each check there opens a connection, so the interval doubles up to this.
const PROXY_INTERVAL_MAX: Duration = Duration::from_secs(15);

/// Logs the entry for a handwritten DERP map, with which clients accept the self-signed certificate.
pub(in crate::app) fn log_map_entry(pin: &str, nodes: &NodeSet) {
    let own = nodes.get(nodes.own()).and_then(|own| derp_map_entry(&own.record));
    let entry = own.and_then(|entry| serde_json::to_string(&entry).ok()).unwrap_or_default();
    tracing::info!(pin, %entry, "the certificate is self-signed; clients need its pin in their DERP map, as served at /derpmap");
}

#[derive(Clone)]
pub(in crate::app) struct MapPin {
    certificate: Arc<ServerCertificate>,
    proxy: Option<Proxy>,
    published: Option<String>,
}

impl MapPin {
    /// `None` if the map never pins this node's certificate by itself.
    pub(in crate::app) fn new(config: &Config, bound: &Bound, certificate: &Arc<ServerCertificate>) -> Option<Self> {
        let advertise = &config.advertise;
        if bound.derp_listener != DerpListener::Node || !advertise.cert_name.is_empty() || config.own_port {
            return None;
        }
        let has_other_port = advertise.derp_port.is_some_and(|port| port != bound.derp.port());
        let may_be_hidden = match config.tls {
            Tls::SelfSigned { .. } => {
                has_other_port
                    && has_terminating_proxy(config)
                    && config.derp.plain_http_listen.is_some()
                    && config.proxy_protocol.derp.is_empty()
                    && bound.derp.ip().is_loopback()
            }
            // Pin a certificate file only if the host name is an IP address. A DNS name may lead clients to a CDN, which may be
            // invisible both in the configuration and to this machine's resolver.
            Tls::Files { .. } if advertise.host_name.parse::<IpAddr>().is_ok() && !advertise.insecure_for_tests => {
                has_other_port || has_terminating_proxy(config)
            }
            Tls::Files { .. } | Tls::Acme(_) => return None,
        };
        // A proxy is unlikely to forward to a random port, so do not dial out for that if probes are turned off.
        if may_be_hidden && config.derp.listen.port() == 0 && config.prober.is_none() {
            return None;
        }
        let marker = config.node.data_dir.join(MARKER);
        let proxy = may_be_hidden.then(|| Proxy {
            passes_tls: marker.exists(),
            marker,
            listener: bound.derp.ip(),
            port: advertise.derp_port.unwrap_or_else(|| bound.derp.port()),
        });
        let mut pin = Self { certificate: Arc::clone(certificate), proxy, published: None };
        pin.published = pin.wanted();
        Some(pin)
    }

    /// The pin for the node's record.
    pub(in crate::app) fn published(&self) -> Option<String> {
        self.published.clone()
    }

    fn wanted(&self) -> Option<String> {
        if self.proxy.as_ref().is_some_and(|proxy| !proxy.passes_tls) {
            return None;
        }
        self.certificate.pin().or_else(|| self.certificate.pin_if_self_signed())
    }

    /// Follows changes of the certificate and of the proxy. The DERP port must be open.
    pub(in crate::app) async fn maintain(mut self, admin: Admin, nodes: watch::Receiver<Arc<NodeSet>>) {
        let mut interval = INTERVAL;
        loop {
            let advertised = own_endpoint(&nodes.borrow());
            if let (Some(proxy), Some(advertised)) = (&mut self.proxy, advertised)
                && advertised.port == proxy.port
                && self.certificate.pin_if_self_signed().is_some()
            {
                proxy.observe(advertised, &self.certificate).await;
                interval = PROXY_INTERVAL_MAX.min(2 * interval);
            }
            let wanted = self.wanted();
            if wanted != self.published {
                admin.set_cert_name(wanted.as_deref().unwrap_or_default());
                match &wanted {
                    Some(pin) => log_map_entry(pin, &nodes.borrow()),
                    None => tracing::info!("clients now see another certificate; removed the pin from the DERP map"),
                }
                self.published = wanted;
            }
            sleep(interval).await;
        }
    }
}

fn own_endpoint(nodes: &NodeSet) -> Option<Endpoint> {
    Endpoint::of_node(&derp_map_entry(&nodes.get(nodes.own())?.record)?)
}

/// A proxy that, as far as the configuration shows, may either terminate TLS or pass it through.
#[derive(Clone)]
struct Proxy {
    passes_tls: bool,
    marker: PathBuf,
    /// The address of `derp.listen`.
    listener: IpAddr,
    /// The configured port. The map may still have a previous entry, which bypasses the proxy.
    port: u16,
}

impl Proxy {
    /// Checks which certificate the advertised port presents. Without an answer, the last result stands.
    async fn observe(&mut self, advertised: Endpoint, certificate: &ServerCertificate) {
        let client = ClientBuilder::new(NodePrivate::generate());
        let mut presented = presented_certificate(&client, &advertised).await;
        // Behind NAT a machine may not reach its own public address, but a proxy for a loopback listener is local.
        if presented.is_none() && self.listener.is_loopback() {
            let local = Endpoint::at(SocketAddr::new(self.listener, advertised.port), &advertised.host_name);
            presented = presented_certificate(&client, &local).await.filter(|presented| certificate.is_in_use(presented));
        }
        let Some(presented) = presented else { return };
        let passes_tls = certificate.is_in_use(&presented);
        if passes_tls != self.passes_tls {
            self.passes_tls = passes_tls;
            if let Err(error) = on_disk(|| self.store()) {
                let file = self.marker.display();
                tracing::warn!(%file, %error, "failed to record the proxy's TLS mode; a restart may briefly publish a wrong pin");
            }
        }
    }

    fn store(&self) -> std::io::Result<()> {
        if self.passes_tls {
            atomic_file::replace(&self.marker, MARKER_CONTENT, Mode::Masked(0o600))
        } else {
            std::fs::remove_file(&self.marker)
        }
    }
}
