//! A machine's TCP stack. It is a turmoil host of its own, so that it keeps accepting connections while the node's process is paused.

use std::io;

use tokio::io::DuplexStream;
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::TaskTracker;
use turmoil::net::{TcpListener, TcpStream};

use crate::hardware::Hardware;

const BUFFER_BYTES: usize = 1 << 20;

/// An address, and where to send the connection.
pub(crate) type Dial = (String, oneshot::Sender<io::Result<DuplexStream>>);

/// The kernel's end of its interface with a process.
pub(crate) struct Sockets {
    pub(crate) port: u16,
    pub(crate) dials: mpsc::Receiver<Dial>,
    pub(crate) accepted: mpsc::Sender<DuplexStream>,
}

/// Serves the machine's process, if it has one, until the host is crashed.
pub(crate) async fn run(machine: usize, hardware: Hardware) -> turmoil::Result {
    let sockets = hardware.lock().machines[machine].sockets.take();
    let Some(Sockets { port, mut dials, accepted }) = sockets else { return std::future::pending().await };
    let (listener, tasks) = (TcpListener::bind(("0.0.0.0", port)).await?, TaskTracker::new());
    loop {
        tokio::select! {
            biased;
            connection = listener.accept() => drop(accepted.try_send(attach(connection?.0, &tasks))),
            Some((address, reply)) = dials.recv() => {
                let copies = tasks.clone();
                tasks.spawn(async move { drop(reply.send(TcpStream::connect(address).await.map(|socket| attach(socket, &copies)))) });
            }
        }
    }
}

/// Copies between `socket` and the returned stream until either closes.
fn attach(socket: TcpStream, tasks: &TaskTracker) -> DuplexStream {
    let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
    let ((mut from_process, mut to_process), (mut from_peer, mut to_peer)) = (tokio::io::split(ours), tokio::io::split(socket));
    tasks.spawn(async move {
        tokio::select! {
            biased;
            _ = tokio::io::copy(&mut from_process, &mut to_peer) => {}
            _ = tokio::io::copy(&mut from_peer, &mut to_process) => {}
        }
    });
    theirs
}
