//! Parses a list of address overrides. `node/src/app/fuzz.rs` includes this file, so it uses only `std`.

/// A host and a port.
pub(super) type Place = (String, u16);

/// Parses comma-separated `HOST:PORT=HOST:PORT` pairs. The error is the first part that is no such pair.
pub(super) fn parse(text: &str) -> Result<Vec<[Place; 2]>, &str> {
    text.split(',').filter(|part| !part.trim().is_empty()).map(|part| parse_pair(part).ok_or(part)).collect()
}

fn parse_pair(text: &str) -> Option<[Place; 2]> {
    let (public, direct) = text.split_once('=')?;
    Some([parse_place(public)?, parse_place(direct)?])
}

fn parse_place(text: &str) -> Option<Place> {
    let (host, port) = text.trim().rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let is_valid = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c));
    Some((host.to_owned(), port.parse().ok().filter(|port| is_valid && *port != 0)?))
}
