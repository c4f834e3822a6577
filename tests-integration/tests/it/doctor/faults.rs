//! Servers with one fault each, in network namespaces, where no name resolves and no packet leaves.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use causeway_proto::stun::message::{binding_response, parse_binding_request};
use causeway_tests_integration::netns::{self, Network, UPLINK, address};
use rcgen::{CertificateParams, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;

use super::*;

const NAME: &str = "relay.test";
const PUBLIC: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const DAY: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
enum Behaviour {
    /// Answers with this status line and these headers.
    Respond(String),
    /// A reverse proxy for this node. It stops at the first read of `len_max` bytes or more.
    Forward { to: String, len_max: usize },
}

/// Starts servers, and collects their certificates.
#[derive(Default)]
struct Servers {
    tasks: TaskTracker,
    trusted: String,
}

impl Servers {
    /// Serves each connection with `serve`, and returns the port.
    async fn tcp<F>(&self, serve: impl Fn(TcpStream) -> F + Send + 'static) -> anyhow::Result<u16>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let (listener, tasks) = (TcpListener::bind((address(1), 0)).await?, self.tasks.clone());
        let port = listener.local_addr()?.port();
        self.tasks.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tasks.spawn(serve(stream));
            }
        });
        Ok(port)
    }

    /// A TLS server with a self-signed certificate for `name`, which is valid for 90 days and has so many left.
    async fn tls(&mut self, name: &str, days_left: i32, behaviour: Behaviour) -> anyhow::Result<u16> {
        let (key, mut certificate) = (KeyPair::generate()?, CertificateParams::new([name.to_owned()])?);
        let end = SystemTime::now() + DAY * u32::try_from(100 + days_left)? - DAY * 100;
        (certificate.not_before, certificate.not_after) = ((end - DAY * 90).into(), end.into());
        let certificate = certificate.self_signed(&key)?;
        self.trusted += &certificate.pem();
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()));
        let config = config.with_safe_default_protocol_versions()?.with_no_client_auth();
        let config =
            config.with_single_cert(vec![certificate.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
        let acceptor = TlsAcceptor::from(Arc::new(config));
        self.tcp(move |stream| behaviour.clone().serve(acceptor.clone(), stream)).await
    }

    /// A STUN server behind a proxy that hides the clients' addresses.
    async fn stun(&self) -> anyhow::Result<u16> {
        let socket = UdpSocket::bind((PUBLIC, 0)).await?;
        let port = socket.local_addr()?.port();
        self.tasks.spawn(async move {
            let mut datagram = [0; 200];
            while let Ok((len, client)) = socket.recv_from(&mut datagram).await {
                let transaction = parse_binding_request(&datagram[..len], true)?;
                let response = binding_response(&transaction, SocketAddr::from(([172, 17, 0, 1], 4000)));
                socket.send_to(response.as_ref(), client).await?;
            }
            anyhow::Ok(())
        });
        Ok(port)
    }
}

impl Behaviour {
    async fn serve(self, acceptor: TlsAcceptor, stream: TcpStream) -> anyhow::Result<()> {
        let (mut from_client, mut to_client) = tokio::io::split(acceptor.accept(stream).await?);
        let mut bytes = vec![0; 65_536];
        match self {
            Self::Respond(head) => {
                ensure!(from_client.read(&mut bytes).await? > 0);
                to_client.write_all(format!("HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n").as_bytes()).await?;
                Ok(to_client.shutdown().await?)
            }
            Self::Forward { to, len_max } => {
                let (mut from_node, mut to_node) = TcpStream::connect(to).await?.into_split();
                let up = async {
                    while let len @ 1.. = from_client.read(&mut bytes).await?
                        && len < len_max
                    {
                        to_node.write_all(&bytes[..len]).await?;
                    }
                    Ok(())
                };
                Ok(tokio::try_join!(up, tokio::io::copy(&mut from_node, &mut to_client)).map(drop)?)
            }
        }
    }
}

/// An HTTP proxy that connects every client to `port`.
async fn connect_to(port: u16, mut client: TcpStream) -> anyhow::Result<()> {
    ensure!(client.read(&mut [0; 1_000]).await? > 0);
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    Ok(tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect((address(1), port)).await?).await.map(drop)?)
}

