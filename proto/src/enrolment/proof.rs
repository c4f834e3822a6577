//! Proofs bound to one TLS connection, so that a man in the middle cannot relay them.

use std::fmt;

use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::{Incarnation, Nonce};
use crate::key::MeshKey;

/// Domain separator from other uses of the same secrets.
const LABEL: &[u8] = b"causeway-enrol/1 ";

/// The channel binding (RFC 9266): a TLS exporter value known only to the two ends of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Binding(pub [u8; 32]);

impl Binding {
    /// The exporter's label; there is no context.
    pub const EXPORTER_LABEL: &'static [u8] = b"EXPORTER-Channel-Binding";
}

impl fmt::Debug for Binding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Binding(redacted)")
    }
}

/// A proof of knowledge of a secret. Compared in constant time.
#[derive(Debug, Clone, Copy)]
pub struct Proof(pub [u8; 32]);

impl PartialEq for Proof {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for Proof {}

impl Proof {
    /// Proves that the machine `name`, which knows `secret` (its nonce, later the mesh key), has this SSH key. The proof needs no
    /// channel binding, because an attacker who relays it still lacks the private key.
    #[must_use]
    pub fn of_host_key(secret: &[u8; 32], name: &str, host_key: &str) -> Self {
        Prover { binding: Binding(Sha256::digest(host_key).into()), name }.prove(secret, b"host-key", &[])
    }
}

/// Creates the proofs for one connection and machine. Each proof includes its role, so that it cannot be reflected.
#[derive(Debug, Clone, Copy)]
pub struct Prover<'a> {
    /// The connection.
    pub binding: Binding,
    /// The machine's name.
    pub name: &'a str,
}

impl Prover<'_> {
    /// Proves that an operator knows the machine's nonce.
    #[must_use]
    pub fn operator(&self, nonce: &Nonce) -> Proof {
        self.prove(nonce.expose_bytes(), b"operator", &[])
    }

    /// Proves that the waiting machine knows its nonce.
    #[must_use]
    pub fn machine(&self, nonce: &Nonce) -> Proof {
        self.prove(nonce.expose_bytes(), b"machine", &[])
    }

    /// Proves that an operator knows the mesh key.
    #[must_use]
    pub fn holder(&self, key: &MeshKey) -> Proof {
        self.prove(key.expose_bytes(), b"holder", &[])
    }

    /// Proves that the machine has the mesh key, and states the nonce with which it enrolled.
    #[must_use]
    pub fn enrolled(&self, key: &MeshKey, incarnation: Incarnation) -> Proof {
        self.prove(key.expose_bytes(), b"enrolled", &incarnation.0)
    }

    /// Proves that a node has the hash of a token's secret.
    #[doc(hidden)]
    #[must_use]
    pub fn issuer(&self, secret_hash: &[u8; 32]) -> Proof {
        self.prove(secret_hash, b"issuer", &[])
    }

    fn prove(&self, secret: &[u8; 32], role: &[u8], about: &[u8]) -> Proof {
        let mut mac = <Hmac<Sha256> as Mac>::new_from_slice(secret).expect("HMAC takes keys of any length");
        // The input is unambiguous: each role fixes the length of `about`, and the name comes last.
        [LABEL, role, b" ", &self.binding.0, about, self.name.as_bytes()].iter().for_each(|part| mac.update(part));
        Proof(mac.finalize().into_bytes().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_good_for_one_connection_role_name_and_secret() {
        let (nonce, other) = (Nonce::from_bytes([1; 32]), Nonce::from_bytes([2; 32]));
        let here = Prover { binding: Binding([3; 32]), name: "fra-1" };
        let proof = here.operator(&nonce);
        assert_eq!(proof, here.operator(&nonce));
        let elsewhere = Prover { binding: Binding([4; 32]), ..here };
        let namesake = Prover { name: "fra-2", ..here };
        let key = "01".repeat(32).parse().expect("a key");
        for wrong in [
            here.operator(&other),
            here.machine(&nonce),
            here.holder(&key),
            elsewhere.operator(&nonce),
            namesake.operator(&nonce),
        ] {
            assert_ne!(proof, wrong);
        }
        assert_ne!(here.enrolled(&key, Incarnation([1; 8])), here.enrolled(&key, Incarnation([2; 8])));
    }
}
