//! Authorises registrations: checks credentials, the request rate and the peer's address.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use causeway_client::is_private;
use causeway_proto::network::DEFAULT_NETWORK;
use causeway_proto::quicpipe::mesh::NameId;
use causeway_proto::quicpipe::token::{Claims, Signed, TokenError};

use super::budget::{Rates, TenantLimits};
use super::certificate::{self, CertificateError};
use super::peer::{Grant, PeerAddress};
use crate::dataplane::limits::bucket::Rate;
use crate::dataplane::limits::buckets::Buckets;

/// Longest lifetime of a registration without a new request, even if its token is valid for longer.
const LIFE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Maximum registrations without a credential from one address.
const ANONYMOUS_REGISTRATIONS: usize = 4;

/// Maximum registrations of one subject, unless its token sets a limit.
const REGISTRATIONS: usize = 100;

/// Request rate limit for one subject. A peer that moves needs one or two requests.
const REQUESTS: Rate = Rate { per_second: 10, burst: 20 };

/// Why a registration request is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denied {
    #[error("authentication required: send a token (`Authorization: Bearer …`) or a client certificate from a trusted CA")]
    NoToken,
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("the token's signature matches no key in `quicpipe.token_keys`")]
    Forged,
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error("the token or certificate has expired")]
    Expired,
    #[error("rate limit exceeded: at most {} requests per second", REQUESTS.per_second)]
    TooOften,
}

/// The permissions of an authorised request.
#[derive(Clone, Debug)]
pub(super) struct Allowed {
    pub(super) grant: Grant,
    pub(super) is_anonymous: bool,
}

/// The credentials and source address of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credentials<'a> {
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<&'a str>,
    /// The client certificate, which TLS has verified.
    pub(super) certificate: Option<&'a [u8]>,
    pub(super) source: IpAddr,
}

/// Checks tokens.
#[derive(Clone, Debug)]
pub(crate) struct TokenKeys {
    keys: Vec<UnparsedPublicKey<[u8; 32]>>,
    allow_anonymous: bool,
}

impl TokenKeys {
    pub(super) fn new(keys: &[[u8; 32]], allow_anonymous: bool) -> Self {
        Self { keys: keys.iter().map(|key| UnparsedPublicKey::new(&ED25519, *key)).collect(), allow_anonymous }
    }

    /// Returns the remaining lifetime of `token`. A token with rate limits counts as invalid, because only quicpipe
    /// enforces them.
    #[must_use]
    pub(crate) fn life_without_limits(&self, token: &str, date: SystemTime) -> Option<Duration> {
        let claims = self.signed(token).ok()?;
        let rates = [claims.max_pps.map(u64::from), claims.max_bps, claims.tenant_pps, claims.tenant_bps];
        life(&claims, date).ok().filter(|_| rates.iter().all(Option::is_none))
    }

    /// The tenant and the subject of a token.
    pub(crate) fn holder(&self, token: &str) -> Option<(String, String)> {
        self.signed(token).ok().map(|claims| (claims.tenant, claims.sub))
    }

    /// Returns the claims of a token if one of the configured keys has signed it.
    fn signed(&self, token: &str) -> Result<Claims, Denied> {
        let Signed { message, signature, claims } = Signed::parse(token)?;
        let is_known = self.keys.iter().any(|key| key.verify(message.as_bytes(), &signature).is_ok());
        if is_known { Ok(claims) } else { Err(Denied::Forged) }
    }
}

fn life(claims: &Claims, date: SystemTime) -> Result<Duration, Denied> {
    let date = date.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    Duration::from_secs(claims.exp).checked_sub(date).filter(|left| !left.is_zero()).ok_or(Denied::Expired)
}

/// Checks tokens and certificates.
#[derive(Debug)]
pub(super) struct Grants {
    tokens: TokenKeys,
    requests: Buckets<Arc<str>>,
}

impl Grants {
    pub(super) fn new(tokens: TokenKeys) -> Self {
        Self { tokens, requests: Buckets::new(REQUESTS) }
    }

    pub(super) fn check(&self, shown: &Credentials<'_>, now: Instant, date: SystemTime) -> Result<Allowed, Denied> {
        let allowed = self.identify(shown, now, date)?;
        let is_in_time = self.requests.take(Arc::clone(&allowed.grant.subject), now);
        if is_in_time { Ok(allowed) } else { Err(Denied::TooOften) }
    }

    fn identify(&self, shown: &Credentials<'_>, now: Instant, date: SystemTime) -> Result<Allowed, Denied> {
        let token = shown.authorization.and_then(|value| {
            let (scheme, token) = value.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
        });
        let claims = match (token, shown.certificate) {
            (Some(token), _) => self.tokens.signed(token)?,
            (None, Some(certificate)) => certificate::claims(certificate)?,
            (None, None) if self.tokens.allow_anonymous => return Ok(anonymous(shown.source, now)),
            (None, None) => return Err(Denied::NoToken),
        };
        let left = life(&claims, date)?;
        let grant = Grant {
            subject: claims.sub.into(),
            tenant: NameId::of(&claims.tenant),
            network: claims.tenant.as_str().into(),
            peers: claims.peers.iter().map(|tenant| NameId::of(tenant)).collect(),
            until: now + left.min(LIFE_MAX),
            registrations: claims.max_regs.map_or(REGISTRATIONS, |most| most as usize),
            rates: Rates { packets: claims.max_pps.unwrap_or(0).into(), bytes: claims.max_bps.unwrap_or(0) },
            tenant_limits: TenantLimits {
                registrations: claims.tenant_regs.map(|most| most as usize),
                packets: claims.tenant_pps,
                bytes: claims.tenant_bps,
            },
            open_ingress: claims.open_ingress,
        };
        Ok(Allowed { grant, is_anonymous: false })
    }
}

