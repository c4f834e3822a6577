//! A relay node with a built-in echo service: `cargo run -p causeway-node --example embed -- CONFIG_FILE`.
#![allow(clippy::print_stdout, reason = "an example")]

use anyhow::Context;
use causeway_node::embed::{ClientPacket, ConnectionChange, DropReason, Node, NodePrivate, PacketForwarder, Verdict};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

struct Queue(mpsc::Sender<ClientPacket>);

impl PacketForwarder<ClientPacket> for Queue {
    fn forward(&self, packet: ClientPacket) -> Verdict<ClientPacket> {
        match self.0.try_send(packet) {
            Ok(()) => Verdict::Queued,
            Err(_) => Verdict::Dropped(DropReason::QueueTail),
        }
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let config_file = std::env::args_os().nth(1).context("usage: embed CONFIG_FILE")?;
    let node = Node::start(config_file, &[]).await?;
    let mut changes = node.watch_connections();
    let mut interrupt = signal(SignalKind::interrupt())?;

    let key = NodePrivate::generate().public();
    let (queue, mut packets) = mpsc::channel(1024);
    let forwarder = node.add_packet_forwarder(key, Queue(queue))?;
    println!("listening on {}", node.ready().listeners.derp);
    println!("echo as {}", key.to_text());

    loop {
        tokio::select! {
            Some(ClientPacket { src, dst, payload }) = packets.recv() => {
                if let Err(error) = node.send(ClientPacket { src: dst, dst: src, payload }) {
                    println!("failed to reply: {error}");
                }
            }
            change = changes.next() => match change {
                Some(ConnectionChange::Connected(key)) => println!("connected {}", key.to_text()),
                Some(ConnectionChange::Disconnected(key)) => println!("disconnected {}", key.to_text()),
                Some(_) => {}
                None => break,
            },
            _ = interrupt.recv() => break,
        }
    }

    // Removes the forwarder, and the key from the fleet's presence table.
    drop(forwarder);
    node.shutdown().await
}
