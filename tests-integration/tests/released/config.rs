//! The configuration structs of 0.2.0 with today's files.

use std::path::Path;

use causeway_node::app::config::{Config, FileConfig, Source};
use causeway_node::config::{load, parse};

#[test]
fn a_newer_option_is_accepted_only_at_its_default() -> anyhow::Result<()> {
    let read = |text| parse::<FileConfig>(Path::new("node.toml"), text, &[]);
    assert_eq!(read("admission.require_policy = false\nlimits.sender_backlog_ms = 30")?, FileConfig::default());
    let error =
        read("admission.require_policy = true\nlimits.sender_backlog_ms = 0").expect_err("both would be lost").to_string();
    assert!(error.contains("admission.require_policy, limits.sender_backlog_ms: not supported"), "{error}");
    Ok(())
}

#[test]
fn values_survive_validation_and_reloads() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let (path, data) = (dir.path().join("node.toml"), dir.path().display());
    let text = format!(
        "name = 'a'\nstandalone = true\ndata_dir = '{data}'\ntls.self_signed = true\nadvertise.host_name = 'localhost'\n\
         region = {{ id = 901, code = 'a' }}\nadmission.default_network = false"
    );
    std::fs::write(&path, text)?;
    let mut file: FileConfig = load(&path, &[])?;
    file.limits.connections = 7;
    assert_eq!(Config::validate(&path, &file)?.limits.connections, 7);

    let mut source = Source { path, sets: vec!["limits.connections=8".into()], file };
    let (config, changed) = source.reload()?;
    assert_eq!((config.limits.connections, changed), (8, vec!["limits.connections".to_owned()]));
    source.sets = vec!["admission.require_policy=true".into()];
    assert!(source.reload().is_err());
    assert_eq!(source.file.limits.connections, 8);
    Ok(())
}
