//! Chooses the library that encrypts TLS records fastest on this CPU.
//!
//! AWS-LC uses the vector AES instructions (VAES) only together with AVX-512. ring also uses them with AVX2, which is all that
//! AMD's Zen 3 and Intel's desktop CPUs have. Key exchange, signatures and TLS 1.2 always come from AWS-LC.

mod ring_gcm;

use std::sync::LazyLock;

use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// The environment variable that overrides the choice of library, to compare both on one machine.
const VARIABLE: &str = "CAUSEWAY_AES_GCM";

static CHOSEN: LazyLock<Library> = LazyLock::new(|| Library::requested().unwrap_or_else(|| Cpu::detect().fastest_library()));

/// The rustls crypto provider for connections that carry packets.
#[must_use]
pub fn tls_provider() -> CryptoProvider {
    CHOSEN.provider()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Library {
    AwsLc,
    Ring,
}

impl Library {
    fn requested() -> Option<Self> {
        let value = std::env::var_os(VARIABLE)?;
        match value.to_str() {
            Some("aws-lc") => Some(Self::AwsLc),
            Some("ring") => Some(Self::Ring),
            _ => {
                tracing::warn!(?value, "ignoring {VARIABLE}: it must be `aws-lc` or `ring`");
                None
            }
        }
    }

    fn provider(self) -> CryptoProvider {
        let mut provider = aws_lc_rs::default_provider();
        if self == Self::Ring {
            provider.cipher_suites = provider.cipher_suites.into_iter().map(ring_gcm::replace).collect();
        }
        provider
    }
}

/// The features that each library requires for its vector code.
#[derive(Clone, Copy, Debug)]
struct Cpu {
    has_vaes: bool,
    has_avx512: bool,
}

impl Cpu {
    #[cfg(target_arch = "x86_64")]
    fn detect() -> Self {
        use std::is_x86_feature_detected as has;
        Self {
            has_vaes: has!("avx2") && has!("vaes") && has!("vpclmulqdq"),
            has_avx512: has!("avx512f") && has!("avx512dq") && has!("avx512bw") && has!("avx512vl"),
        }
    }

    #[cfg(not(target_arch = "x86_64"))]
    const fn detect() -> Self {
        Self { has_vaes: false, has_avx512: false }
    }

    const fn fastest_library(self) -> Library {
        if self.has_vaes && !self.has_avx512 { Library::Ring } else { Library::AwsLc }
    }
}

#[cfg(test)]
mod tests;
