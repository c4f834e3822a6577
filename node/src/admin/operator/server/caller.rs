//! Identifies the sender of an operator request.

use std::sync::Arc;

use causeway_control::identity::Role;
use http::HeaderMap;
use http::header::USER_AGENT;

/// The most characters of a claimed name. With this limit, a caller's description still fits into a request that is forwarded
/// to another node.
const CLAIM_LEN_MAX: usize = 80;

/// The sender of a request, which is stored in the request's extensions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    /// The caller's role.
    pub role: Role,
    /// Whether the caller uses the Unix socket.
    pub local: bool,
    /// The local account, or the certificate's name and the remote address, for the audit log.
    pub who: Arc<str>,
}

impl Caller {
    /// The sender of `request`. An unknown sender is a viewer.
    #[must_use]
    pub(crate) fn of<T>(request: &tonic::Request<T>) -> Self {
        let unknown = || Self { role: Role::Viewer, local: false, who: "unknown".into() };
        request.extensions().get::<Self>().cloned().unwrap_or_else(unknown)
    }

    /// Appends the person's name that the caller sends in its user agent, marked as unverified. After sudo or SSH, only the
    /// caller knows who is behind the account.
    pub(super) fn with_claim(self, headers: &HeaderMap) -> Self {
        match headers.get(USER_AGENT).and_then(|user_agent| claim_in(user_agent.as_bytes())) {
            Some(claim) => Self { who: format!("{} (claimed: {claim:?})", self.who).into(), ..self },
            None => self,
        }
    }
}

/// The text of a comment `(caller: TEXT)` in a user agent, which every gRPC library can set for a whole channel.
fn claim_in(user_agent: &[u8]) -> Option<String> {
    let user_agent = String::from_utf8_lossy(user_agent);
    let (claim, _) = user_agent.split_once("(caller: ")?.1.split_once(')')?;
    (!claim.is_empty()).then(|| claim.chars().take(CLAIM_LEN_MAX).collect())
}

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz(data: &[u8]) {
    assert!(claim_in(data).is_none_or(|claim| claim.chars().count() <= CLAIM_LEN_MAX && !claim.contains(')')));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn who(user_agent: &str) -> String {
        let headers = HeaderMap::from_iter([(USER_AGENT, user_agent.parse().expect("a header"))]);
        Caller { role: Role::Operator, local: true, who: "uid 0".into() }.with_claim(&headers).who.to_string()
    }

    #[test]
    fn a_claim_is_marked_and_cannot_pass_for_a_verified_name() {
        assert_eq!(who("grpc-python/1.86.1 grpc-c/56.0.0 (linux; chttp2)"), "uid 0");
        assert_eq!(who("causeway (caller: alice via sudo) tonic/0.14.9"), r#"uid 0 (claimed: "alice via sudo")"#);
        assert_eq!(who(r#"(caller: x") with certificate "bob")"#), r#"uid 0 (claimed: "x\"")"#);
    }

    proptest! {
        #[test]
        fn a_claim_is_found_between_other_products(before in "[^(]*", claim in "[^)]{1,80}", after: String) {
            prop_assert_eq!(claim_in(format!("{before}(caller: {claim}){after}").as_bytes()), Some(claim));
        }
    }
}
