//! PROXY protocol versions 1 and 2: the header in which a load balancer reports the client of a forwarded connection. This module
//! only parses it; the caller decides which senders to trust.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use bytes::{Buf, BytesMut};

use crate::codec::{Reader, UnexpectedEnd};
use crate::limits::{PROXY_V1_LEN_MAX, PROXY_V2_BODY_LEN_MAX};

/// What every version 2 header begins with (PROXY protocol section 2.2).
const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// What every version 1 header begins with.
const V1_PREFIX: &[u8] = b"PROXY ";

/// Signature, version and command, family and transport, length.
const V2_FIXED_LEN: usize = 16;

const V2_LOCAL: u8 = 0x20;
const V2_PROXY: u8 = 0x21;
const V2_UNSPECIFIED: u8 = 0x00;
const V2_TCP_IPV4: u8 = 0x11;
const V2_TCP_IPV6: u8 = 0x21;

/// The origin of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyHeader {
    /// A connection forwarded for a client.
    Proxied {
        /// The client.
        source: SocketAddr,
        /// The address it connected to.
        destination: SocketAddr,
    },
    /// The load balancer's own connection (a health check), or one with unknown endpoints. Use the socket's addresses.
    Local,
}

/// The input is not a valid PROXY header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProxyError {
    /// The input does not start with a PROXY signature.
    #[error("no PROXY header")]
    Absent,
    /// Longer than [`PROXY_V1_LEN_MAX`], or with more than [`PROXY_V2_BODY_LEN_MAX`] behind the fixed part.
    #[error("PROXY header too long")]
    TooLong,
    /// A malformed line or field.
    #[error("malformed PROXY header")]
    Malformed,
    /// A transport other than TCP over IP.
    #[error("PROXY header for a transport other than TCP")]
    NotTcp,
}

impl ProxyError {
    /// Returns a fixed metric label.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Absent => "proxy_header_absent",
            Self::TooLong => "proxy_header_too_long",
            Self::Malformed => "proxy_header_malformed",
            Self::NotTcp => "proxy_header_not_tcp",
        }
    }
}

impl ProxyHeader {
    /// Consumes a header from `buf` and leaves the rest. Returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`ProxyError`]; the connection cannot be used.
    pub fn take(buf: &mut BytesMut) -> Result<Option<Self>, ProxyError> {
        let Some((header, len)) = Self::parse(buf)? else { return Ok(None) };
        buf.advance(len);
        Ok(Some(header))
    }

    fn parse(bytes: &[u8]) -> Result<Option<(Self, usize)>, ProxyError> {
        if begins_alike(bytes, &V2_SIGNATURE) {
            parse_v2(bytes)
        } else if begins_alike(bytes, V1_PREFIX) {
            parse_v1(bytes)
        } else {
            Err(ProxyError::Absent)
        }
    }

    /// Returns whether the available bytes match the start of a header of either version.
    #[must_use]
    pub fn may_begin(bytes: &[u8]) -> bool {
        begins_alike(bytes, &V2_SIGNATURE) || begins_alike(bytes, V1_PREFIX)
    }
}

fn begins_alike(bytes: &[u8], prefix: &[u8]) -> bool {
    let len = bytes.len().min(prefix.len());
    bytes[..len] == prefix[..len]
}

fn parse_v1(bytes: &[u8]) -> Result<Option<(ProxyHeader, usize)>, ProxyError> {
    let window = &bytes[..bytes.len().min(PROXY_V1_LEN_MAX)];
    let Some(end) = window.windows(2).position(|pair| pair == b"\r\n") else {
        return if window.len() < PROXY_V1_LEN_MAX { Ok(None) } else { Err(ProxyError::TooLong) };
    };
    let line = window.get(V1_PREFIX.len()..end).ok_or(ProxyError::Malformed)?;
    let line = std::str::from_utf8(line).map_err(|_| ProxyError::Malformed)?;
    Ok(Some((parse_line(line).ok_or(ProxyError::Malformed)?, end + 2)))
}

/// Parses the line after `PROXY `. Fields are separated by exactly one space.
fn parse_line(line: &str) -> Option<ProxyHeader> {
    let (family, rest) = line.split_once(' ').unwrap_or((line, ""));
    if family == "UNKNOWN" {
        // The rest of the line must be ignored.
        return Some(ProxyHeader::Local);
    }
    let fields: Vec<&str> = rest.split(' ').collect();
    let [source, destination, source_port, destination_port] = fields[..] else { return None };
    let address = |text: &str| -> Option<IpAddr> {
        match family {
            "TCP4" => text.parse::<Ipv4Addr>().ok().map(IpAddr::V4),
            "TCP6" => text.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
            _ => None,
        }
    };
    let source = SocketAddr::new(address(source)?, parse_port(source_port)?);
    let destination = SocketAddr::new(address(destination)?, parse_port(destination_port)?);
    Some(ProxyHeader::Proxied { source, destination })
}

fn parse_port(text: &str) -> Option<u16> {
    let plain = text.bytes().all(|b| b.is_ascii_digit()) && (text == "0" || !text.starts_with('0'));
    text.parse().ok().filter(|_| plain)
}

fn parse_v2(bytes: &[u8]) -> Result<Option<(ProxyHeader, usize)>, ProxyError> {
    let Some((fixed, rest)) = bytes.split_first_chunk::<V2_FIXED_LEN>() else { return Ok(None) };
    let (command, transport) = (fixed[12], fixed[13]);
    let body_len = usize::from(u16::from_be_bytes([fixed[14], fixed[15]]));
    if body_len > PROXY_V2_BODY_LEN_MAX {
        return Err(ProxyError::TooLong);
    }
    if !matches!(command, V2_LOCAL | V2_PROXY) {
        return Err(ProxyError::Malformed);
    }
    let Some(body) = rest.get(..body_len) else { return Ok(None) };
    // Extensions (TLVs) after the addresses are ignored, since none identifies the client.
    let header = match (command, transport) {
        (V2_LOCAL, _) | (V2_PROXY, V2_UNSPECIFIED) => ProxyHeader::Local,
        (_, V2_TCP_IPV4) => endpoints::<4>(body).map_err(|_| ProxyError::Malformed)?,
        (_, V2_TCP_IPV6) => endpoints::<16>(body).map_err(|_| ProxyError::Malformed)?,
        _ => return Err(ProxyError::NotTcp),
    };
    Ok(Some((header, V2_FIXED_LEN + body_len)))
}

/// Reads two addresses of `N` bytes, and then their ports.
fn endpoints<const N: usize>(body: &[u8]) -> Result<ProxyHeader, UnexpectedEnd>
where
    IpAddr: From<[u8; N]>,
{
    let mut body = Reader::new(body);
    let (source, destination) = (body.array::<N>()?, body.array::<N>()?);
    Ok(ProxyHeader::Proxied { source: (source, body.u16()?).into(), destination: (destination, body.u16()?).into() })
}

#[cfg(test)]
mod tests;
