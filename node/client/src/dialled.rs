//! A hook that reports each outgoing TCP connection, so that a node can count its traffic however briefly it lasts.

use std::sync::OnceLock;

use tokio::net::TcpStream;

static OBSERVER: OnceLock<fn(&TcpStream)> = OnceLock::new();

/// Sets the process's observer. Only the first call has an effect.
pub fn observe(observer: fn(&TcpStream)) {
    OBSERVER.get_or_init(|| observer);
}

/// Passes a connection that this process has just opened to the observer, if there is one.
pub fn report(socket: &TcpStream) {
    if let Some(observer) = OBSERVER.get() {
        observer(socket);
    }
}
