//! `docs/operations/container.md`: its Compose files, read by docker-compose and run with runc.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use causeway_client::{ClientBuilder, Trust};
use causeway_ops::ca::Authority;
use causeway_proto::derpmap::DerpMap;
use causeway_proto::id::RegionId;
use causeway_proto::key::NodePrivate;
use causeway_test_support::fixture;
use causeway_tests_integration::container::{self, Container, Image, Spec, output_of, strings};
use causeway_tests_integration::netns::{self, Network};
use causeway_tests_integration::programs::repository;
use causeway_tests_integration::tailscaled::Tailscaled;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::terraform::packet_across;
use crate::three_servers::{Block, blocks};

const HEALTHY: [&str; 5] = ["causeway", "cluster", "status", "--wait", "healthy=1s"];

/// The services of `dir/compose.yaml`.
fn services(dir: &Path, domain: &str) -> anyhow::Result<Value> {
    let config =
        output_of(Command::new("docker-compose").args(["config", "--format=json"]).current_dir(dir).env("DOMAIN", domain))?;
    Ok(serde_json::from_str::<Value>(&config)?["services"].take())
}

fn spec_of(service: &Value, image: &Image) -> anyhow::Result<Spec> {
    // Docker grants this capability unless it is dropped.
    let capabilities = if service["cap_drop"].is_null() { vec!["NET_BIND_SERVICE".into()] } else { strings(&service["cap_add"]) };
    let environment = serde_json::from_value::<Option<_>>(service["environment"].clone())?.unwrap_or_default();
    let mut spec = Spec { arguments: strings(&service["command"]), environment, capabilities, ..Spec::default() };
    for target in image.volumes().cloned().chain(strings(&service["tmpfs"])) {
        spec.mounts.insert(target.clone(), (image.volume(&target.replace('/', "-"), &target)?, false));
    }
    for volume in service["volumes"].as_array().into_iter().flatten() {
        let (source, target) = volume["source"].as_str().zip(volume["target"].as_str()).context("a volume")?;
        let source = if volume["type"] == "bind" { source.into() } else { image.volume(source, target)? };
        spec.mounts.insert(target.to_owned(), (source, volume["read_only"] == true));
    }
    Ok(spec)
}

async fn derp_map(node: &mut Container) -> anyhow::Result<DerpMap> {
    Ok(DerpMap::from_json(node.until(&["causeway", "derpmap", "-o", "json"]).await?.as_bytes())?)
}

#[test]
fn a_derper_service_needs_only_a_new_image() -> anyhow::Result<()> {
    if !container::is_available(&["docker-compose"]) {
        return Ok(());
    }
    let (dir, image, network) = (tempfile::tempdir()?, Image::build()?, Network::new(1)?);
    let page = fs::read_to_string(repository().join("docs/operations/container.md"))?;
    for block in blocks(&page, &[])? {
        let Block::File(path, text) = block else { continue };
        fs::write(dir.path().join(path), text)?;
    }
    let (authority, ca) = Authority::new("test", 1)?;
    let issued = authority.issue_server(&["derp.example.com"], &[], 1)?;
    let (certs, ca_file) = (dir.path().join("certs"), dir.path().join("ca.pem"));
    fs::create_dir(&certs)?;
    fs::write(&ca_file, ca.certificate_pem)?;
    fs::write(certs.join("derp.example.com.crt"), issued.certificate_pem)?;
    fs::write(certs.join("derp.example.com.key"), issued.key_pem)?;
    let set_key_mode = |mode| fs::set_permissions(certs.join("derp.example.com.key"), fs::Permissions::from_mode(mode));
    let mut spec = spec_of(&services(dir.path(), "")?["derper"], &image)?;
    spec.environment.insert("CAUSEWAYD_ADVERTISE_IPV4".into(), netns::address(1).to_string());

    network.hub().run(async || {
        let refusal = async |spec: &Spec| {
            let mut refused = image.run(spec, network.hub())?;
            ensure!(refused.exited().await?.code() == Some(2), "{}", refused.log());
            anyhow::Ok(refused.log())
        };
        set_key_mode(0o600)?;
        let log = refusal(&spec).await?;
        ensure!(
            log.contains("DERP_CERT_DIR") && log.contains(".key: Permission denied") && log.contains("runs as 65532"),
            "{log}"
        );
        set_key_mode(0o644)?;
        let log = refusal(&Spec { environment: [].into(), ..spec.clone() }).await?;
        ensure!(log.contains("set DERP_DOMAIN"), "{log}");

        let mut node = image.run(&spec, network.hub())?;
        node.until(&HEALTHY).await?;
        let map = derp_map(&mut node).await?;
        ensure!(map.regions[&RegionId(900)].nodes[0].derp_port() == Some(443), "{map:?}");
        packet_across(&map, &Trust::ca_file(&ca_file)?, RegionId(900), RegionId(900)).await?;
        node.stop().await?;

        // The volume stays valid under another host name, here from a command with derper's flags.
        let command = "/app/derper --hostname=10.90.0.1 --certmode=manual --certdir=$DERP_CERT_DIR --a=:8443 --http-port=-1";
        spec.arguments = ["/bin/sh", "-c", command].map(str::to_owned).into();
        spec.capabilities.clear();
        let mut node = image.run(&spec, network.hub())?;
        node.until(&HEALTHY).await?;
        packet_across(&derp_map(&mut node).await?, &Trust::system()?, RegionId(900), RegionId(900)).await?;
        node.stop().await
    })
}

