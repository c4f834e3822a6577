//! Discovery of a direct path that bypasses the relay: the candidates that peers exchange, and the probes that test them.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use blake2::Blake2bMac;
use blake2::digest::consts::U16;
use blake2::digest::{FixedOutput, KeyInit, Update};
use rand::RngCore;
use subtle::ConstantTimeEq;

use super::id::{CONNECTION_ID_LEN, ConnectionId};
use crate::codec::{Reader, UnexpectedEnd};

/// Maximum number of addresses that a peer advertises.
pub const ADDRESSES_MAX: usize = 8;
/// Maximum number of IDs that a peer advertises, enough for all that its newest connections use.
pub const IDS_MAX: usize = 64;
/// Longest [`Reach`] on the wire.
pub const REACH_LEN_MAX: usize = KEY_LEN + 2 + ADDRESSES_MAX * ADDRESS_LEN + IDS_MAX * CONNECTION_ID_LEN;
/// Length of a probe datagram.
pub const PROBE_LEN: usize = 1 + NONCE_LEN + PROOF_LEN;

const KEY_LEN: usize = 32;
const ADDRESS_LEN: usize = 18;
const NONCE_LEN: usize = 8;
const PROOF_LEN: usize = 16;

/// The lowest port that may be probed. Peers do not use lower ports, but many services that respond to any sender do.
const PORT_MIN: u16 = 1024;

/// How to reach a peer directly. The peer sends this to the other end over their connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reach {
    /// The key that authenticates probes to this peer.
    pub key: ProbeKey,
    /// Candidate addresses.
    pub addresses: Vec<SocketAddr>,
    /// The connection IDs that belong to this peer.
    pub ids: Vec<ConnectionId>,
}

impl Reach {
    /// Creates the message, truncating the addresses and IDs to their limits.
    #[must_use]
    pub fn new(key: ProbeKey, mut addresses: Vec<SocketAddr>, mut ids: Vec<ConnectionId>) -> Self {
        addresses.truncate(ADDRESSES_MAX);
        ids.truncate(IDS_MAX);
        Self { key, addresses, ids }
    }

    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.key.0.to_vec();
        let count = |len: usize| u8::try_from(len).unwrap_or(u8::MAX);
        bytes.push(count(self.addresses.len()));
        for address in &self.addresses {
            let ip = match address.ip() {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            };
            bytes.extend(ip.octets());
            bytes.extend(address.port().to_be_bytes());
        }
        bytes.push(count(self.ids.len()));
        bytes.extend(self.ids.iter().flat_map(|id| *id.as_bytes()));
        bytes
    }

    /// Decodes the message. Ignores trailing bytes, and addresses or IDs beyond the limits.
    ///
    /// # Errors
    /// [`UnexpectedEnd`].
    pub fn decode(bytes: &[u8]) -> Result<Self, UnexpectedEnd> {
        let mut reader = Reader::new(bytes);
        let key = ProbeKey(reader.array()?);
        let addresses: Result<Vec<_>, _> = (0..reader.u8()?).map(|_| reader.address()).collect();
        let ids: Result<Vec<_>, _> = (0..reader.u8()?).map(|_| reader.array().map(ConnectionId::from_bytes)).collect();
        Ok(Self::new(key, addresses?.into_iter().flatten().collect(), ids?))
    }
}

/// Returns whether `address`, advertised by a peer connected through `relay`, may be probed. Rejects ports below 1024, multicast,
/// broadcast, unspecified and link-local addresses, and the relay itself. Loopback is allowed only if the relay is on loopback
/// too.
#[must_use]
pub fn may_be_peer(address: SocketAddr, relay: SocketAddr) -> bool {
    let (ip, relay_ip) = (address.ip().to_canonical(), relay.ip().to_canonical());
    let is_host = match ip {
        IpAddr::V4(ip) => !(ip.octets()[0] == 0 || ip.octets()[0] >= 224 || ip.is_link_local()),
        IpAddr::V6(ip) => !(ip.is_unspecified() || ip.is_multicast() || ip.is_unicast_link_local()),
    };
    let is_relay = (ip, address.port()) == (relay_ip, relay.port());
    is_host && !is_relay && address.port() >= PORT_MIN && (!ip.is_loopback() || relay_ip.is_loopback())
}

/// The key with which a peer authenticates path probes. `Debug` is redacted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ProbeKey([u8; KEY_LEN]);

impl fmt::Debug for ProbeKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProbeKey(redacted)")
    }
}

/// A path probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Requests a response with the same nonce, sent to the probe's source address.
    Ask([u8; NONCE_LEN]),
    /// The response to a request.
    Answer([u8; NONCE_LEN]),
}

impl ProbeKey {
    /// Generates a random key.
    #[must_use]
    pub fn generate() -> Self {
        let mut bytes = [0; KEY_LEN];
        rand::rng().fill_bytes(&mut bytes);
        Self(bytes)
    }

