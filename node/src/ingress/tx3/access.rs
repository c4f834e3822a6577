//! Access control of the tx3 relay: who may register as a target, and who may reach one. Withdrawing a target's access also
//! closes its registration and its streams.

use std::collections::HashMap;
use std::time::Duration;

use causeway_client::tx3::{Admitted, CertDigest};
use causeway_control::{TunnelSettings, TunnelWatch};
use causeway_proto::tunnel::ticket::{SECRET_LEN, secret_hash};
use causeway_rpc::invitations::invitation_holder;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::metrics::Refused;
use crate::base::lifecycle::clock::{wall_clock, wall_clock_us};
use crate::ingress::quicpipe::TokenKeys;

/// Upper limit on the lifetime of a registration that a token authorises, even if the token is valid for longer.
const TOKEN_LIFE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Timers do not follow the wall clock, so an expiry is checked at least this often.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The port on which a connection arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Port {
    /// `tx3.listen`, which a firewall or an internal address may keep private.
    Listener,
    /// The DERP port, which is public.
    Derp,
}

/// What the configuration decides about access, apart from `tx3.allow`.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccessSettings {
    /// Whether `tx3.listen` is set.
    pub has_listener: bool,
    /// `tx3.on_derp_port`.
    pub on_derp_port: bool,
    /// Whether `[admission]` admits every DERP client.
    pub is_admission_open: bool,
    /// Verifies quicpipe tokens. Set if quicpipe is enabled, so that its users can also send files over TCP.
    pub tokens: Option<TokenKeys>,
}

/// The targets that may register without an invitation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Allow {
    /// Those of `tx3.allow`.
    Chosen(Admitted),
    /// `tx3.allow` is empty: everybody while `[admission]` admits every client, and otherwise nobody.
    AsAdmission,
    /// As `AsAdmission`, but `tx3.listen` stays open to everybody, as it was under an earlier release.
    RanOpen,
}

impl Allow {
    /// Returns a warning if anyone may register at `tx3.listen` although the operator has chosen that nowhere.
    pub(super) fn warning(&self, is_admission_open: bool) -> Option<&'static str> {
        (!is_admission_open && *self == Self::RanOpen).then_some(
            "the tx3 listener is open to everybody, because [admission] covers only DERP: list the targets in tx3.allow, or clear \
             tx3.listen and issue invitations (`causeway tunnel enable`)",
        )
    }
}

/// The authorisation of a target's registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Grant {
    /// The target has no credential.
    Anonymous(Port),
    /// The hash of the secret of the target's invitation.
    Invitation([u8; 32]),
    /// A quicpipe token, with its expiry time.
    Token(Instant),
}

#[derive(Debug, PartialEq, Eq)]
enum Invitations {
    /// The node has not received the fleet's state yet.
    Unknown,
    Disabled,
    /// The valid invitations, by the hash of their secret.
    Enabled(HashMap<[u8; 32], Invitation>),
}

#[derive(Debug, PartialEq, Eq)]
struct Invitation {
    name: String,
    expires_at_us: Option<u64>,
}

#[derive(Debug)]
struct Policy {
    settings: AccessSettings,
    allow: Allow,
    invitations: Invitations,
    /// Whether the node may have missed changes to the invitations, because it is not in sync with the fleet.
    is_stale: bool,
}

impl Policy {
    fn check(&self, target: &CertDigest, grant: Grant) -> Result<(), Refused> {
        match (grant, &self.invitations) {
            (Grant::Anonymous(port), _) => self.check_anonymous(target, port),
            (Grant::Token(_), _) => Ok(()),
            (Grant::Invitation(hash), Invitations::Enabled(valid)) if valid.contains_key(&hash) => Ok(()),
            (Grant::Invitation(_), Invitations::Unknown) => Err(Refused::Ending),
            (Grant::Invitation(_), Invitations::Disabled) => Err(Refused::Disabled),
            (Grant::Invitation(_), _) if self.is_stale => Err(Refused::Unconfirmed),
            (Grant::Invitation(_), _) => Err(Refused::Credential),
        }
    }

    fn invitation(&self, grant: Grant) -> Option<&Invitation> {
        match (grant, &self.invitations) {
            (Grant::Invitation(hash), Invitations::Enabled(valid)) => valid.get(&hash),
            _ => None,
        }
    }

    fn is_on_derp_port(&self) -> bool {
        self.settings.on_derp_port || self.settings.tokens.is_some() || self.invitations != Invitations::Disabled
    }

    fn check_anonymous(&self, target: &CertDigest, port: Port) -> Result<(), Refused> {
        match (&self.allow, port) {
            (_, Port::Derp) if !self.settings.on_derp_port => Err(Refused::NoCredential),
            (Allow::Chosen(allow), _) => allow.has(target).then_some(()).ok_or(Refused::NotAllowed),
            (Allow::RanOpen, Port::Listener) => Ok(()),
            _ if self.settings.is_admission_open => Ok(()),
            (_, Port::Listener) => Err(Refused::NotAllowed),
            (_, Port::Derp) => Err(Refused::NoCredential),
        }
    }
}

