//! Offers ring's AES-GCM to rustls as TLS 1.3 cipher suites.
//!
//! rustls has these suites behind its `ring` feature. But with two providers enabled, `ClientConfig::builder()` panics, and
//! Cargo would enable both in every program that embeds a node.

use std::sync::LazyLock;

use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::CipherSuiteCommon;
use rustls::crypto::aws_lc_rs::cipher_suite::{TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384};
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter, Nonce, OutboundOpaqueMessage,
    OutboundPlainMessage, PrefixedPayload, Tls13AeadAlgorithm, UnsupportedOperationError, make_tls13_aad,
};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, SupportedCipherSuite, Tls13CipherSuite};

static AES_128: Algorithm = Algorithm(&aead::AES_128_GCM);
static AES_256: Algorithm = Algorithm(&aead::AES_256_GCM);
static SUITES: LazyLock<[Tls13CipherSuite; 2]> =
    LazyLock::new(|| [with_algorithm(TLS13_AES_128_GCM_SHA256, &AES_128), with_algorithm(TLS13_AES_256_GCM_SHA384, &AES_256)]);

/// Returns ring's version of `suite` if there is one, and otherwise `suite`.
pub(super) fn replace(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    SUITES.iter().find(|ours| ours.common.suite == suite.suite()).map_or(suite, SupportedCipherSuite::Tls13)
}

fn with_algorithm(suite: SupportedCipherSuite, algorithm: &'static Algorithm) -> Tls13CipherSuite {
    let suite = suite.tls13().expect("it is a TLS 1.3 suite");
    Tls13CipherSuite { common: CipherSuiteCommon { ..suite.common }, aead_alg: algorithm, ..*suite }
}

struct Algorithm(&'static aead::Algorithm);

impl Algorithm {
    fn key(&self, key: &AeadKey, iv: Iv) -> Box<TrafficKey> {
        let key = UnboundKey::new(self.0, key.as_ref()).expect("rustls derives keys of `key_len` bytes");
        Box::new(TrafficKey { key: LessSafeKey::new(key), iv })
    }
}

impl Tls13AeadAlgorithm for Algorithm {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        self.key(&key, iv)
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        self.key(&key, iv)
    }

    fn key_len(&self) -> usize {
        self.0.key_len()
    }

    fn extract_keys(&self, _: AeadKey, _: Iv) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        Err(UnsupportedOperationError)
    }
}

/// The key for one direction of a connection. rustls counts the records, and updates the key before its usage limit.
struct TrafficKey {
    key: LessSafeKey,
    iv: Iv,
}

impl TrafficKey {
    fn nonce(&self, sequence: u64) -> aead::Nonce {
        aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, sequence).0)
    }
}

impl MessageEncrypter for TrafficKey {
    fn encrypt(&mut self, message: OutboundPlainMessage<'_>, sequence: u64) -> Result<OutboundOpaqueMessage, Error> {
        let len = self.encrypted_payload_len(message.payload.len());
        let mut record = PrefixedPayload::with_capacity(len);
        record.extend_from_chunks(&message.payload);
        record.extend_from_slice(&[message.typ.into()]);
        let header = Aad::from(make_tls13_aad(len));
        self.key.seal_in_place_append_tag(self.nonce(sequence), header, &mut record).map_err(|_| Error::EncryptError)?;
        // RFC 8446 section 5.2 fixes the outer type and version.
        Ok(OutboundOpaqueMessage::new(ContentType::ApplicationData, ProtocolVersion::TLSv1_2, record))
    }

    fn encrypted_payload_len(&self, payload_len: usize) -> usize {
        // One byte is the content type.
        payload_len + 1 + self.key.algorithm().tag_len()
    }
}

impl MessageDecrypter for TrafficKey {
    fn decrypt<'a>(&mut self, mut record: InboundOpaqueMessage<'a>, sequence: u64) -> Result<InboundPlainMessage<'a>, Error> {
        let header = Aad::from(make_tls13_aad(record.payload.len()));
        let len =
            self.key.open_in_place(self.nonce(sequence), header, &mut record.payload).map_err(|_| Error::DecryptError)?.len();
        record.payload.truncate(len);
        record.into_tls13_unpadded_message()
    }
}
