//! How a cloud machine proves which SSH host key is its own. It generates the key at its first boot, so the key cannot be known
//! in advance. The proof uses the machine's nonce, or later the mesh key, which an impostor does not know.

use causeway_proto::enrolment::Proof;
use serde::{Deserialize, Serialize};

/// A host key with its proof. It contains no secrets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Voucher {
    host_key: String,
    proof: [u8; 32],
}

impl Voucher {
    /// Creates the voucher for the key in `public`, the text of a `.pub` file.
    #[must_use]
    pub(crate) fn new(secret: &[u8; 32], name: &str, public: &str) -> Self {
        let host_key = one_line(public);
        Self { proof: Proof::of_host_key(secret, name, &host_key).0, host_key }
    }

    /// The host key, if the proof is valid for the machine `name` under one of `secrets`.
    #[must_use]
    pub(crate) fn proven<'a>(&self, name: &str, mut secrets: impl Iterator<Item = &'a [u8; 32]>) -> Option<String> {
        let host_key = one_line(&self.host_key);
        secrets.any(|secret| Proof::of_host_key(secret, name, &host_key) == Proof(self.proof)).then_some(host_key)
    }
}

/// The key's type and data, without the comment.
fn one_line(public: &str) -> String {
    public.split_whitespace().take(2).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_voucher_is_good_for_one_key_name_and_secret() {
        let (secret, other) = ([1; 32], [2; 32]);
        let voucher = Voucher::new(&secret, "fra-1", "ssh-ed25519 AAAA root@fra-1\n");
        assert_eq!(voucher.proven("fra-1", [other, secret].iter()).as_deref(), Some("ssh-ed25519 AAAA"));
        assert_eq!(voucher.proven("fra-1", [other].iter()), None);
        assert_eq!(voucher.proven("fra-2", [secret].iter()), None);
        let passed_on = Voucher { host_key: "ssh-ed25519 BBBB".to_owned(), ..voucher };
        assert_eq!(passed_on.proven("fra-1", [secret].iter()), None);
    }
}