/// Watches the expiry time of one invitation.
pub(super) struct ExpiryWatch {
    policy: watch::Receiver<Policy>,
    grant: Grant,
    pub(super) at_us: Option<u64>,
}

impl ExpiryWatch {
    /// Waits until the expiry time changes. Returns `None` if the relay has stopped. Cancel safe.
    pub(super) async fn changed(&mut self) -> Option<()> {
        let differs = |policy: &Policy| policy.invitation(self.grant).is_some_and(|current| current.expires_at_us != self.at_us);
        let policy = self.policy.wait_for(differs).await.ok()?;
        self.at_us = policy.invitation(self.grant)?.expires_at_us;
        Some(())
    }
}

/// The relay's current access policy.
#[derive(Debug)]
pub(super) struct Access(watch::Sender<Policy>);

impl Access {
    pub(super) fn new(settings: AccessSettings, allow: Allow) -> Self {
        Self(watch::Sender::new(Policy { settings, allow, invitations: Invitations::Unknown, is_stale: false }))
    }

    pub(super) fn reload(&self, settings: AccessSettings, allow: Allow) {
        self.0.send_modify(|policy| (policy.settings, policy.allow) = (settings, allow));
    }

    /// Applies the fleet's tunnel settings whenever they change or an invitation expires. Never returns.
    pub(super) async fn follow(&self, mut tunnels: TunnelWatch) {
        let mut settings = None;
        loop {
            // While a node reloads the fleet's state, the last known settings still apply.
            settings = tunnels.current().or(settings);
            let (now_us, mut next_expiry) = (wall_clock_us(), None);
            if let Some(settings) = &mut settings {
                settings.invitations.retain(|_, invited| invited.expires_at_us.is_none_or(|at| at > now_us));
                next_expiry = settings.invitations.values().filter_map(|invited| invited.expires_at_us).min();
                self.set_tunnels(settings.clone());
            }
            let left = next_expiry.map_or(Duration::MAX, |at| Duration::from_micros(at - now_us));
            tokio::select! {
                () = tunnels.changed() => {}
                () = sleep(left.min(EXPIRY_CHECK_INTERVAL)) => {}
            }
        }
    }

    pub(super) fn set_tunnels(&self, TunnelSettings { enabled, invitations }: TunnelSettings) {
        let by_hash = invitations
            .into_iter()
            .map(|(name, invited)| (invited.hash, Invitation { name, expires_at_us: invited.expires_at_us }));
        let new = if enabled { Invitations::Enabled(by_hash.collect()) } else { Invitations::Disabled };
        self.0.send_if_modified(|policy| std::mem::replace(&mut policy.invitations, new) != policy.invitations);
    }

    pub(super) fn set_stale(&self, is_stale: bool) {
        self.0.send_if_modified(|policy| std::mem::replace(&mut policy.is_stale, is_stale) != is_stale);
    }

    /// Whether anybody could use the relay on the DERP port.
    pub(super) fn is_on_derp_port(&self) -> bool {
        self.0.borrow().is_on_derp_port()
    }

    pub(super) async fn until_on_derp_port(&self) {
        self.until(Policy::is_on_derp_port).await;
    }

    /// Whether an initiator on the port `initiator` may reach a target that registered on the port `target`.
    pub(super) fn may_reach(&self, initiator: Port, target: Port) -> bool {
        (initiator, target) != (Port::Derp, Port::Listener) || self.0.borrow().settings.on_derp_port
    }

    /// Waits until the relay needs a persistent certificate: for the published address of `tx3.listen`, or for invitations to
    /// pin.
    pub(super) async fn until_in_use(&self) {
        self.until(|policy| policy.settings.has_listener || matches!(policy.invitations, Invitations::Enabled(_))).await;
    }

