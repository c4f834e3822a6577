//! Ways to a relay that are not plain: proxies, a hung node, a burst of connections.

use causeway_tests_integration::cutting_proxy::{CuttingProxy, Faults};
use futures::future::try_join_all;

use super::*;

/// Checks `expose`, `connect`, `send` and `receive` through the proxy at `relay`, which is in front of node `a-1`.
pub(crate) async fn works_through(cluster: &Cluster, relay: SocketAddr) -> anyhow::Result<()> {
    let invitation = invite(cluster, "proxied", Some(&relay.to_string())).await?;
    all_commands_work(&User::new(cluster.dir(), "proxied")?, &invitation).await
}

async fn all_commands_work(user: &User, invitation: &str) -> anyhow::Result<()> {
    user.login(invitation).await?;
    let service = Service::start().await?;
    let (_exposed, address) = user.start(&["expose", &service.address]).await?;
    user.reaches(&address).await?;
    std::fs::write(user.home.join("file"), vec![7; 1_000_000])?;
    let (sender, code) = user.start(&["send", "file"]).await?;
    // A partial download of release 0.1.0.
    let tag = causeway_proto::transfer::Code::parse(&code)?.tag();
    let partial = user.home.join(format!("copy.{tag}.part"));
    std::fs::write(&partial, [7; 1000])?;
    succeeded(&user.run(&["receive", &code, "--to", "copy"], b"").await?)?;
    ensure!(!partial.exists(), "the partial download is left behind");
    succeeded(&finished(sender).await?)?;
    ensure!(std::fs::read(user.home.join("copy"))? == [7; 1_000_000], "the copy differs");
    Ok(())
}

/// An HTTP proxy that joins every `CONNECT a-1.causeway.test:443` to `node`.
async fn http_proxy(node: String) -> anyhow::Result<SocketAddr> {
    let (listener, tasks) = (TcpListener::bind(ANY_PORT).await?, TaskTracker::new());
    let address = listener.local_addr()?;
    let serve = async |mut client: TcpStream, node: String| {
        ensure!(read_line(&mut client).await?.starts_with("CONNECT a-1.causeway.test:443 "));
        while read_line(&mut client).await?.len() > 2 {}
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
        Ok(tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(node).await?).await?)
    };
    tasks.clone().spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tasks.spawn(serve(client, node.clone()));
        }
    });
    Ok(address)
}

