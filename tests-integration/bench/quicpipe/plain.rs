//! The plain relay: one socket, and a loop of `recvfrom`, a look-up and `sendto`. A process of its own, `causeway-bench plain`.

use std::collections::HashMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};

use anyhow::Context as _;
use causeway_proto::key_hash::KeyHash;
use causeway_proto::quicpipe::{ConnectionId, Destination, destination};

use super::traffic::{Pair, socket};

/// Prints its address, and reads the peers' addresses as JSON. Exits when its standard input closes.
pub(crate) fn run() -> anyhow::Result<()> {
    let socket = socket(Ipv4Addr::LOCALHOST)?;
    println!("{}", socket.local_addr()?);
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    let peers: Vec<([u8; 12], SocketAddr)> = serde_json::from_str(&line)?;
    let peers: HashMap<_, _, KeyHash> = peers.into_iter().map(|(id, at)| (ConnectionId::from_bytes(id), at)).collect();
    std::thread::spawn(move || {
        let mut buffer = [0; 1 << 16];
        loop {
            let Ok((len, _)) = socket.recv_from(&mut buffer) else { continue };
            if let Ok(Destination::Peer(id)) = destination(&buffer[..len])
                && let Some(peer) = peers.get(&id)
            {
                // The receiver notices a lost datagram.
                socket.send_to(&buffer[..len], peer).ok();
            }
        }
    });
    std::io::copy(&mut std::io::stdin(), &mut std::io::sink())?;
    Ok(())
}

/// The relay's process. It is killed on drop.
pub(super) struct Plain {
    process: Child,
    pub(super) at: SocketAddr,
}

impl Plain {
    pub(super) fn start(pairs: &[Pair]) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut process = command.arg("plain").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        BufReader::new(process.stdout.take().context("piped")?).read_line(&mut line)?;
        let plain = Self { process, at: line.trim().parse().context("an address")? };
        let peers: Result<Vec<_>, _> = pairs.iter().map(|pair| Ok((*pair.key.id(1).as_bytes(), pair.to.local_addr()?))).collect();
        let peers: Vec<([u8; 12], SocketAddr)> = peers.map_err(|error: std::io::Error| error)?;
        writeln!(plain.process.stdin.as_ref().context("piped")?, "{}", serde_json::to_string(&peers)?)?;
        Ok(plain)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Plain {
    fn drop(&mut self) {
        // The process may have exited already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