    /// Encodes a probe for the peer that advertised this key. It is not a valid QUIC packet.
    #[must_use]
    pub fn seal(&self, probe: Probe) -> [u8; PROBE_LEN] {
        let (kind, nonce) = match probe {
            Probe::Ask(nonce) => (1, nonce),
            Probe::Answer(nonce) => (2, nonce),
        };
        let mut datagram = [0; PROBE_LEN];
        datagram[0] = kind;
        datagram[1..=NONCE_LEN].copy_from_slice(&nonce);
        let proof = self.proof(&datagram[..=NONCE_LEN]);
        datagram[1 + NONCE_LEN..].copy_from_slice(&proof);
        datagram
    }

    /// Decodes a probe authenticated with this key. Returns `None` for any other datagram.
    #[must_use]
    pub fn open(&self, datagram: &[u8]) -> Option<Probe> {
        let (said, proof) = datagram.split_at_checked(1 + NONCE_LEN)?;
        let nonce = said[1..].try_into().ok()?;
        let probe = match said[0] {
            1 => Probe::Ask(nonce),
            2 => Probe::Answer(nonce),
            _ => return None,
        };
        bool::from(self.proof(said).ct_eq(proof)).then_some(probe)
    }

    fn proof(&self, said: &[u8]) -> [u8; PROOF_LEN] {
        // Cannot fail: BLAKE2b accepts keys of this length.
        let Ok(mut hash) = Blake2bMac::<U16>::new_from_slice(&self.0) else { unreachable!("a key of {KEY_LEN} bytes") };
        hash.update(said);
        hash.finalize_fixed().into()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::quicpipe::{Unroutable, destination};

    #[test]
    fn paths_are_tried_only_where_a_program_may_be() {
        let relay = "198.51.100.1:7443".parse().expect("an address");
        let here = "[::ffff:127.0.0.1]:7443".parse().expect("an address");
        for (address, by_relay, by_relay_here) in [
            ("192.0.2.1:40000", true, true),
            ("10.0.0.1:40000", true, true),
            ("[::ffff:10.0.0.1]:40000", true, true),
            ("[2001:db8::1]:40000", true, true),
            ("127.0.0.1:40000", false, true),
            ("[::1]:40000", false, true),
            ("192.0.2.1:53", false, false),
            ("192.0.2.1:0", false, false),
            ("0.0.0.0:40000", false, false),
            ("[::]:40000", false, false),
            ("224.0.0.251:5353", false, false),
            ("[ff02::fb]:5353", false, false),
            ("255.255.255.255:40000", false, false),
            ("169.254.169.254:40000", false, false),
            ("[fe80::1]:40000", false, false),
            ("198.51.100.1:7443", false, true),
            ("127.0.0.1:7443", false, false),
        ] {
            let address = address.parse().expect("an address");
            assert_eq!([relay, here].map(|relay| may_be_peer(address, relay)), [by_relay, by_relay_here], "{address}");
        }
    }

    #[test]
    fn a_datagram_that_tries_a_path_is_known_by_who_told_the_key_and_is_no_quic() {
        let (own, other) = (ProbeKey::generate(), ProbeKey::generate());
        for probe in [Probe::Ask([7; 8]), Probe::Answer([7; 8])] {
            let mut datagram = own.seal(probe);
            assert_eq!((own.open(&datagram), other.open(&datagram)), (Some(probe), None));
            assert_eq!(destination(&datagram), Err(Unroutable::Malformed));
            assert_eq!(own.open(&datagram[..PROBE_LEN - 1]), None);
            // A reflected request is not a valid response.
            datagram[0] ^= 3;
            assert_eq!(own.open(&datagram), None);
        }
    }

    proptest! {
        #[test]
        fn what_a_peer_tells_reads_as_it_was_written(
            addresses in prop::collection::vec(any::<(u32, u16)>(), 0..12),
            ids in prop::collection::vec(any::<[u8; 12]>(), 0..80),
        ) {
            let addresses: Vec<SocketAddr> = addresses.into_iter().map(|(ip, port)| (std::net::Ipv4Addr::from(ip | 1), port).into()).collect();
            let reach = Reach::new(ProbeKey::generate(), addresses, ids.into_iter().map(ConnectionId::from_bytes).collect());
            let bytes = reach.encode();
            prop_assert!(bytes.len() <= REACH_LEN_MAX);
            prop_assert_eq!(Reach::decode(&bytes), Ok(reach));
            prop_assert!(Reach::decode(&bytes[..bytes.len() - 1]).is_err());
        }

        #[test]
        fn any_bytes_try_no_path(bytes: Vec<u8>) {
            prop_assert_eq!(ProbeKey::generate().open(&bytes), None);
        }
    }
}