#[test]
#[ignore = "builds Headscale: make install-test"]
fn install_test_of_the_compose_file_with_headscale_and_tailscale_clients() -> anyhow::Result<()> {
    let [Some(headscale), Some(_), Some(_)] = ["headscale", "tailscaled", "tailscale"].map(fixture) else { return Ok(()) };
    if !container::is_available(&["docker-compose"]) {
        return Ok(());
    }
    let (image, mut network, domain) = (Image::build()?, Network::new(1)?, netns::address(1));
    let (hosts, isolated) = ([network.client()?, network.client()?], Network::new(0)?);
    let services = services(&repository().join("ops/compose"), &domain.to_string())?;
    let [mut relay, sync, mut control] = ["relay", "derpmap", "headscale"].map(|name| spec_of(&services[name], &image).unwrap());

    // A test CA stands in for Let's Encrypt, and Headscale's program for its image.
    let (tls, (authority, ca)) = (image.volume("tls", "/tls")?, Authority::new("test", 1)?);
    let issued = authority.issue_server(&["headscale.test"], &[domain.into()], 1)?;
    for (file, pem) in [("ca.pem", ca.certificate_pem), ("tls.crt", issued.certificate_pem), ("tls.key", issued.key_pem)] {
        fs::write(tls.join(file), pem)?;
    }
    relay.environment.insert("SSL_CERT_FILE".into(), "/tls/ca.pem".into());
    control.environment.remove("HEADSCALE_TLS_LETSENCRYPT_HOSTNAME");
    control.environment.extend(
        [("CERT", "crt"), ("KEY", "key")].map(|(name, end)| (format!("HEADSCALE_TLS_{name}_PATH"), format!("/tls/tls.{end}"))),
    );
    control.mounts.insert("/usr/bin/headscale".into(), (headscale.canonicalize()?, true));
    (control.entrypoint, control.user) = (Some(vec!["headscale".into()]), Some((0, 0)));
    for spec in [&mut relay, &mut control] {
        spec.mounts.insert("/tls".into(), (tls.clone(), true));
    }

    network.hub().run_within(Duration::from_secs(400), async || {
        let mut node = image.run(&relay, network.hub())?;
        let mut syncing = image.run(&sync, isolated.hub())?;
        syncing.until(&strings(&services["derpmap"]["healthcheck"]["test"])[1..]).await?;
        let mut server = image.run(&control, network.hub())?;
        server.until(&["headscale", "users", "create", "alice"]).await?;
        let key = server.until(&["headscale", "preauthkeys", "create", "--user=1", "--reusable"]).await?;
        let (login, key) = (format!("--login-server=https://{domain}"), format!("--auth-key={}", key.trim()));
        let ca_file = tls.join("ca.pem");
        let join = async |host, name| {
            Tailscaled::start(host, "userspace-networking", Some(&ca_file), &[&login, &key, "--hostname", name]).await
        };
        let (first, _second) = (join(&hosts[0], "first").await?, join(&hosts[1], "second").await?);
        let ping = ["ping", "--c=1", "--until-direct=false", "second"];
        first.until(&ping, "via DERP(home)").await?;
        let stranger = ClientBuilder::new(NodePrivate::generate()).region(derp_map(&mut node).await?.into(), RegionId(900));
        ensure!(stranger.connect(&TaskTracker::new(), &CancellationToken::new()).await.is_err(), "a stranger was admitted");

        // Headscale starts while the relay is down, and the relay's new port reaches the clients by itself.
        node.stop().await?;
        drop(server);
        let mut server = image.run(&control, network.hub())?;
        server.until(&["headscale", "nodes", "list"]).await?;
        relay.environment.insert("CAUSEWAYD_DERP_LISTEN".into(), "[::]:9443".into());
        let _node = image.run(&relay, network.hub())?;
        first.until(&["debug", "derp-map"], "9443").await?;
        first.until(&ping, "via DERP(home)").await?;
        syncing.stop().await
    })
}
