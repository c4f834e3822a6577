//! The tx3 relay's bookkeeping: registered targets, waiting initiators, and the limits on both. The logic is pure: the
//! caller passes in the time, and connections are opaque.
//!
//! `T` is the handle through which a target is notified, and `C` is the connection of a waiting initiator.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use causeway_proto::id::NodeId;
use causeway_proto::tx3::opening::OPENING_LEN;
use causeway_proto::tx3::{CertDigest, Notice, Opening, Token};
use tokio_util::sync::CancellationToken;

use crate::dataplane::limits::shared_rate::SharedRate;
use crate::dataplane::limits::slots::source_of;

/// The relay's limits. Each is an option of `[tx3]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// Maximum registered targets.
    pub(super) targets: usize,
    /// Maximum registered targets from one source.
    pub(super) targets_per_source: usize,
    /// Maximum initiators waiting for one target.
    pub(super) waiting_per_target: usize,
    /// Maximum waiting initiators from one source, once half of a target's slots are in use.
    pub(super) waiting_per_source: usize,
    /// Maximum streams of one target.
    pub(super) splices_per_target: usize,
}

/// Why a target or an initiator is refused. Each variant is a value of a metric label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(super) enum Refusal {
    /// The relay has too many targets.
    Targets,
    /// The source has too many targets.
    TargetsOfSource,
    /// Too many initiators are waiting for this target.
    WaitingForTarget,
    /// Too many initiators from this source are waiting for this target.
    WaitingOfSource,
    /// The target has too many streams.
    Splices,
    /// No initiator is waiting for this token, or the target is not registered.
    Unknown,
}

/// The result of registering a target.
#[derive(Debug)]
pub(super) struct Registration<T> {
    /// Distinguishes this registration from earlier and later ones of the same target.
    pub(super) generation: u64,
    /// The previous registration, which must be closed.
    pub(super) replaced: Option<T>,
    /// Notices to send again for the initiators that are already waiting, since they were sent only to an earlier registration.
    pub(super) missed: Vec<Notice>,
}

/// An initiator that its target has accepted.
#[derive(Debug)]
pub(super) struct Claimed<C> {
    pub(super) target: CertDigest,
    pub(super) initiator: C,
    /// The rate limit that all streams of the target share.
    pub(super) pace: Arc<SharedRate>,
    /// Cuts all streams of the target.
    pub(super) cut: CancellationToken,
}

#[derive(Debug)]
struct Registered<T> {
    generation: u64,
    source: Option<IpAddr>,
    handle: T,
}

/// A target's state. It is kept while the target is registered or has streams, so that the streams of all its
/// registrations count together.
#[derive(Debug)]
struct Target<T> {
    registered: Option<Registered<T>>,
    waiting: BTreeSet<Token>,
    splices: usize,
    pace: Arc<SharedRate>,
    cut: CancellationToken,
}

#[derive(Debug)]
struct Waiting<C> {
    target: CertDigest,
    source: IpAddr,
    origin: SocketAddr,
    until: Instant,
    initiator: C,
}

#[derive(Debug)]
pub(super) struct Rules<T, C> {
    node: NodeId,
    limits: Limits,
    last_generation: u64,
    registered: usize,
    targets: HashMap<CertDigest, Target<T>>,
    waiting: HashMap<Token, Waiting<C>>,
    /// Exactly one entry for each waiting initiator.
    deadlines: BTreeSet<(Instant, Token)>,
}

impl<T, C> Rules<T, C> {
    pub(super) fn new(node: NodeId, limits: Limits) -> Self {
        Self {
            node,
            limits,
            last_generation: 0,
            registered: 0,
            targets: HashMap::new(),
            waiting: HashMap::new(),
            deadlines: BTreeSet::new(),
        }
    }

