//! The quicpipe benchmarks. They compare a node's cost of forwarding datagrams by connection ID with that of a plain loop, a TURN
//! server and the kernel's own forwarding. They also measure the cost of many registered peers.
//!
//! The senders and receivers are the sockets of registered peers. They send QUIC short headers, followed by filler.

mod held;
mod kernel;
mod node;
mod plain;
mod relays;
mod traffic;
mod turn;

pub(crate) use plain::run as plain;
use relays::Rival;

/// Measures the case called `only`, or all cases. `registrations` overrides the number of registered peers.
pub(crate) async fn run(rounds: usize, registrations: Option<usize>, only: Option<&str>) -> anyhow::Result<()> {
    let is_wanted = |case: &str| only.is_none_or(|only| case == only);
    for (case, rival) in [("user", Rival::Plain), ("turn", Rival::Turn)] {
        if is_wanted(case) {
            relays::run(rounds, rival).await?;
        }
    }
    if is_wanted("kernel") {
        // This benchmark runs each host on its own thread, and blocks.
        tokio::task::block_in_place(|| kernel::run(rounds))?;
    }
    if is_wanted("held") {
        held::run(registrations).await?;
    }
    Ok(())
}
