//! `causeway tx3 import-config`: converts the configuration of a `tx3-relay` to that of a node.

use std::net::IpAddr;
use std::path::Path;

use anyhow::Context;
use causeway_client::tx3::{Dialect, Identity};
use causeway_proto::tx3::relay_file::RelayFile;
use causeway_secret_file::input;
use serde::Serialize;
use toml::{Table, Value};

use crate::base::failure::Failure;
use crate::base::output::Output;
use crate::base::quote;

/// The relay's certificate and key inside `--out`.
const IDENTITY: &str = "tx3.pem";

#[derive(Serialize)]
struct Report {
    config: String,
    identity_file: String,
}

/// Writes the relay's identity, and prints the section for the node's configuration.
///
/// # Errors
/// [`Failure::NotFound`] if the file is missing, and [`Failure::Usage`] if it has unsupported settings. Other failures if the
/// file is invalid or readable by other users, or the identity file already exists.
pub(crate) fn run(file: &Path, out: &Path, output: &mut Output<'_>) -> Result<(), Failure> {
    let name = file.display();
    let metadata = std::fs::metadata(file).map_err(|error| Failure::NotFound(format!("{name}: {error}")))?;
    if let Some(mode) = crate::base::platform::mode(&metadata).filter(|mode| !matches!(mode, 0o400 | 0o600)) {
        let why = format!("{name}: contains a private key but has mode {mode:03o}: expected 400 or 600");
        return Err(Failure::Failed(anyhow::anyhow!(why)));
    }
    let bytes = input::read(file, input::SMALL).with_context(|| name.to_string())?;
    let relay = RelayFile::parse(&bytes).with_context(|| name.to_string())?;
    let identity_file = out.join(IDENTITY);
    let section = section(&relay, &identity_file).map_err(|why| Failure::Usage(format!("{name}: bind: {why}")))?;
    let identity = Identity::from_der(relay.certificate.clone(), relay.key.to_vec()).with_context(|| name.to_string())?;
    identity.save_new(&identity_file).context("--out")?;
    let config = toml::to_string(&section).map(|text| quote::toml(&text)).context("failed to encode the section as TOML")?;
    let report = Report { config, identity_file: identity_file.display().to_string() };
    Ok(output.one(&report, || {
        format!(
            "# Add this to the node's configuration. Imported from {}.\n# Like that relay, it lets everybody register: to restrict that, list digests in `allow`.\n{}",
            crate::base::output::one_line(&name.to_string()),
            report.config
        )
    })?)
}