    /// Sets the limits for future registrations and connections.
    pub(super) const fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Classifies a connection by its first bytes. `is_relay` says whether they are the digest of a relay certificate.
    pub(super) fn opening(&self, first: [u8; OPENING_LEN], is_relay: bool) -> Option<Opening> {
        let is_target = |digest: &CertDigest| self.handle(digest).is_some();
        Opening::of(first, |_| is_relay, is_target, |token| self.waiting.contains_key(token))
    }

    /// The handle of this target, if it is registered.
    pub(super) fn handle(&self, target: &CertDigest) -> Option<&T> {
        Some(&self.targets.get(target)?.registered.as_ref()?.handle)
    }

    /// Whether `generation` is the target's current registration.
    pub(super) fn is_newest(&self, target: &CertDigest, generation: u64) -> bool {
        let registered = self.targets.get(target).and_then(|target| target.registered.as_ref());
        registered.is_some_and(|registered| registered.generation == generation)
    }

    /// Cuts a target's streams, and returns its handle if it is registered.
    pub(super) fn kick(&mut self, target: &CertDigest) -> Option<&T> {
        let target = self.targets.get_mut(target)?;
        std::mem::take(&mut target.cut).cancel();
        Some(&target.registered.as_ref()?.handle)
    }

    /// All registered targets.
    pub(super) fn registered(&self) -> impl Iterator<Item = (&CertDigest, &T)> {
        self.targets.iter().filter_map(|(digest, target)| Some((digest, &target.registered.as_ref()?.handle)))
    }

    /// Registers a target. The newest registration wins, and inherits the slot and the waiting initiators of the
    /// previous one. Without a `source`, the limit per source does not apply.
    pub(super) fn register(
        &mut self,
        digest: CertDigest,
        source: impl Into<Option<IpAddr>>,
        handle: T,
    ) -> Result<Registration<T>, Refusal> {
        let source = source.into().map(source_of);
        let before = self.targets.get(&digest).and_then(|target| target.registered.as_ref());
        let others = self.registered - usize::from(before.is_some());
        let of_source = self.targets.values().filter_map(|target| target.registered.as_ref());
        let of_source = of_source.filter(|other| other.source == source).count();
        let of_source = of_source - usize::from(before.is_some_and(|before| before.source == source));
        if others >= self.limits.targets {
            return Err(Refusal::Targets);
        }
        if source.is_some() && of_source >= self.limits.targets_per_source {
            return Err(Refusal::TargetsOfSource);
        }
        self.last_generation += 1;
        let generation = self.last_generation;
        let target = self.targets.entry(digest).or_insert_with(|| Target {
            registered: None,
            waiting: BTreeSet::new(),
            splices: 0,
            pace: Arc::default(),
            cut: CancellationToken::new(),
        });
        let replaced = target.registered.replace(Registered { generation, source, handle }).map(|before| before.handle);
        let missed = target.waiting.iter().filter_map(|token| {
            let waiting = self.waiting.get(token)?;
            Some(Notice { token: token.clone(), origin: Some(waiting.origin) })
        });
        let missed = missed.collect();
        self.registered = others + 1;
        Ok(Registration { generation, replaced, missed })
    }

    /// Removes a registration, and returns its waiting initiators, which must be closed. Does nothing if the
    /// registration has been replaced.
    pub(super) fn ended(&mut self, digest: &CertDigest, generation: u64) -> Vec<C> {
        if !self.is_newest(digest, generation) {
            return Vec::new();
        }
        let Some(target) = self.targets.get_mut(digest) else { return Vec::new() };
        target.registered = None;
        self.registered -= 1;
        let tokens = std::mem::take(&mut target.waiting);
        self.forget(digest);
        tokens.into_iter().filter_map(|token| Some(self.take(&token)?.initiator)).collect()
    }

