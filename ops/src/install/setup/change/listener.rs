//! Changes the port that clients dial, and the source of the certificate.

use std::net::IpAddr;
use std::path::Path;

use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_secret_file::input;
use rustls::client::verify_server_name;
use rustls::server::ParsedCertificate;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};

use crate::base::failure::Failure;
use crate::base::output::note;
use crate::install::config::{Config, key};
use crate::install::host::access;
use crate::install::setup::installation::Installation;
use crate::install::setup::options::{ANY, Certificate, Options, PublicPorts, claim_port, no_acme_port, use_acme};
use crate::install::setup::own_port;
use crate::install::setup::ports::Ports;
use crate::install::setup::proxy::is_proxied;

pub(crate) fn source(config: &Config) -> Certificate {
    match (config.get(key::TLS_CERT_FILE), config.get(key::TLS_KEY_FILE)) {
        _ if is_proxied(config) => Certificate::Proxy,
        (Some(cert_file), Some(key_file)) => Certificate::Files { cert_file, key_file },
        _ if config.contains(key::TLS_ACME.name) => Certificate::Acme,
        _ => Certificate::SelfSigned,
    }
}

fn has_name(config: &Config) -> bool {
    config.get(key::ADVERTISE_HOST_NAME).is_some_and(|host| host.parse::<IpAddr>().is_err())
}

/// Applies the port and certificate options. `config` already has the new host name. `origin` is the command that wrote `old`.
pub(super) fn edit(config: &mut Config, old: &Config, node: &Options, origin: &str, mut ports: Ports) -> Result<(), Failure> {
    edit_entry(config, old, node, origin, &mut ports)?;
    own_port::edit(config, node.own_port, &mut ports)
}

fn edit_entry(config: &mut Config, old: &Config, node: &Options, origin: &str, ports: &mut Ports) -> Result<(), Failure> {
    let present = source(old);
    let certificate = match &node.certificate {
        Certificate::Automatic => default_source(config, old, origin),
        Certificate::Files { cert_file, key_file } => Certificate::Files {
            cert_file: std::path::absolute(cert_file).map_err(anyhow::Error::new)?,
            key_file: std::path::absolute(key_file).map_err(anyhow::Error::new)?,
        },
        typed => typed.clone(),
    };
    let wanted = Options { host: config.get(key::ADVERTISE_HOST_NAME).unwrap_or_default(), certificate, ..node.clone() };
    if wanted.certificate != present {
        remove_source(config, &present);
    }
    let old_port = PublicPorts::of(old).derp;
    let port = node.port.unwrap_or(old_port);
    match (present == Certificate::Proxy, wanted.certificate == Certificate::Proxy) {
        (false, true) => wanted.listen_behind_proxy(config, ports)?,
        (true, false) => config.set(key::DERP_LISTEN, (ANY, claim_port(ports, "--port", port)?)),
        _ if port == old_port => {}
        // The public port belongs to a proxy or a port mapping, so only the advertised port changes.
        _ if old.get(key::ADVERTISE_DERP_PORT) == Some(old_port)
            && old.get(key::DERP_LISTEN).is_none_or(|own| own.port() != old_port) =>
        {
            config.set(key::ADVERTISE_DERP_PORT, port);
        }
        _ => {
            let address = config.get(key::DERP_LISTEN).map_or(ANY, |listen| listen.ip());
            config.set(key::DERP_LISTEN, (address, claim_port(ports, "--port", port)?));
            config.remove(key::ADVERTISE_DERP_PORT);
        }
    }
    // An ACME certificate for an IP address needs a different challenge and profile than one for a name.
    let has_lost_name = present == Certificate::Acme && has_name(old) && !has_name(config);
    if wanted.certificate != present || has_lost_name {
        return wanted.choose_certificate(config, ports);
    }
    let loses_challenge = present == Certificate::Acme && !uses_port_80(old) && old_port == DERP_PORT_DEFAULT && port != old_port;
    if loses_challenge && !use_acme(config, ports) {
        return Err(no_acme_port());
    }
    // A new name gets a new self-signed certificate, with another pin.
    let is_tied_to_host =
        present == Certificate::SelfSigned || old.get(key::ADVERTISE_CERT_NAME) == old.get(key::ADVERTISE_HOST_NAME);
    if is_tied_to_host && !config.has_same_value(old, key::ADVERTISE_HOST_NAME.name) {
        config.remove(key::ADVERTISE_CERT_NAME);
    }
    Ok(())
}