#[tokio::test(flavor = "multi_thread")]
async fn https_proxy_is_the_only_way_out() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &["tx3.on_derp_port=true"]).await?;
    let mut user = User::new(cluster.dir(), "user")?.trusting(&cluster);
    let proxy = http_proxy(cluster.node("a-1").listeners.derp.clone()).await?;
    user.environment.push(("HTTPS_PROXY", format!("http://{proxy}")));
    // Only the proxy knows this name.
    all_commands_work(&user, &invite(&cluster, "user", Some("a-1.causeway.test")).await?).await?;

    let service = Service::start().await?;
    let (_exposed, address) =
        user.start(&["tx3", "expose", "--anyone", &service.address, "--relay", "a-1.causeway.test"]).await?;
    let output = user.run(&["tx3", "connect", &address], b"").await?;
    succeeded(&output)?;
    ensure!(output.stdout == TRAILER, "{output:?}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hung_relay_costs_only_time() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &[]).await?;
    // The kernel completes its handshakes, and nothing answers.
    let hung = TcpListener::bind(ANY_PORT).await?;
    let relays = format!("{},{}", hung.local_addr()?, cluster.node("a-1").listeners.derp);
    all_commands_work(&User::new(cluster.dir(), "user")?, &invite(&cluster, "user", Some(&relays)).await?).await?;
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn send_falls_back_to_tcp_where_udp_is_blocked() -> anyhow::Result<()> {
    let sets =
        ["quicpipe.listen=127.0.0.1:0", "quicpipe.allow_private=true", "quicpipe.allow_anonymous=true", "tx3.on_derp_port=true"];
    let cluster = Cluster::start(1, 1, &sets).await?;
    let proxy = CuttingProxy::start(ANY_PORT, cluster.node("a-1").listeners.derp.parse()?, Faults::default(), 0).await?;
    let blocked = tokio::net::UdpSocket::bind(ANY_PORT).await?;
    let relay = format!("{}+{}", blocked.local_addr()?, proxy.address().port());
    let user = User::new(cluster.dir(), "user")?.trusting(&cluster);
    std::fs::write(user.home.join("file"), "text")?;
    let (sender, code) = user.start(&["send", "file", "--relay", &relay]).await?;
    let output = user.run(&["receive", &code, "--to", "-"], b"").await?;
    succeeded(&output)?;
    let sent = finished(sender).await?;
    succeeded(&sent)?;
    let notes = String::from_utf8(sent.stderr)?;
    ensure!(notes.contains("instead of QUIC") && notes.contains("UDP is not blocked"), "{notes}");
    ensure!(output.stdout == b"text", "{output:?}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tx3_listener_reads_the_proxy_protocol() -> anyhow::Result<()> {
    let cluster = Cluster::start(1, 1, &["tx3.listen=127.0.0.1:0", "tx3.proxy_protocol=['127.0.0.0/8']"]).await?;
    let relay: causeway_client::tx3::Address = cluster.node("a-1").tx3.parse()?;
    let node = format!("{}:{}", relay.places()[0].host(), relay.places()[0].port());
    let (balancer, tasks) = (TcpListener::bind(ANY_PORT).await?, TaskTracker::new());
    let balanced = relay.to_string().replace(&node, &balancer.local_addr()?.to_string());
    let serve = async |mut client: TcpStream, node: String| {
        let mut node = TcpStream::connect(node).await?;
        node.write_all(b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 7000\r\n").await?;
        tokio::io::copy_bidirectional(&mut client, &mut node).await
    };
    tasks.clone().spawn(async move {
        while let Ok((client, _)) = balancer.accept().await {
            tasks.spawn(serve(client, node.clone()));
        }
    });
    let (user, service) = (User::new(cluster.dir(), "user")?, Service::start().await?);
    let (_exposed, address) = user.start(&["tx3", "expose", "--anyone", &service.address, "--relay", &balanced]).await?;
    succeeded(&user.run(&["tx3", "connect", &address], b"").await?)?;
    let closed = causeway_tests_integration::ports::spare(Ipv4Addr::LOCALHOST)?.to_string();
    // The target names the initiator when it cannot serve it.
    let (mut refusing, address) =
        user.start(&["tx3", "expose", "--anyone", &closed, "--identity", "other.pem", "--relay", &balanced]).await?;
    failed_with(&user.run(&["tx3", "connect", &address], b"").await?, "service does not answer")?;
    let mut line = String::new();
    while !line.contains("failed to forward") {
        line = read_line(refusing.stderr.as_mut().context("piped")?).await?;
        ensure!(!line.is_empty(), "it has exited");
    }
    ensure!(line.contains("192.0.2.7"), "{line}");
    cluster.finish(&["a-1"], &Expected::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hundred_connections_at_once_are_all_served() -> anyhow::Result<()> {
    let service = Service::start().await?;
    let services = format!("turbo.services=['echo={}']", service.address);
    let sets = ["tx3.listen=127.0.0.1:0", "turbo.on_derp_port=true", "turbo.clients=['everybody']", &services];
    let cluster = Cluster::start(1, 1, &sets).await?;
    let (node, user) = (cluster.node("a-1"), User::new(cluster.dir(), "user")?.trusting(&cluster));
    user.login(&invite(&cluster, "user", None).await?).await?;
    let (_exposed, address) = user.start(&["expose", &service.address]).await?;
    let (_by_tx3, tx3) = user.start(&["tx3", "expose", "--anyone", &service.address, "--relay", &node.tx3]).await?;
    for command in [&["connect", &address][..], &["tx3", "connect", &tx3], &["turbo", "connect", &node.listeners.derp, "echo"]] {
        let mut forwarder = user.spawn(&[command, &["--listen", "127.0.0.1:0"]].concat())?;
        let line = read_line(forwarder.stderr.as_mut().context("piped")?).await?;
        let local: SocketAddr = line.split_whitespace().last().unwrap_or_default().parse().context(line)?;
        let open = async |number: u8| {
            let mut socket = TcpStream::connect(local).await?;
            socket.write_u8(number).await?;
            ensure!(socket.read_u8().await? == number, "another connection's data");
            Ok(socket)
        };
        let sockets = timeout(DEADLINE, try_join_all((0..200).map(open))).await?.with_context(|| command[0].to_owned())?;
        for mut socket in sockets {
            let mut rest = Vec::new();
            socket.shutdown().await?;
            timeout(DEADLINE, socket.read_to_end(&mut rest)).await??;
            ensure!(rest == TRAILER, "{}: {rest:?}", command[0]);
        }
    }
    cluster.finish(&["a-1"], &Expected::default()).await
}