    /// Returns a warning if anyone may register at `tx3.listen` although `[admission]` restricts DERP clients.
    pub(super) fn warning(&self) -> Option<&'static str> {
        let policy = self.0.borrow();
        policy.allow.warning(policy.settings.is_admission_open)
    }

    /// Decides on a registration.
    pub(super) fn grant(&self, target: &CertDigest, credential: Option<&[u8]>, port: Port) -> Result<Grant, Refused> {
        let policy = self.0.borrow();
        let grant = match credential {
            None => Grant::Anonymous(port),
            Some(secret) if secret.len() == SECRET_LEN => Grant::Invitation(secret_hash(secret)),
            Some(token) => {
                let (keys, token) = policy.settings.tokens.as_ref().zip(str::from_utf8(token).ok()).ok_or(Refused::Credential)?;
                let life = keys.life_without_limits(token, wall_clock()).ok_or(Refused::Credential)?;
                Grant::Token(Instant::now() + life.min(TOKEN_LIFE_MAX))
            }
        };
        policy.check(target, grant).map(|()| grant)
    }

    /// The name of the invitation behind `grant`.
    pub(super) fn invitation(&self, grant: Grant) -> Option<String> {
        Some(self.0.borrow().invitation(grant)?.name.clone())
    }

    /// Follows the expiry of the invitation behind `grant`.
    pub(super) fn expiry(&self, grant: Grant) -> Option<ExpiryWatch> {
        let at_us = self.0.borrow().invitation(grant)?.expires_at_us;
        Some(ExpiryWatch { policy: self.0.subscribe(), grant, at_us })
    }

    /// Returns the network and the user to which a registration's traffic is attributed.
    pub(super) fn holder(&self, grant: Grant, credential: Option<&[u8]>) -> (String, String) {
        let token = credential.filter(|_| matches!(grant, Grant::Token(_))).and_then(|token| str::from_utf8(token).ok());
        token.and_then(|token| self.0.borrow().settings.tokens.as_ref()?.holder(token)).unwrap_or_else(|| {
            let name = self.invitation(grant).unwrap_or_default();
            let (network, user) = invitation_holder(&name);
            (network.to_owned(), user.to_owned())
        })
    }

    /// Waits until `grant` is no longer valid, and returns why.
    pub(super) async fn withdrawn(&self, target: &CertDigest, grant: Grant) -> Refused {
        let mut why = Refused::Credential;
        match grant {
            Grant::Token(expiry) => sleep_until(expiry).await,
            _ => self.until(|policy| policy.check(target, grant).map_err(|refused| why = refused).is_err()).await,
        }
        why
    }

    async fn until(&self, condition: impl FnMut(&Policy) -> bool) {
        // The sender is `self`, so this cannot fail.
        drop(self.0.subscribe().wait_for(condition).await);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn no_port_is_more_open_than_the_operator_chose() {
        let target = CertDigest::of(b"target");
        let only = |digest| Allow::Chosen(Admitted::These(Arc::new(BTreeSet::from([digest]))));
        for (allow, is_admission_open, at_listener, at_derp_port) in [
            (Allow::AsAdmission, true, true, true),
            (Allow::AsAdmission, false, false, false),
            (Allow::RanOpen, true, true, true),
            (Allow::RanOpen, false, true, false),
            (Allow::Chosen(Admitted::Everybody), false, true, true),
            (only(target), false, true, true),
            (only(CertDigest::of(b"another")), true, false, false),
        ] {
            for on_derp_port in [true, false] {
                let settings = AccessSettings { has_listener: true, on_derp_port, is_admission_open, tokens: None };
                let access = Access::new(settings, allow.clone());
                access.set_tunnels(TunnelSettings { enabled: false, invitations: [].into() });
                assert_eq!(access.is_on_derp_port(), on_derp_port, "{access:?}");
                access.set_tunnels(TunnelSettings { enabled: true, invitations: [].into() });
                assert_eq!(access.grant(&target, None, Port::Listener).is_ok(), at_listener, "{access:?}");
                assert_eq!(access.grant(&target, None, Port::Derp).is_ok(), at_derp_port && on_derp_port, "{access:?}");
                assert_eq!(access.may_reach(Port::Derp, Port::Listener), on_derp_port, "{access:?}");
                assert_eq!(access.warning().is_some(), allow == Allow::RanOpen && !is_admission_open, "{access:?}");
            }
        }
    }

    #[tokio::test]
    async fn an_invitation_is_valid_until_it_is_revoked_or_tunnels_are_disabled() {
        let (target, secret) = (CertDigest::of(b"target"), [7; SECRET_LEN]);
        let stored = causeway_control::Invited { hash: secret_hash(&secret), ..Default::default() };
        let invited = TunnelSettings { enabled: true, invitations: [("ann".to_owned(), stored)].into() };
        for withdrawn in
            [TunnelSettings { enabled: false, ..invited.clone() }, TunnelSettings { enabled: true, invitations: [].into() }]
        {
            let access = Access::new(AccessSettings::default(), Allow::AsAdmission);
            assert_eq!(access.grant(&target, Some(&secret), Port::Derp), Err(Refused::Ending), "retry, or try another node");
            access.set_tunnels(invited.clone());
            assert_eq!(access.grant(&target, Some(&[8; SECRET_LEN]), Port::Derp), Err(Refused::Credential));
            let grant = access.grant(&target, Some(&secret), Port::Derp).expect("invited, though not in tx3.allow");
            assert!(access.withdrawn(&target, grant).now_or_never().is_none());
            let why = if withdrawn.enabled { Refused::Credential } else { Refused::Disabled };
            access.set_tunnels(withdrawn);
            assert_eq!(access.withdrawn(&target, grant).now_or_never(), Some(why));
            assert_eq!(access.grant(&target, Some(&secret), Port::Derp), Err(why));
        }
    }
}