/// The certificate source if no option sets one. It changes only if the host changes between an address and a name.
fn default_source(config: &Config, old: &Config, origin: &str) -> Certificate {
    let was_chosen = origin.split(' ').any(|word| word == "--self-signed");
    let is_new_host = !config.has_same_value(old, key::ADVERTISE_HOST_NAME.name);
    match source(old) {
        Certificate::SelfSigned if has_name(config) && !has_name(old) && !was_chosen => Certificate::Automatic,
        Certificate::SelfSigned if has_name(config) && (is_new_host || was_chosen) => {
            note("the certificate stays self-signed; --acme gets one from Let's Encrypt");
            Certificate::SelfSigned
        }
        Certificate::Acme if !has_name(config) && has_name(old) => Certificate::SelfSigned,
        present => present,
    }
}

pub(super) fn uses_port_80(config: &Config) -> bool {
    config.get(key::TLS_ACME_CHALLENGE).as_deref() == Some("http-01")
}

fn remove_source(config: &mut Config, present: &Certificate) {
    if *present == Certificate::Proxy {
        config.remove(key::ADVERTISE_DERP_PORT);
        config.remove(key::DERP_PLAIN_HTTP_LISTEN);
        config.remove(key::DERP_PLAIN_HTTP_SERVES_DERP);
        config.remove(key::HTTP_TRUSTED_PROXIES);
        config.remove(key::OWN_PORT);
    } else if uses_port_80(config) && config.get(key::ADVERTISE_CAN_PORT80) != Some(true) {
        config.remove(key::DERP_PLAIN_HTTP_LISTEN);
    }
    config.remove(key::ADVERTISE_CERT_NAME);
    config.remove(key::TLS_ACME);
    config.remove(key::TLS_CERT_FILE);
    config.remove(key::TLS_KEY_FILE);
    config.remove(key::TLS_SELF_SIGNED);
}

/// Checks what `causewayd --check` does not: that the certificate is for the host, and that the service can read its files.
pub(crate) fn check_files(old: &Config, new: &Config, installation: &Installation) -> Result<(), Failure> {
    let Certificate::Files { cert_file, .. } = source(new) else { return Ok(()) };
    let are_new = source(old) != source(new);
    let host = new.get(key::ADVERTISE_HOST_NAME).unwrap_or_default();
    let is_new_pair = are_new || !new.has_same_value(old, key::ADVERTISE_HOST_NAME.name);
    if is_new_pair && new.get(key::ADVERTISE_CERT_NAME).is_none() && is_for_another_host(&cert_file, &host) {
        return Err(Failure::Usage(format!(
            "the certificate in {} is not for {host}: pass one that is with --cert-file and --key-file, or use --acme or --self-signed",
            cert_file.display()
        )));
    }
    if are_new { check_readable(new, installation) } else { Ok(()) }
}

/// Fails if `installation` runs as a service that could not read the files of `config`.
pub(crate) fn check_readable(config: &Config, installation: &Installation) -> Result<(), Failure> {
    if installation.has_systemd() { access::check(config, &installation.file.with_file_name("")) } else { Ok(()) }
}

fn is_for_another_host(cert_file: &Path, host: &str) -> bool {
    let Ok(pem) = input::read_string(cert_file) else { return false };
    let Ok(name) = ServerName::try_from(host) else { return false };
    let mut chain = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten();
    chain.all(|der| ParsedCertificate::try_from(&der).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_err()))
}
