//! SHA-256 of the transferred data. Hashing limits the speed of a transfer, so this uses AWS-LC, which has assembly code even for
//! processors without SHA instructions.

use aws_lc_rs::digest::{Context, SHA256};

pub(super) type Hash = [u8; 32];

#[derive(Clone)]
pub(super) struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl Hasher {
    pub(super) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The hash of the bytes so far.
    pub(super) fn hash(&self) -> Hash {
        let digest = self.0.clone().finish();
        std::array::from_fn(|at| digest.as_ref()[at])
    }
}
