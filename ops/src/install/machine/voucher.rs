//! How a machine of a cloud shows which SSH key is its own. It makes that key at its first boot, so nobody can be told before; but it knows its nonce, and
//! later the mesh key, which whoever answers in its place does not.

use causeway_proto::enrolment::Proof;
use serde::{Deserialize, Serialize};

/// What the machine says. Nothing in it is secret.
#[derive(Debug, Serialize, Deserialize)]
pub struct Voucher {
    host_key: String,
    proof: [u8; 32],
}

impl Voucher {
    /// For the key in a `.pub` file's text.
    #[must_use]
    pub fn new(secret: &[u8; 32], name: &str, public: &str) -> Self {
        let host_key = one_line(public);
        Self { proof: Proof::of_host_key(secret, name, &host_key).0, host_key }
    }

    /// The key, if the machine of that name vouches for it by one of these secrets.
    #[must_use]
    pub fn proven<'a>(&self, name: &str, mut secrets: impl Iterator<Item = &'a [u8; 32]>) -> Option<String> {
        let host_key = one_line(&self.host_key);
        secrets.any(|secret| Proof::of_host_key(secret, name, &host_key) == Proof(self.proof)).then_some(host_key)
    }
}

/// Kind and key, without the comment.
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
