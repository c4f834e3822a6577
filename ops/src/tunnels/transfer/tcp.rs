//! Connects to the peer over TCP, with a tx3 stream through the relay's DERP port. Both ends derive the same identity from the
//! code.

use causeway_client::tx3::{Address, Identity, Options, Peer, Place, Stack};
use causeway_proto::derpmap::DERP_PORT_DEFAULT;
use causeway_proto::transfer::Relay;
use causeway_proto::transfer::code::RELAY_PORT_DEFAULT;
use rustls_pki_types::PrivatePkcs8KeyDer;
use zeroize::Zeroizing;

use crate::base::failure::Failure;

/// The name in the certificate of both ends.
pub(super) const NAME: &str = "causeway-send";

/// The ALPN name of a transfer, over TCP and QUIC.
pub(super) const ALPN: &str = "causeway-send/3";

/// Appended to the ALPN name if the sender can also be reached over QUIC.
pub(super) const OR_QUIC: &str = "+quic";

/// The byte that the receiver sends on the TCP connection once it has chosen TCP rather than QUIC.
pub(super) const CHOSEN: u8 = 1;

/// An Ed25519 key in PKCS #8 is this prefix and its 32 bytes.
const PKCS8_OF_ED25519: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// Derives the certificate and PKCS #8 key that both ends use from the transfer code's `proof`. Ed25519 signatures are
/// deterministic, so both ends get the same certificate.
pub(super) fn certificate(proof: &[u8; 32]) -> anyhow::Result<(rcgen::Certificate, Zeroizing<Vec<u8>>)> {
    let key = Zeroizing::new([&PKCS8_OF_ED25519[..], proof].concat());
    let pair = rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(&key[..]), &rcgen::PKCS_ED25519)?;
    Ok((rcgen::CertificateParams::new([NAME.to_owned()])?.self_signed(&pair)?, key))
}

/// A peer that accepts, and can reach, only the other end.
pub(super) fn peer(proof: &[u8; 32], options: Options) -> anyhow::Result<Peer> {
    let (certificate, key) = certificate(proof)?;
    let peer = Peer::new(Identity::from_der(certificate.der().to_vec(), key.to_vec())?)?;
    let digest = peer.digest();
    Ok(peer.admit([digest]).with_options(options))
}

/// The DERP ports of `relays`, without a digest. In other commands `HOST:PORT` names the DERP port, so that is tried too.
pub(super) fn address(relays: &[Relay]) -> Result<Address, Failure> {
    let is_ambiguous = |relay: &&Relay| relay.port != RELAY_PORT_DEFAULT && relay.derp_port == DERP_PORT_DEFAULT;
    let guessed = relays.iter().filter(is_ambiguous).map(|relay| (&relay.host, relay.port));
    let ports = guessed.chain(relays.iter().map(|relay| (&relay.host, relay.derp_port)));
    let places = ports.map(|(host, port)| Place::new(Stack::Relay, host, port));
    let address = places.collect::<Result<_, _>>().and_then(|places| Address::from_places(None, places));
    address.map_err(|error| Failure::Usage(format!("invalid relay: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends of different releases find each other by this digest, so an update of rcgen must not change it.
    #[test]
    fn the_digest_of_a_code_never_changes() {
        let digest = peer(&[7; 32], Options::default()).expect("a peer").digest();
        assert_eq!(digest.to_string(), "pQoAnxQmGqEQcyrXtWZ5IUR0-KmBR5MwWGckkY29KqU");
    }
}
