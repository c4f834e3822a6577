//! How a node ends, and what it stands.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use rustix::fs::{FlockOperation, OFlags, fcntl_getfl, fcntl_setfl, flock};
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::harness::{Home, get, until_served};

#[tokio::test]
async fn a_signal_ends_the_node_in_order() {
    let home = Home::new();
    let node = home.start(&[]).await;
    let socket = home.path("data/operator.sock");
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(node.ready.listeners.operator_socket == socket.display().to_string());
    node.until_metric("causeway_process_panics_total", |panics| panics == 0.0).await;
    node.stop().await;
    assert!(!socket.exists());
}

#[tokio::test]
async fn a_socket_left_by_a_killed_process_is_replaced() {
    let home = Home::new();
    let mut node = home.start(&[]).await;
    node.child.kill().await.unwrap();
    assert!(home.path("data/operator.sock").exists() && node.ready_file.exists(), "left behind");
    drop(node);
    home.start(&[]).await.stop().await;
}

#[tokio::test]
async fn the_node_ends_when_its_leash_is_let_go() {
    let home = Home::new();
    let path = home.path("leash");
    let holder = File::create(&path).unwrap();
    flock(&holder, FlockOperation::LockExclusive).unwrap();
    let mut node = home.start(&["--leash", path.to_str().unwrap()]).await;
    drop(holder);
    assert_eq!(node.ended().await.code(), Some(0));
    assert!(node.log().contains("leash"), "{}", node.log());
    let (code, _, error) = home.run(&["--leash", "/nonexistent/leash"]).await;
    assert!(code == Some(1) && error.contains("--leash /nonexistent/leash"), "{error}");
}

/// A node with enough descriptors to start, but not for a crowd.
fn with_few_descriptors(home: &Home) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg("ulimit -n 96; exec \"$@\"").arg("sh").arg(env!("CARGO_BIN_EXE_causewayd"));
    command.arg("--config").arg(&home.config).kill_on_drop(true);
    command
}

#[tokio::test]
async fn a_connection_limit_above_the_limit_on_open_files_is_logged_once() {
    let home = Home::new();
    let node = home.start_command(with_few_descriptors(&home)).await;
    node.until_log(&["lowered limits.connections"]).await;
    node.stop().await;
    let log = fs::read_to_string(home.path("log")).unwrap();
    assert_eq!(log.matches("lowered limits.connections").count(), 1, "{log}");
}

#[tokio::test]
async fn without_descriptors_the_node_stands_and_serves_again_afterwards() {
    let home = Home::new();
    let mut command = with_few_descriptors(&home);
    // The limit on unauthenticated connections must not be what stops the crowd.
    command.args(["--set", "limits.connections=1000", "--set", "log.filter=error"]);
    let node = home.start_command(command).await;
    let plain = node.ready.listeners.plain_http.clone();
    assert!(get(&plain, "/healthz").await.ends_with("ok\n"));

    // The listener that nothing limits but the handshakes.
    let mut crowd = Vec::new();
    for _ in 0..150 {
        crowd.push(TcpStream::connect(&node.ready.listeners.mesh).await.unwrap());
    }
    // One of them must be refused by the reserved descriptor.
    let refused = tokio::time::timeout(Duration::from_secs(20), async {
        loop {
            for stream in &crowd {
                let mut byte = [0];
                if matches!(stream.try_read(&mut byte), Ok(0))
                    || matches!(stream.try_read(&mut byte), Err(e) if e.kind() == std::io::ErrorKind::ConnectionReset)
                {
                    return;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    refused.await.expect("a connection is accepted and closed");
    drop(crowd);
    until_served(&plain, "/healthz", |answer| answer.ends_with("ok\n")).await;
    let counts_shed = |line: &str| line.starts_with("causeway_ingress_shed_connections_total") && !line.ends_with(" 0");
    until_served(node.metrics_address(), "/metrics", |answer| answer.lines().any(counts_shed)).await;
    node.stop().await;
}

#[tokio::test]
async fn a_full_log_pipe_that_nobody_reads_stalls_nothing() {
    let home = Home::new();
    let (_reader, mut writer) = std::io::pipe().unwrap();
    let flags = fcntl_getfl(&writer).unwrap();
    fcntl_setfl(&writer, flags | OFlags::NONBLOCK).unwrap();
    while writer.write(&[b'x'; 4096]).is_ok() {}
    while writer.write(b"x").is_ok() {}
    fcntl_setfl(&writer, flags).unwrap();
    let mut command = home.command(&["--set", "log.filter=trace"]);
    command.stderr(writer);
    let mut node = home.start_with_stderr(command).await;
    node.until_ready().await;
    assert!(get(&node.ready.listeners.plain_http, "/healthz").await.ends_with("ok\n"));
    node.signal(rustix::process::Signal::TERM);
    assert_eq!(node.ended().await.code(), Some(0));
}

#[tokio::test]
async fn a_standalone_node_lists_its_region_at_once_and_stays_ready_when_idle() {
    let home = Home::new();
    let node = home.start(&[]).await;
    let map = get(&node.ready.listeners.plain_http, "/derpmap").await;
    assert!(map.contains(r#""RegionCode":"a""#) && map.contains(r#""Name":"a-1""#), "{map}");
    node.until_ready().await;
    // A leader is ready while its last acknowledgement is young. The only voter is its own quorum: it never ages.
    assert_eq!(node.metric("causeway_raft_quorum_ack_milliseconds").await, 0.0);
    node.stop().await;
}
