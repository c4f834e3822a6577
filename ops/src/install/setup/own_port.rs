//! Implements `--own-port`: a relay behind a reverse proxy also accepts clients directly on a second port (`behind-a-proxy.md`).

use super::options::{ANY, LOOPBACK, Options, PublicPorts, claim_port};
use super::ports::Ports;
use super::proxy::is_proxied;
use crate::base::failure::Failure;
use crate::base::values::OwnPort;
use crate::install::config::{Config, key};

/// Explains to the operator why `--own-port` is useful.
pub(crate) const REASON: &str = "A proxy accepts connections even while the relay is down, so clients need 4 to 12 s to fail over to \
    another relay. With a port of its own beside the proxy, that takes under a second. But a client that may use only port 443 \
    then reaches this region through a relay in another one, if there is one.";

pub(crate) fn of(config: &Config) -> Option<u16> {
    config
        .get(key::OWN_PORT_ENABLED)
        .filter(|is_enabled| *is_enabled)
        .and(config.get(key::DERP_LISTEN))
        .map(|listen| listen.port())
}

/// Builds a configuration with [`Options::new_config`], and applies `--own-port` to it.
pub(super) fn new_config(node: &Options) -> Result<Config, Failure> {
    let mut config = node.new_config()?;
    edit(&mut config, node.own_port, &mut Ports::of_this_machine())?;
    Ok(config)
}

/// Applies `--own-port` to a configuration whose proxy, if any, is set up.
pub(super) fn edit(config: &mut Config, wanted: Option<OwnPort>, ports: &mut Ports) -> Result<(), Failure> {
    match wanted {
        Some(OwnPort::At(_)) if !is_proxied(config) => {
            return Err(Failure::Usage("--own-port is for a relay behind a proxy: add --proxy, or use --port".to_owned()));
        }
        Some(OwnPort::At(port)) if port == PublicPorts::of(config).derp => {
            return Err(Failure::Usage(format!("--own-port {port} is the proxy's port: choose another")));
        }
        Some(OwnPort::At(port)) if of(config) != Some(port) => {
            let address = of(config).and(config.get(key::DERP_LISTEN)).map_or(ANY, |listen| listen.ip());
            config.explain(
                key::DERP_LISTEN,
                (address, claim_port(ports, "--own-port", port)?),
                "clients try this before the proxy",
            );
            config.explain(key::TLS_SELF_SIGNED, true, "the DERP map pins it");
            config.set(key::OWN_PORT_ENABLED, true);
        }
        Some(OwnPort::None) if of(config).is_some() => {
            config.explain(key::DERP_LISTEN, (LOOPBACK, 0), "unused");
            config.explain(key::TLS_SELF_SIGNED, true, "unused: clients see the proxy's certificate");
            config.remove(key::OWN_PORT);
        }
        _ => {}
    }
    Ok(())
}
