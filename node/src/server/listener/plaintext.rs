//! Who sends plain HTTP to a TLS port is told so, as Go's servers do.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// What requests begin with; the first byte of TLS is none of them.
const BEGINNINGS: [&[u8; 5]; 5] = [b"GET /", b"HEAD ", b"POST ", b"PUT /", b"OPTIO"];

const ANSWER: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// Most bytes of a request that are read before the connection is closed, so that the answer is not lost with them.
const REQUEST_LEN_MAX: u64 = 64 * 1024;

/// Whether a client speaks HTTP without TLS. Waits for its first byte and leaves all where it is.
pub async fn is_spoken(socket: &TcpStream) -> io::Result<bool> {
    let mut beginning = [0; 5];
    let length = socket.peek(&mut beginning).await?;
    Ok(BEGINNINGS.contains(&&beginning) && length == beginning.len())
}

/// Tells the client, and waits until it has read that and closed.
pub async fn refuse(mut socket: TcpStream) -> io::Result<()> {
    socket.write_all(ANSWER).await?;
    socket.shutdown().await?;
    tokio::io::copy(&mut socket.take(REQUEST_LEN_MAX), &mut tokio::io::sink()).await.map(drop)
}