    /// Queues an initiator for a target until the deadline `until`. Returns the token to send to the target.
    pub(super) fn call(
        &mut self,
        digest: CertDigest,
        origin: SocketAddr,
        initiator: C,
        until: Instant,
    ) -> Result<Token, Refusal> {
        let limits = self.limits;
        let target = self.targets.get_mut(&digest).filter(|target| target.registered.is_some()).ok_or(Refusal::Unknown)?;
        if target.splices >= limits.splices_per_target {
            return Err(Refusal::Splices);
        }
        if target.waiting.len() >= limits.waiting_per_target {
            return Err(Refusal::WaitingForTarget);
        }
        let source = source_of(origin.ip());
        if 2 * target.waiting.len() >= limits.waiting_per_target {
            let of_source = target.waiting.iter().filter(|token| self.waiting.get(token).is_some_and(|one| one.source == source));
            if of_source.count() >= limits.waiting_per_source {
                return Err(Refusal::WaitingOfSource);
            }
        }
        let token = token_of(self.node);
        target.waiting.insert(token.clone());
        self.deadlines.insert((until, token.clone()));
        self.waiting.insert(token.clone(), Waiting { target: digest, source, origin, until, initiator });
        Ok(token)
    }

    /// Redeems a token for the waiting initiator, which is then to be spliced. The token is consumed even on failure.
    pub(super) fn claim(&mut self, token: &Token, now: Instant) -> Result<Claimed<C>, Refusal> {
        let Waiting { target: digest, until, initiator, .. } = self.take(token).ok_or(Refusal::Unknown)?;
        let target = self.targets.get_mut(&digest).filter(|_| now < until).ok_or(Refusal::Unknown)?;
        if target.splices >= self.limits.splices_per_target {
            return Err(Refusal::Splices);
        }
        target.splices += 1;
        Ok(Claimed { target: digest, initiator, pace: Arc::clone(&target.pace), cut: target.cut.clone() })
    }

    /// Records that a stream of this target has ended.
    pub(super) fn splice_ended(&mut self, digest: &CertDigest) {
        if let Some(target) = self.targets.get_mut(digest) {
            target.splices -= 1;
        }
        self.forget(digest);
    }

    /// Removes and returns the initiators whose deadline has passed, which must be closed.
    pub(super) fn expired(&mut self, now: Instant) -> Vec<C> {
        let mut expired = Vec::new();
        while let Some((until, token)) = self.deadlines.first().cloned()
            && until <= now
        {
            expired.extend(self.take(&token).map(|waiting| waiting.initiator));
        }
        expired
    }

    /// The earliest deadline of a waiting initiator.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(until, _)| *until)
    }

    /// The numbers of registered targets and of waiting initiators.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.registered, self.waiting.len())
    }

    /// Removes a waiting initiator, and returns its connection.
    pub(super) fn give_up(&mut self, token: &Token) -> Option<C> {
        self.take(token).map(|waiting| waiting.initiator)
    }

    fn take(&mut self, token: &Token) -> Option<Waiting<C>> {
        let waiting = self.waiting.remove(token)?;
        self.deadlines.remove(&(waiting.until, token.clone()));
        if let Some(target) = self.targets.get_mut(&waiting.target) {
            target.waiting.remove(token);
        }
        Some(waiting)
    }

    fn forget(&mut self, digest: &CertDigest) {
        if self.targets.get(digest).is_some_and(|target| target.registered.is_none() && target.splices == 0) {
            self.targets.remove(digest);
        }
    }
}

/// Generates a token that begins with the issuing node's ID. A load balancer may send the target's connection to another node,
/// which then knows where to forward it.
fn token_of(node: NodeId) -> Token {
    let mut bytes = *Token::generate().expose_bytes();
    bytes[..size_of::<u64>()].copy_from_slice(&node.0.to_be_bytes());
    Token::from_bytes(bytes)
}

/// Reads the issuing node's ID from a connection's first bytes. The result is meaningful only if they are a token.
pub(super) fn issuer(opening: &[u8; OPENING_LEN]) -> NodeId {
    NodeId(u64::from_be_bytes(std::array::from_fn(|at| opening[at])))
}

#[cfg(test)]
mod tests;
