//! Name resolution by the programs themselves. `make release-check` runs this on the static ones.

use causeway_client::{ClientBuilder, Endpoint};
use causeway_proto::key::NodePrivate;
use causeway_tests_integration::client::TestClient;
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::task::TaskTracker;

use super::neighbours::machine;
use super::*;

const NAME: &[u8] = b"\x02hs\x04corp\x04test\0";
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

/// Has an A record for [`NAME`], and fails the query for its AAAA record.
async fn serve_dns(socket: UdpSocket) {
    let mut buffer = [0; 1_500];
    while let Ok((_, from)) = socket.recv_from(&mut buffer).await {
        let name_len = buffer[12..].iter().position(|byte| *byte == 0).unwrap_or_default() + 1;
        let question = &buffer[12..12 + name_len + 4];
        let (code, record) = match (question[..name_len].eq_ignore_ascii_case(NAME), question[name_len + 1]) {
            (true, 1) => (0, [&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4][..], &netns::address(1).octets()].concat()),
            (true, _) => (SERVFAIL, Vec::new()),
            (false, _) => (NXDOMAIN, Vec::new()),
        };
        let header = [buffer[0], buffer[1], 0x81, 0x80 | code, 0, 1, 0, u8::from(code == 0), 0, 0, 0, 0];
        socket.send_to(&[&header[..], question, &record].concat(), from).await.ok();
    }
}

#[test]
fn both_programs_use_search_domains_and_servers_in_order_and_need_only_one_family() -> anyhow::Result<()> {
    if !netns::is_available() {
        return Ok(());
    }
    let (network, hub) = (&mut Network::new(1)?, netns::address(1));
    let (server, ip) = machine(network)?;
    fs::write(server.dir.path().join("etc/resolv.conf"), format!("search corp.test\nnameserver 127.0.0.9\nnameserver {hub}\n"))?;
    network.hub().run(async move || {
        let (tasks, headscale) = (TaskTracker::new(), axum::Router::new().fallback(r#"{"Allow":true}"#));
        tasks.spawn(serve_dns(UdpSocket::bind((hub, 53)).await?));
        tasks.spawn(axum::serve(TcpListener::bind((hub, 8080)).await?, headscale).into_future());

        let config = "name = 'fra-1'\nstandalone = true\nregion = { id = 901, code = 'fra', name = 'fra' }\n\
                      data_dir = 'node/data'\nadmission.verify_url = 'http://hs:8080/verify'\n\
                      admission.sources = ['verify_url']\nadmission.verify_url_plain = true\ntls.self_signed = true\n";
        fs::write(server.dir.path().join("node.toml"), format!("{config}advertise.host_name = '{ip}'\n"))?;
        let (_node, printed) = server.start("beside causewayd --config node.toml", "serving").await?;
        let pin = printed.split('"').find(|text| text.starts_with("sha256-raw:")).context("no pin")?;
        let key = NodePrivate::generate();
        let builder = ClientBuilder::new(key.clone()).endpoint(Endpoint::at((ip, 443).into(), &ip.to_string()).cert_name(pin));
        let log = || fs::read_to_string(server.dir.path().join("log")).unwrap_or_default();
        TestClient::connect_by(builder, "fra-1", key).await.with_context(log)?;

        server.run("beside causeway doctor hs:8080 | tr -s ' '", 0, &format!("dns ok {hub}")).await?;
        server.run("beside causeway doctor other:8080", 1, "DNS").await.map(drop)
    })
}
