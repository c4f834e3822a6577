//! Certificates from files and self-signed ones: what clients refuse is told, and never taken for a good one.

use std::fs;
use std::path::Path;

use causeway_client::Trust;
use causeway_test_support::skip;
use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::harness::{Home, Node};
use crate::operator::{until_found, until_warned};
use crate::relay::client;

/// Where distributions put the library that shifts a process's clock.
const FAKETIME: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
];

/// Installs a certificate with these names that is valid in these years.
fn install(home: &Home, names: &[&str], years: (i32, i32)) {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, "relay.test");
    (params.not_before, params.not_after) = (date_time_ymd(years.0, 1, 1), date_time_ymd(years.1, 1, 1));
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    for (name, text) in [("cert.pem", certificate.pem()), ("key.pem", key.serialize_pem())] {
        fs::write(home.path("aside"), text).unwrap();
        fs::rename(home.path("aside"), home.path(name)).unwrap();
    }
}

/// A node whose clients check its certificate for `relay.test`.
fn home_with_files() -> Home {
    let home = Home::new();
    let [cert, key] = ["cert.pem", "key.pem"].map(|name| home.path(name).display().to_string());
    let text = fs::read_to_string(&home.config).unwrap();
    let text = text
        .replace("host_name = 'localhost'", "host_name = 'relay.test'")
        .replace("self_signed = true", &format!("cert_file = '{cert}'\nkey_file = '{key}'"));
    fs::write(&home.config, text).unwrap();
    home
}

async fn leaf(node: &Node) -> Vec<u8> {
    let connector = TlsConnector::from(Trust::insecure_for_tests().unwrap().client_config());
    let tcp = TcpStream::connect(&node.ready.listeners.derp).await.unwrap();
    let stream = connector.connect(ServerName::try_from("relay.test").unwrap(), tcp).await.unwrap();
    stream.get_ref().1.peer_certificates().unwrap()[0].to_vec()
}

#[tokio::test]
async fn a_certificate_that_no_client_takes_is_told_and_replaces_no_good_one() {
    let home = home_with_files();
    for (names, years, told) in [
        (&["www.test"][..], (2000, 4000), "is for www.test, but clients expect `relay.test`"),
        (&[], (2000, 4000), "subject alternative name `relay.test`"),
        (&["relay.test"], (4000, 4001), "is not valid before "),
        (&["relay.test"], (2000, 2001), "has expired"),
    ] {
        install(&home, names, years);
        let node = home.start(&[]).await;
        node.until_answer("/readyz", |answer| answer.starts_with("HTTP/1.1 503 ") && answer.contains(told)).await;
        node.until_log(&["no client can verify this node", "cert.pem", told]).await;
        if told == "has expired" {
            // What is right is taken up at once, and then stays.
            install(&home, &["*.TEST"], (2000, 4000));
            node.until_ready().await;
            let good = leaf(&node).await;
            install(&home, &["www.test"], (2000, 4000));
            node.until_log(&["worse than the current one", "cert.pem", "www.test"]).await;
            assert_eq!(leaf(&node).await, good);
            node.until_ready().await;
        }
        node.kill().await;
    }
}

#[tokio::test]
async fn clients_that_do_not_know_who_signed_the_certificate_are_heard() {
    let home = home_with_files();
    install(&home, &["relay.test"], (2000, 4000));
    fs::copy(home.path("cert.pem"), home.path("other.pem")).unwrap();
    install(&home, &["relay.test"], (2000, 4000));
    let node = home.start(&[]).await;
    let connector = TlsConnector::from(Trust::ca_file(home.path("other.pem")).unwrap().client_config());
    let tcp = TcpStream::connect(&node.ready.listeners.derp).await.unwrap();
    connector.connect(ServerName::try_from("relay.test").unwrap(), tcp).await.unwrap_err();
    let told = "clients reject the DERP certificate and none has accepted it yet";
    node.until_log(&["WARN", told, "trust store"]).await;
    until_warned(&node, &["node `a-1`: ", told]).await;
    until_found(&node, "certificate_doubtful", "warning").await;
    node.until_ready().await;
    node.kill().await;
}

#[tokio::test]
async fn certificates_that_clients_do_not_see_or_do_not_check_are_nobodys_business() {
    let home = home_with_files();
    install(&home, &["inside.test"], (2000, 4000));
    for set in ["http.trusted_proxies=['127.0.0.2']", "advertise.derp_port=443", "advertise.insecure_for_tests=true"] {
        let node = home.start(&["--set", set]).await;
        node.until_ready().await;
        node.kill().await;
    }
}

#[tokio::test]
async fn clients_that_know_the_node_by_another_name_than_its_map_are_served_for_good() {
    let home = home_with_files();
    install(&home, &["localhost"], (2000, 4000));
    let node = home.start(&[]).await;
    node.until_answer("/readyz", |answer| answer.contains("is for localhost")).await;
    let (_one, _) = client(&node, false).await;
    node.until_ready().await;
    // A renewal is no other certificate.
    install(&home, &["localhost"], (2001, 4001));
    node.until_sample("causeway_ingress_certificate_reloads_total{outcome=\"ok\"} 1").await;
    node.until_log(&["reloaded the certificate"]).await;
    node.until_ready().await;
    node.kill().await;
}

#[tokio::test]
async fn a_self_signed_certificate_made_before_the_clock_was_set_is_good_afterwards() {
    let Some(library) = FAKETIME.into_iter().find(|path| Path::new(path).exists()) else {
        skip("libfaketime is not installed");
        return;
    };
    let home = Home::new();
    let mut command = home.command(&[]);
    command.env("LD_PRELOAD", library).env("FAKETIME", "-50y").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    let node = home.start_command(command).await;
    let made = leaf(&node).await;
    node.kill().await;

    let node = home.start(&[]).await;
    node.until_ready().await;
    assert_eq!(leaf(&node).await, made, "clients keep their pin");
    node.stop().await;
}