/// The `[tx3]` section of a node that replaces the relay at the same address.
fn section(relay: &RelayFile, identity_file: &Path) -> Result<Table, String> {
    let mut tx3 = Table::new();
    let mut set = |key: &str, value: Value| drop(tx3.insert(key.to_owned(), value));
    let place = match &relay.bind[..] {
        [] => return Err("is empty: expected one address".to_owned()),
        [address] if address.places().len() == 1 => &address.places()[0],
        _ => return Err("lists several addresses, but a node listens on one: keep only that one, or use [::] for all".to_owned()),
    };
    match place.host().parse::<IpAddr>() {
        Ok(_) => set("listen", place.to_string().into()),
        Err(_) => {
            set("listen", format!("[::]:{}", place.port()).into());
            set("advertise", place.to_string().into());
        }
    }
    set("identity_file", identity_file.display().to_string().into());
    set("allow", vec!["everybody"].into());
    set("dialect", if relay.dialect == Dialect::B { "b" } else { "a" }.into());
    for (key, number) in [
        ("connections", relay.connections),
        ("targets", relay.targets),
        ("targets_per_source", relay.targets_per_source),
        ("splices_per_target", relay.splices_per_target),
        ("claim_ms", relay.timeout_ms),
    ] {
        set(key, i64::from(number).into());
    }
    Ok(Table::from_iter([("tx3".to_owned(), Value::Table(tx3))]))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use data_encoding::BASE64;

    use super::*;
    use crate::base::output::Format;

    fn import(dir: &Path, text: &str, mode: u32) -> Result<String, Failure> {
        let file = dir.join("tx3-relay.yml");
        // Remove the file first, because its owner may be unable to write it.
        drop(fs::remove_file(&file));
        fs::write(&file, text)?;
        fs::set_permissions(&file, Permissions::from_mode(mode))?;
        let mut said = Vec::new();
        run(&file, &dir.join("out"), &mut Output::new(Format::Table, &mut said))?;
        Ok(String::from_utf8(said).context("text")?)
    }

    #[test]
    fn every_key_of_a_stock_relay_is_taken_over_and_nothing_is_overwritten() {
        let dir = tempfile::tempdir().expect("a directory");
        let identity = Identity::generate().expect("made");
        let pem = identity.expose_pem();
        let key: String =
            pem.lines().skip_while(|line| !line.contains("PRIVATE")).filter(|line| !line.starts_with('-')).collect();
        let text = format!(
            "bind: ['tx3-rst://0.0.0.0:7000']\nmaxInboundConnections: 11\nmaxControlStreams: 12\nmaxControlStreamsPerIp: 13\n\
             maxRelaysPerControl: 14\nconnectionTimeoutMs: 15000\ntlsCertDer: {}\ntlsCertPkDer: {key}\n",
            BASE64.encode(identity.certificate())
        );
        for mode in [0o644, 0o440, 0o700] {
            let refused = import(dir.path(), &text, mode).expect_err("others may read it").to_string();
            assert!(refused.contains("expected 400 or 600"), "{refused}");
        }
        let said = import(dir.path(), &text, 0o400).expect("imported");
        let section: Table = toml::from_str(&said).expect("TOML");
        let tx3 = section["tx3"].as_table().expect("a section");
        let file = dir.path().join("out/tx3.pem");
        let numbers =
            ["connections", "targets", "targets_per_source", "splices_per_target", "claim_ms"].map(|key| tx3[key].as_integer());
        assert_eq!(numbers, [Some(11), Some(12), Some(13), Some(14), Some(15_000)]);
        let texts = ["listen", "dialect", "identity_file"].map(|key| tx3[key].as_str().expect("a text").to_owned());
        assert_eq!(texts, ["0.0.0.0:7000".to_owned(), "a".to_owned(), file.display().to_string()]);
        assert_eq!(tx3["allow"], vec!["everybody"].into());
        assert!(!said.contains(&key[..40]));
        assert_eq!(fs::metadata(&file).expect("there").permissions().mode() & 0o777, 0o600);
        assert_eq!(Identity::load(&file).expect("kept").digest(), identity.digest());

        let again = import(dir.path(), &text, 0o600).expect_err("it is there").to_string();
        assert!(again.contains("tx3.pem") && again.contains("exists"), "{again}");
    }

    #[test]
    fn a_relay_is_found_where_it_was() {
        let listen = |bind: &str| {
            let text = format!("bind: {bind}\ntlsCertDer: ''\ntlsCertPkDer: ''\n");
            let section = section(&RelayFile::parse(text.as_bytes()).expect("a file"), Path::new("x"))?;
            let of = |key: &str| section["tx3"].get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
            Ok([of("listen"), of("advertise"), of("dialect")])
        };
        let texts = |texts: [&str; 3]| Ok::<_, String>(texts.map(str::to_owned));
        assert_eq!(listen("['tx3-rst://[::]:7000']"), texts(["[::]:7000", "", "a"]));
        assert_eq!(listen("['tx3:-/rst/relay.example.com:7000/']"), texts(["[::]:7000", "relay.example.com:7000", "b"]));
        for none in ["[]", "['tx3-rst://0.0.0.0:1', 'tx3-rst://[::]:1']"] {
            assert!(listen(none).is_err());
        }
    }
}
