//! Connects to the service behind a tunnel.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpStream;

/// As [`TcpStream::connect`], but on Linux it also succeeds if the service has already sent a greeting and a reset.
///
/// # Errors
/// Returns the error of the name lookup, or of the last address tried.
pub async fn connect_service(place: &str) -> io::Result<TcpStream> {
    let mut outcome = Err(io::Error::new(io::ErrorKind::InvalidInput, "the name has no address"));
    for address in causeway_dial::resolve_place(place).await? {
        outcome = connect(address).await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}

#[cfg(target_os = "linux")]
async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    use socket2::{Domain, SockRef, Socket, Type};

    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    let started = socket.connect(&address.into());
    let stream = TcpStream::from_std(socket.into())?;
    stream.writable().await?;
    // Unlike `take_error`, this reports an error only if no data precedes it.
    match SockRef::from(&stream).peek(&mut [std::mem::MaybeUninit::uninit()]) {
        Ok(_) => Ok(stream),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(stream),
        // `connect` failed immediately, for example for lack of a route, so report its error.
        Err(error) if error.kind() == io::ErrorKind::NotConnected => started.and(Err(error)),
        Err(error) => Err(error),
    }
}

#[cfg(not(target_os = "linux"))]
async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    TcpStream::connect(address).await
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write as _;
    use std::time::Duration;

    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[tokio::test]
    async fn a_greeting_arrives_before_the_reset_and_a_refusal_is_an_error() -> io::Result<()> {
        let listener = std::net::TcpListener::bind((causeway_test_support::own_loopback(), 0))?;
        let place = listener.local_addr()?.to_string();
        let mut connecting = std::pin::pin!(connect_service(&place));
        assert!(futures::poll!(&mut connecting).is_pending());
        let (mut served, _) = listener.accept()?;
        served.write_all(b"421 busy")?;
        socket2::SockRef::from(&served).set_linger(Some(Duration::ZERO))?;
        drop((served, listener));

        let mut stream = connecting.await?;
        let mut greeting = [0; 8];
        stream.read_exact(&mut greeting).await?;
        assert_eq!(&greeting, b"421 busy");
        assert_eq!(stream.read_u8().await.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionReset));
        assert_eq!(connect_service(&place).await.err().map(|error| error.kind()), Some(io::ErrorKind::ConnectionRefused));
        // A link-local address without a scope is rejected before anything is sent.
        assert!(connect_service("[fe80::1]:1").await.is_err());
        Ok(())
    }
}
