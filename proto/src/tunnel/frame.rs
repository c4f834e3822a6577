//! Framing for tunnel streams (`Channel::Checked`). The end of the stream is marked and acknowledged, so that a complete stream
//! can be told from one that was cut (`tunnels.md` section 2).

/// The length of a [`Header`]: type 1, big-endian payload length 2.
pub const HEADER_LEN: usize = 3;

/// The longest reason in a [`Kind::Reset`] frame.
pub const REASON_LEN_MAX: usize = 1024;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Stream data. An empty frame is a keepalive.
    Data = 0,
    /// The sender has no more data.
    End = 1,
    /// The sender has received [`Self::End`], and has delivered everything before it.
    Ack = 2,
    /// The stream has failed. The payload is the reason, in UTF-8.
    Reset = 3,
}

/// What precedes each payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The type of the frame.
    pub kind: Kind,
    /// The length of its payload.
    pub len: u16,
}

impl Header {
    /// Returns the wire format.
    #[must_use]
    pub const fn encode(self) -> [u8; HEADER_LEN] {
        let [high, low] = self.len.to_be_bytes();
        [self.kind as u8, high, low]
    }

    /// Returns `None` if the type is unknown, or the length is invalid for it.
    #[must_use]
    pub fn decode([kind, high, low]: [u8; HEADER_LEN]) -> Option<Self> {
        let len = u16::from_be_bytes([high, low]);
        let kind = match (kind, usize::from(len)) {
            (0, _) => Kind::Data,
            (1, 0) => Kind::End,
            (2, 0) => Kind::Ack,
            (3, ..=REASON_LEN_MAX) => Kind::Reset,
            _ => return None,
        };
        Some(Self { kind, len })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_header_has_one_encoding(kind in 0..6_u8, len in prop_oneof![Just(0), any::<u16>()]) {
            let bytes = [kind, (len >> 8) as u8, len as u8];
            let is_valid = kind == 0 || (kind <= 3 && len == 0) || (kind == 3 && usize::from(len) <= REASON_LEN_MAX);
            prop_assert_eq!(Header::decode(bytes).map(Header::encode), is_valid.then_some(bytes));
        }
    }
}
