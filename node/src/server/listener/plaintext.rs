//! Answers a plain HTTP request on a TLS port with an explanation, as Go's HTTP server does.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The prefixes of HTTP requests. No TLS record starts with any of them.
const REQUEST_PREFIXES: [&[u8; 5]; 5] = [b"GET /", b"HEAD ", b"POST ", b"PUT /", b"OPTIO"];

const ANSWER: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// The most request bytes that are drained before closing. Unread data would cause a reset, which can discard the
/// response.
const REQUEST_LEN_MAX: u64 = 64 * 1024;

/// Whether the client is sending plain HTTP. Waits for the first bytes, without consuming them.
pub(crate) async fn is_spoken(socket: &TcpStream) -> io::Result<bool> {
    let mut beginning = [0; 5];
    let length = socket.peek(&mut beginning).await?;
    Ok(REQUEST_PREFIXES.contains(&&beginning) && length == beginning.len())
}

/// Sends the explanation, and waits for the client to close the connection.
pub(crate) async fn refuse(mut socket: TcpStream) -> io::Result<()> {
    socket.write_all(ANSWER).await?;
    socket.shutdown().await?;
    tokio::io::copy(&mut socket.take(REQUEST_LEN_MAX), &mut tokio::io::sink()).await.map(drop)
}