#[test]
fn each_fault_is_named_by_its_code() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let (causeway, mut network) = (Programs::get()?.causeway(), Network::new(2)?);
    let client = network.client()?;
    client.silence(address(2))?;
    client.ip(&format!("route add {PUBLIC} dev {UPLINK}"))?;
    network.hub().ip(&format!("addr add {PUBLIC}/32 dev lo"))?;
    network.hub().run(async || {
        let (cluster, mut servers) = (Cluster::start(1, 1, &[]).await?, Servers::default());
        let forward = |len_max| Behaviour::Forward { to: cluster.node("a-1").listeners.plain_http.clone(), len_max };
        let respond = |head: &str| Behaviour::Respond(head.to_owned());
        let last_week = respond(&format!("200 OK\r\nDate: {}", httpdate::fmt_http_date(SystemTime::now() - 7 * DAY)));
        let untrusted = servers.tls(NAME, 80, forward(usize::MAX)).await?;
        servers.trusted.clear();
        let good = servers.tls(NAME, 80, forward(usize::MAX)).await?;
        let plain = servers.tcp(async |mut stream| Ok(stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await?)).await?;
        let cases = [
            ("dns_no_address", good, json!({ "IPv4": "", "IPv6": "" })),
            ("port_refused", 1, json!({})),
            ("port_unreachable", good, json!({ "IPv4": address(2) })),
            ("address_unreachable", good, json!({ "IPv6": "::1" })),
            ("tls_failed", plain, json!({})),
            ("certificate_untrusted", untrusted, json!({})),
            ("certificate_wrong_name", servers.tls("other.test", 80, respond("200 OK")).await?, json!({})),
            ("certificate_not_pinned", good, json!({ "CertName": format!("sha256-raw:{}", "ab".repeat(32)) })),
            ("certificate_expired", servers.tls(NAME, -1, forward(usize::MAX)).await?, json!({})),
            ("certificate_expiring", servers.tls(NAME, 5, forward(usize::MAX)).await?, json!({})),
            ("clock_wrong", servers.tls(NAME, -1, last_week.clone()).await?, json!({})),
            ("upgrade_dropped", servers.tls(NAME, 80, respond("426 Upgrade Required")).await?, json!({})),
            ("redirected", servers.tls(NAME, 80, respond("302 Found\r\nLocation: /login")).await?, json!({})),
            ("server_unavailable", servers.tls(NAME, 80, respond("502 Bad Gateway")).await?, json!({})),
            ("not_derp", servers.tls(NAME, 80, respond("404 Not Found")).await?, json!({})),
            ("clock_skew", servers.tls(NAME, 80, last_week).await?, json!({})),
            ("stun_unanswered", good, json!({ "STUNPort": 1 })),
            ("stun_address_private", 0, json!({ "IPv4": PUBLIC, "STUNOnly": true, "STUNPort": servers.stun().await? })),
            ("packet_lost", servers.tls(NAME, 80, forward(1_400)).await?, json!({})),
        ];
        let nodes = cases.clone().map(|(code, port, mut fields)| {
            let mut node = json!({ "Name": code, "HostName": NAME, "IPv4": address(1), "IPv6": "none", "DERPPort": port });
            node.as_object_mut().unwrap().append(fields.as_object_mut().unwrap());
            vec![node]
        });
        let (map, ca_file) = (cluster.dir().join("map.json"), cluster.dir().join("trusted.pem"));
        // The last two share a region, because one is STUN only.
        let [regions @ .., stun_only, relay] = nodes;
        std::fs::write(&map, map_of(regions.into_iter().chain([[stun_only, relay].concat()]).collect()))?;
        std::fs::write(&ca_file, &servers.trusted)?;
        let run = |arguments: &[&str]| doctor(client.command(&causeway), &ca_file, arguments);
        let map_file = map.to_str().context("UTF-8")?;

        let all = diagnosis(&mut run(&[map_file])).await?;
        for (code, ..) in cases {
            ensure!(
                checks(&all, code, "code", code).len() == 1,
                "{code}: {:#?}",
                [checks(&all, code, "status", "failed"), checks(&all, "", "step", "map")]
            );
        }
        ensure!(all["finding"]["code"] == "dns_no_address" && checks(&all, "", "code", "map_doubtful").len() == 1, "{all:#}");
        ensure!(checks(&all, "certificate_expiring", "status", "failed").is_empty(), "{all:#}");

        // The name does not resolve here, so only the proxy leads to the server.
        let proxy = servers.tcp(move |stream| connect_to(good, stream)).await?;
        for (port, code) in [(proxy, Value::Null), (plain, "https_proxy_failed".into())] {
            let proxied = diagnosis(run(&[NAME]).env("HTTPS_PROXY", format!("http://{}:{port}", address(1)))).await?;
            ensure!(proxied["finding"]["code"] == code, "{proxied:#}");
        }

        std::fs::write(&map, "{}")?;
        let url = format!("https://{}:1/derpmap", address(1));
        for (target, code) in [(map_file, "map_invalid"), ("missing.json", "map_unavailable"), (&url, "port_refused")] {
            ensure!(diagnosis(&mut run(&[target])).await?["finding"]["code"] == code, "{target}");
        }
        cluster.finish(&["a-1"], &Expected::default()).await
    })
}
