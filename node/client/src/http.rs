//! One HTTP/1 request over a new connection.

use std::io;

use bytes::BytesMut;
use causeway_proto::derp::upgrade::ResponseHead;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::transport::Transport;

/// The buffer space for one read of a response head. It is small, because an upgraded connection keeps the buffer.
const HEAD_READ_LEN: usize = 1024;

/// The buffer space for one read of a body.
const BODY_READ_LEN: usize = 8 * 1024;

/// Sends `request`, and returns the head of the response and the bytes that were received after it.
pub(crate) async fn exchange(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &[u8],
) -> io::Result<(ResponseHead, BytesMut)> {
    stream.write_all(request).await?;
    stream.flush().await?;
    let mut buffer = BytesMut::new();
    loop {
        if let Some(head) = ResponseHead::take(&mut buffer).map_err(|e| invalid(&e.to_string()))? {
            return Ok((head, buffer));
        }
        if !read_more(stream, &mut buffer, HEAD_READ_LEN).await? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

/// Asks for `path` and reads the whole answer, whose body may have `body_len_max` bytes. Returns its status and body.
///
/// Speaks HTTP/1.0, so that the body comes in one piece and the server closes after it.
pub(crate) async fn get(transport: &mut Transport, host: &str, path: &str, body_len_max: usize) -> io::Result<(u16, BytesMut)> {
    if !(host.bytes().chain(path.bytes())).all(|b| b.is_ascii_graphic()) {
        return Err(invalid("the host name or path contains characters that are invalid in an HTTP request"));
    }
    let request = format!("GET {path} HTTP/1.0\r\nHost: {host}\r\nUser-Agent: causeway\r\n\r\n");
    let (head, mut buffer) = exchange(transport, request.as_bytes()).await?;
    if head.header("Transfer-Encoding").is_some() {
        return Err(invalid("the response uses a transfer encoding, which HTTP/1.0 does not allow"));
    }
    let too_long = || invalid(&format!("the response is longer than {body_len_max} bytes"));
    let len = match head.header("Content-Length") {
        None => None,
        Some(text) => Some(text.parse::<usize>().map_err(|_| invalid("the response has an invalid Content-Length"))?),
    };
    if len.is_some_and(|len| len > body_len_max) {
        return Err(too_long());
    }
    while len.is_none_or(|len| buffer.len() < len) {
        if buffer.len() > body_len_max {
            return Err(too_long());
        }
        if !read_more(transport, &mut buffer, BODY_READ_LEN).await? {
            break;
        }
    }
    match len {
        Some(len) if buffer.len() < len => Err(io::ErrorKind::UnexpectedEof.into()),
        Some(len) => Ok((head.status, buffer.split_to(len))),
        None if buffer.len() > body_len_max => Err(too_long()),
        None => Ok((head.status, buffer)),
    }
}

/// Returns false at the end of the stream, with or without a TLS `close_notify`.
async fn read_more(stream: &mut (impl AsyncRead + Unpin), buffer: &mut BytesMut, len: usize) -> io::Result<bool> {
    buffer.reserve(len);
    match stream.read_buf(buffer).await {
        Ok(n) => Ok(n > 0),
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(e) => Err(e),
    }
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
