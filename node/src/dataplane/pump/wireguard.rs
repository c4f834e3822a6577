//! Classifies WireGuard packets by their type and length.

const TRANSPORT_DATA: [u8; 4] = [4, 0, 0, 0];
const KEEPALIVE_LEN: usize = 32;

/// Whether `payload` carries an IP packet.
pub(crate) fn is_tunnel_data(payload: &[u8]) -> bool {
    payload.len() > KEEPALIVE_LEN && payload.starts_with(&TRANSPORT_DATA)
}

/// The size class of a bulk packet. Keystrokes, acknowledgements and audio are smaller, and have none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BulkSize {
    /// A video call, or a transfer over QUIC or with a reduced MSS.
    Reduced,
    /// Fills Tailscale's MTU of 1,280 bytes, or a larger one.
    Full,
}

impl BulkSize {
    pub(crate) fn of(payload: &[u8]) -> Option<Self> {
        let size = match payload.len() {
            1_200..1_312 => Self::Reduced,
            1_312..=9_000 => Self::Full,
            _ => return None,
        };
        is_tunnel_data(payload).then_some(size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_wireguard_data_is_bulk() {
        let packet = |start: &[u8], len| [start, &vec![0; len - start.len()]].concat();
        assert_eq!(BulkSize::of(&packet(&[4], 1_312)), Some(BulkSize::Full));
        assert_eq!(BulkSize::of(&packet(&[4], 1_296)), Some(BulkSize::Reduced));
        for other in [packet(&[4], 1_184), packet(&[1], 1_348), packet("TS💬".as_bytes(), 1_400), packet(&[4], 65_536)] {
            assert_eq!(BulkSize::of(&other), None);
        }
    }
}
