//! Two complete nodes in one process, with a protocol that exists only in tests.

use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use causeway_rpc::v1::InitClusterRequest;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::admin::operator::ReloadHandle;
use crate::app::host::DerpListener;
use crate::app::listeners::Listeners;
use crate::app::settings::{Config, FileConfig, Source};
use crate::app::startup::{Node, Startup};
use crate::base::config::parse;
use crate::base::lifecycle::runtimes::Runtimes;
use crate::base::lifecycle::tasks::Tasks;
use crate::server::listener::metrics::IngressMetrics;

const KEY: [u8; 32] = [7; 32];

/// On a busy machine a fleet may take this long to form, and a claim to travel.
const DEADLINE: Duration = Duration::from_secs(60);

/// How long a client waits for an answer before it retransmits.
const PATIENCE: Duration = Duration::from_millis(100);

/// Starts a node on loopback. Also returns the UDP address of its test protocol.
async fn node(dir: &Path, name: &str, seeds: &[String], runtimes: &Runtimes, tasks: &Tasks) -> (Node, SocketAddr) {
    let text = format!(
        "name = '{name}'\nadmission.open = true\ndata_dir = '{data}'\nmesh_key_file = '{key}'\nregion = {{ id = 901, code = 'a' }}\ntls.self_signed = true\n\
         advertise = {{ host_name = 'localhost', ipv4 = '127.0.0.1' }}\ndiscovery.static = {seeds:?}\nraft.profile = 'lan'\n\
         derp.listen = '127.0.0.1:0'\nstun.listen = ''\nmesh.listen = '127.0.0.1:0'\nmetrics.listen = ''\n",
        data = dir.join(name).display(),
        key = dir.join("mesh.key").display(),
    );
    let path = dir.join(format!("{name}.toml"));
    let file: FileConfig = parse(&path, &text, &[]).expect("a configuration");
    let config = Config::validate(&path, &file).expect("a valid configuration");
    let source = Source { file: file.clone(), ..Source::default() };
    let listeners = Listeners::bind(&config, &source, None, DerpListener::Node).expect("free ports");
    let pigeons = listeners.bound.get("pigeon").expect("the door is bound");
    let (reload, _asked) = ReloadHandle::new();
    let startup = Startup {
        file: &file,
        config: &config,
        runtimes,
        tasks,
        hurry: tokio_util::sync::CancellationToken::new(),
        metrics: IngressMetrics::default(),
    };
    let node = startup.run(listeners, reload, std::sync::Arc::new(|| None)).await.expect("started");
    (node, pigeons)
}

/// Sends `datagram` to `door` repeatedly, until `receiver` receives it.
async fn until_received(sender: &UdpSocket, door: SocketAddr, datagram: &[u8], receiver: &UdpSocket) {
    let mut answer = [0; 100];
    let received = async {
        loop {
            sender.send_to(datagram, door).await.expect("sent");
            // Answers to the repeats of an earlier datagram may still arrive.
            if timeout(PATIENCE, receiver.recv(&mut answer)).await.is_ok_and(|len| answer[..len.expect("received")] == *datagram)
            {
                return;
            }
        }
    };
    timeout(DEADLINE, received).await.expect("the datagram arrives");
}

#[test]
fn a_door_of_one_folder_and_one_line_reaches_a_client_on_another_node() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mesh_key = dir.path().join("mesh.key");
    std::fs::write(&mesh_key, "5a".repeat(32)).expect("written");
    std::fs::set_permissions(&mesh_key, std::fs::Permissions::from_mode(0o600)).expect("mode");
    let (runtimes, tasks) = (Runtimes::start(2, 1).expect("threads"), Tasks::default());
    runtimes.block_on(async {
        let (first, door) = node(dir.path(), "a-1", &[], &runtimes, &tasks).await;
        let (_second, other_door) =
            node(dir.path(), "a-2", std::slice::from_ref(&first.serving.ready.listeners.mesh), &runtimes, &tasks).await;
        let request = InitClusterRequest { expected_nodes: 2, wait_ms: 30_000, ..InitClusterRequest::default() };
        first.control.admin.form_fleet(request).await.expect("a fleet of two");

        let [holder, sender] = [UdpSocket::bind("127.0.0.1:0").await, UdpSocket::bind("127.0.0.1:0").await].map(Result::unwrap);
        until_received(&holder, door, &KEY, &holder).await;
        let letter = [&KEY[..], b"hello"].concat();
        until_received(&sender, other_door, &letter, &holder).await;
        tasks.end(DEADLINE).await.expect("everything ends");
    });
    runtimes.stop();
}