fn anonymous(source: IpAddr, now: Instant) -> Allowed {
    let grant = Grant {
        // Token issuers are trusted not to sign tokens for this subject or tenant.
        subject: format!("anonymous at {}", source.to_canonical()).into(),
        tenant: NameId::of("anonymous"),
        network: DEFAULT_NETWORK.into(),
        peers: Arc::new([]),
        until: now + LIFE_MAX,
        registrations: ANONYMOUS_REGISTRATIONS,
        rates: Rates::default(),
        tenant_limits: TenantLimits::default(),
        open_ingress: false,
    };
    Allowed { grant, is_anonymous: true }
}

/// Whether the relay may send packets to this address. Multicast, broadcast and unspecified addresses are refused, as
/// is the relay's own `port`. Private addresses require `allow_private`.
pub(super) fn is_reachable(peer: PeerAddress, port: u16, allow_private: bool) -> bool {
    let ip = peer.address.ip().to_canonical();
    let is_group = ip.is_multicast() || matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
    let is_own = peer.address.port() == port && (ip.is_loopback() || peer.ours.is_some_and(|ours| ours.to_canonical() == ip));
    peer.address.port() != 0 && !ip.is_unspecified() && !is_group && !is_own && (allow_private || !is_private(ip))
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
    use causeway_proto::quicpipe::mesh::NameId;
    use causeway_proto::quicpipe::token::issue;

    use super::*;

    const SOURCE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));

    #[test]
    fn a_token_is_taken_if_it_is_signed_and_in_time() {
        let signer = Ed25519KeyPair::generate().expect("a key pair");
        let settings =
            |allow_anonymous| TokenKeys::new(&[signer.public_key().as_ref().try_into().expect("32 bytes")], allow_anonymous);
        let grants = Grants::new(settings(false));
        let (now, date) = (Instant::now(), SystemTime::UNIX_EPOCH + Duration::from_secs(100));
        let claims = |exp| {
            let mut claims = Claims::new("a", exp);
            (claims.tenant, claims.max_regs, claims.max_bps) = ("t".into(), Some(3), Some(7));
            claims
        };
        let sign = |message: &[u8]| signer.sign(message).as_ref().try_into().expect("64 bytes");
        let nothing = Credentials { authorization: None, certificate: None, source: SOURCE };
        let check =
            |token: &str| grants.check(&Credentials { authorization: Some(&format!("Bearer {token}")), ..nothing }, now, date);

        let good = issue(&claims(101), sign);
        let Allowed { grant, is_anonymous } = check(&good).expect("allowed");
        assert_eq!((&*grant.subject, grant.tenant, grant.registrations, grant.rates.bytes), ("a", NameId::of("t"), 3, 7));
        assert_eq!((grant.until, is_anonymous), (now + Duration::from_secs(1), false));

        let over_tcp = |claims: &Claims| grants.tokens.life_without_limits(&issue(claims, sign), date);
        assert_eq!(
            [&Claims::new("a", 101), &Claims::new("a", 100), &claims(101)].map(over_tcp),
            [Some(Duration::from_secs(1)), None, None]
        );

        assert_eq!(check(&issue(&claims(100), sign)).expect_err("expired"), Denied::Expired);
        assert_eq!(check(&issue(&claims(101), |_| [0; 64])).expect_err("forged"), Denied::Forged);
        assert_eq!(check("x").expect_err("none"), Denied::Token(TokenError::Form));
        assert_eq!(grants.check(&nothing, now, date).expect_err("nothing"), Denied::NoToken);
        assert!(Grants::new(settings(true)).check(&nothing, now, date).expect("allowed").is_anonymous);

        // A certificate's expiry limits the grant, and a token takes precedence over a certificate.
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, "b");
        params.not_after = (date + Duration::from_secs(5)).into();
        let certificate = params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("a certificate");
        let shown = Credentials { certificate: Some(certificate.der()), ..nothing };
        let subject = |shown: &Credentials<'_>, date| grants.check(shown, now, date).map(|allowed| allowed.grant.subject);
        let Allowed { grant, is_anonymous } = grants.check(&shown, now, date).expect("allowed");
        assert_eq!((&*grant.subject, grant.until, is_anonymous), ("b", now + Duration::from_secs(5), false));
        assert_eq!(subject(&shown, date + Duration::from_secs(5)), Err(Denied::Expired));
        assert_eq!(subject(&Credentials { authorization: Some(&format!("Bearer {good}")), ..shown }, date), Ok("a".into()));

        let refused = (0..REQUESTS.burst).find_map(|_| check(&good).err());
        assert_eq!(refused, Some(Denied::TooOften));
    }

    #[test]
    fn packets_go_neither_to_a_crowd_nor_to_the_relay_itself() {
        let ours = Some("198.51.100.1".parse().expect("an address"));
        for (peer, with_private, without) in [
            ("192.0.2.1:5", true, true),
            ("[2001:db8::1]:5", true, true),
            ("10.0.0.1:5", true, false),
            ("[::ffff:10.0.0.1]:5", true, false),
            ("127.0.0.1:5", true, false),
            ("[fd00::1]:5", true, false),
            ("192.0.2.1:0", false, false),
            ("0.0.0.0:5", false, false),
            ("224.0.0.1:5", false, false),
            ("255.255.255.255:5", false, false),
            ("127.0.0.1:7443", false, false),
            ("[::ffff:198.51.100.1]:7443", false, false),
        ] {
            let peer = PeerAddress { address: peer.parse().expect("an address"), ours };
            assert_eq!([true, false].map(|private| is_reachable(peer, 7443, private)), [with_private, without], "{peer:?}");
        }
    }
}
