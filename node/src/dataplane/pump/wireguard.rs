//! Classifies WireGuard packets by their type and length.

const TRANSPORT_DATA: [u8; 4] = [4, 0, 0, 0];
const KEEPALIVE_LEN: usize = 32;

/// Whether `payload` carries an IP packet.
pub(crate) fn is_tunnel_data(payload: &[u8]) -> bool {
    payload.len() > KEEPALIVE_LEN && payload.starts_with(&TRANSPORT_DATA)
}

/// Data of about a full MTU. Keystrokes, acknowledgements and audio are smaller.
pub(crate) fn is_bulk(payload: &[u8]) -> bool {
    (1_200..=9_000).contains(&payload.len()) && is_tunnel_data(payload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_wireguard_data_is_bulk() {
        let packet = |start: &[u8], len| [start, &vec![0; len - start.len()]].concat();
        assert!(is_bulk(&packet(&[4], 1_200)));
        for other in [packet(&[4], 1_184), packet(&[1], 1_348), packet("TS💬".as_bytes(), 1_400), packet(&[4], 65_536)] {
            assert!(!is_bulk(&other));
        }
    }
}
