//! Compares a node with another program that forwards the same datagrams, on loopback.

use std::net::Ipv4Addr;

use super::node::Node;
use super::plain::Plain;
use super::traffic::{PAIRS, Pair, TRAFFICS, Traffic, Way, carry, sockets};
use super::turn::Turnserver;
use crate::process::cpu_seconds;
use crate::statistics::median;

/// The program that the node is compared with.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rival {
    Plain,
    Turn,
}

struct Relay {
    name: &'static str,
    pid: u32,
    ways: Vec<Way>,
    /// The process's CPU seconds per datagram.
    seconds: Vec<f64>,
}

impl Relay {
    const fn new(name: &'static str, pid: u32, ways: Vec<Way>) -> Self {
        Self { name, pid, ways, seconds: Vec::new() }
    }

    async fn measure(&mut self, pairs: &[Pair], traffic: Traffic) -> anyhow::Result<()> {
        let (_, seconds) = carry(pairs, &self.ways, traffic, Some(self.pid), || cpu_seconds(self.pid)).await?;
        self.seconds.push(seconds);
        Ok(())
    }
}

pub(super) async fn run(rounds: usize, rival: Rival) -> anyhow::Result<()> {
    let node = Node::start(Ipv4Addr::LOCALHOST, &[]).await?;
    println!(
        "\nquicpipe: {PAIRS} peers send to {PAIRS} others, datagrams for each second of the relay's CPU, {} runs each, medians",
        2 * rounds
    );
    for traffic in TRAFFICS {
        let pairs = node.pairs(sockets(Ipv4Addr::LOCALHOST)?.into_iter().zip(sockets(Ipv4Addr::LOCALHOST)?)).await?;
        let mut relays = vec![Relay::new("causewayd", node.pid(), node.ways().to_vec())];
        // Declared here, so that both live until the measurement ends.
        let (plain, turnserver);
        match rival {
            Rival::Plain => {
                plain = Plain::start(&pairs)?;
                relays.push(Relay::new("plain loop", plain.pid(), vec![Way { to: plain.at, channel: None }; PAIRS]));
            }
            Rival::Turn => {
                turnserver = Turnserver::start()?;
                let Some(turnserver) = &turnserver else { return Ok(()) };
                relays.push(Relay::new("turnserver", turnserver.pid(), turnserver.ways(&pairs).await?));
            }
        }
        for _ in 0..rounds {
            // Run in forward and then reverse order, so that drift affects all relays equally.
            for relay in &mut relays {
                relay.measure(&pairs, traffic).await?;
            }
            for relay in relays.iter_mut().rev() {
                relay.measure(&pairs, traffic).await?;
            }
        }
        let ours = median(&mut relays[0].seconds);
        for relay in &mut relays {
            let seconds = median(&mut relay.seconds);
            println!(
                "  {:24} {:12} {:10.0}   {:5.2} of the CPU of causewayd",
                traffic.name,
                relay.name,
                1.0 / seconds,
                seconds / ours
            );
        }
    }
    Ok(())
}
