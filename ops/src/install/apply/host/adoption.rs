//! Lets Terraform adopt a node that `causeway init` or `causeway join` has installed. The declared settings are merged into the
//! node's existing configuration.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use semver::Version;
use serde_json::Value;

use crate::install::config::{Config, key};
use crate::install::machine::spec::{NodeWanted, merge, without_null};
use crate::install::paths::{CONFIG, DATA, MESH_KEY};

/// The settings that clients and other nodes rely on. Terraform always declares them, but an adopted node keeps its own.
const KEPT: [(&str, Option<&str>); 7] = [
    ("advertise", Some("host_name")),
    ("advertise", Some("can_port80")),
    ("derp", Some("listen")),
    ("derp", Some("plain_http_listen")),
    ("stun", Some("listen")),
    ("mesh", Some("listen")),
    ("tls", None),
];

/// Fails unless the variables describe the node that has `config`, so that a wrong host or a typo cannot change it.
pub(super) fn check(config: &str, wanted: &NodeWanted) -> anyhow::Result<()> {
    let (own, declared): (Config, Config) = (config.parse().context(CONFIG)?, wanted.config_toml()?.parse()?);
    let own_id = own.get(key::REGION_ID).map(|id| id.to_string());
    let declared_id = declared.get(key::REGION_ID).map(|id| id.to_string());
    let address = |config: &Config, key| config.address(key).map(|address| address.to_string());
    for (what, own, declared) in [
        ("name", own.get(key::NAME), declared.get(key::NAME)),
        ("region code", own.get(key::REGION_CODE), declared.get(key::REGION_CODE)),
        ("`derp_region_id`", own_id, declared_id),
        ("`ipv4`", address(&own, key::ADVERTISE_IPV4), address(&declared, key::ADVERTISE_IPV4)),
        ("`ipv6`", address(&own, key::ADVERTISE_IPV6), address(&declared, key::ADVERTISE_IPV6)),
    ] {
        if let (Some(own), Some(declared)) = (own, declared) {
            ensure!(own == declared, "its {what} is {own}, but the variables say {declared}");
        }
    }
    for (key, default) in [(key::DATA_DIR, DATA), (key::MESH_KEY_FILE, MESH_KEY)] {
        ensure!(own.get(key) == Some(PathBuf::from(default)), "its `{}` is not {default}", key.name);
    }
    Ok(())
}

/// Refuses to adopt a node that runs a newer release than the declared one. A rollback must be an explicit change of `release`.
pub(super) fn check_release(running: &str, wanted: &str) -> anyhow::Result<()> {
    if let (Ok(own), Ok(declared)) = (Version::parse(running), Version::parse(wanted)) {
        ensure!(own.cmp_precedence(&declared).is_le(), "it runs {running}, but `release` is the older {wanted}");
    }
    Ok(())
}

/// The configuration of an adopted node: `base`, with the declared settings other than [`KEPT`].
pub(super) fn config(base: &str, wanted: &NodeWanted) -> anyhow::Result<String> {
    let mut declared = without_null(wanted.config.clone());
    for (section, field) in KEPT {
        let (table, name) = match field {
            Some(field) => (declared.get_mut(section), field),
            None => (Some(&mut declared), section),
        };
        if let Some(table) = table.and_then(Value::as_object_mut) {
            table.remove(name);
        }
    }
    let mut sections: Value = toml::from_str(base).context("the adopted configuration")?;
    merge(&mut sections, declared);
    let mut config = Config::from_sections(&sections)?;
    // After `causeway init ADDRESS`, the host name is that IP address, so it must follow a change of the advertised address.
    if let Some(old) = config.get(key::ADVERTISE_HOST_NAME).and_then(|host| host.parse().ok())
        && let Some(new) = config.address(key::advertised(old))
    {
        config.set(key::ADVERTISE_HOST_NAME, new.to_string());
    }
    Ok(config.sorted()?.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const BY_INIT: &str = "name = 'fra-1'\nstandalone = true\ndata_dir = '/var/lib/causeway'\nmesh_key_file = '/etc/causeway/mesh.key'\n\
        region = { id = 901, code = 'fra', name = 'Frankfurt', latitude = 50.1 }\nderp.listen = '[::]:8443'\ntls.self_signed = true\n\
        advertise = { host_name = '192.0.2.1', ipv4 = '192.0.2.1', ipv6 = 'none' }";

    fn wanted(id: u64, title: &str, ipv4: &str) -> NodeWanted {
        let config = json!({
            "name": "fra-1", "region": { "id": id, "code": "fra", "name": title, "latitude": null }, "tls": { "acme": {} },
            "advertise": { "host_name": "fra-1.relay.example", "ipv4": ipv4, "ipv6": null, "can_port80": true },
            "derp": { "listen": "0.0.0.0:443", "plain_http_listen": "0.0.0.0:80" }, "stun": { "listen": "0.0.0.0:3478" },
        });
        serde_json::from_value(json!({ "generation": 1, "mesh_key_file": "mesh.key", "config": config })).expect("valid")
    }

    #[test]
    fn an_adopted_node_keeps_its_entry_and_follows_later_changes() -> anyhow::Result<()> {
        for (title, ipv4) in [("Frankfurt", "192.0.2.1"), ("Main", "192.0.2.2")] {
            let expected: Config = BY_INIT.replace("Frankfurt", title).replace("192.0.2.1", ipv4).parse()?;
            let merged = config(BY_INIT, &wanted(901, title, ipv4))?;
            assert!(expected.has_same_values(&merged.parse()?), "{merged}");
        }
        Ok(())
    }

    #[test]
    fn only_the_described_node_is_adopted_and_never_by_an_older_release() {
        let refusal = |id, ipv4| check(BY_INIT, &wanted(id, "Other", ipv4)).err().map(|error| error.to_string());
        assert_eq!(refusal(901, "192.0.2.1"), None);
        assert_eq!(refusal(902, "192.0.2.1").as_deref(), Some("its `derp_region_id` is 901, but the variables say 902"));
        assert_eq!(refusal(901, "10.0.0.1").as_deref(), Some("its `ipv4` is 192.0.2.1, but the variables say 10.0.0.1"));
        assert!(check_release("0.5.0+b", "0.5.0+a").is_ok() && check_release("0.4.0", "0.5.0").is_ok());
        assert!(check_release("0.5.0+a", "0.4.0").is_err());
    }
}
