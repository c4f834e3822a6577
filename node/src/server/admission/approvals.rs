//! Stores the latest approvals and denials of each admission source, for use while that source has an outage.
//!
//! An approval is valid for one key at one address, or at any address if the source compares only keys. A later denial of the key
//! revokes it. Nodes store the answers and exchange them, each with its age, so that their clocks need not agree.

mod entry;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use causeway_proto::key::NodePublic;
use causeway_rpc::wire::policy::{AdmissionState, Answer, AnswerCursor};
use parking_lot::Mutex;

use super::generations::{CACHED_MAX, Generations};
use super::withdrawal::{self, Tally};
use super::{Applicant, STRANGER, digest};
use crate::base::lifecycle::clock::now;
use entry::Entry;

/// The most keys stored per source. Beyond this, the oldest quarter is evicted.
const KEYS_MAX: usize = 262_144;
const SOURCES_MAX: usize = 2_048;
/// How many recent changes are kept for other nodes to fetch. A node that has missed more receives all answers again.
const JOURNAL_LEN: usize = 65_536;
/// Answers per page of an export. Exporting all at once would take more memory than the tables themselves.
const PAGE_LEN: usize = 8_192;
/// How long to keep the answers of a source that is not, or not yet, configured on this node.
const DEFAULT_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// A placeholder key. Its approval in a separate table records that a source compares only keys and ignores addresses.
const FLAG: NodePublic = NodePublic::from_bytes([0; 32]);

/// Milliseconds since [`Approvals::started`], negative for earlier answers.
type Time = i64;

fn millis(duration: Duration) -> Time {
    Time::try_from(duration.as_millis()).unwrap_or(Time::MAX)
}

/// The most urgent kind of change that has not been written to disk yet, from least to most urgent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unsaved {
    #[default]
    Nothing,
    Renewals,
    Approvals,
    Denials,
}

struct State {
    /// The answers by source and key. Only keys that were once approved have an entry, so unknown clients cannot evict admitted
    /// ones.
    ///
    /// These are B-trees, because a hash table would grow to several times the size as keys are replaced, and never shrink.
    tables: BTreeMap<u64, BTreeMap<NodePublic, Entry>>,
    /// Denials of keys that have no entry in `tables`. They are kept because an older approval may still arrive from another
    /// node.
    strangers: Generations<(u64, NodePublic), Time>,
    retention: HashMap<u64, Duration>,
    /// This node's recent changes, the last of which has the number `sequence`. `None` stands for a change of the rules.
    journal: VecDeque<Option<(u64, NodePublic)>>,
    sequence: u64,
    unsaved: Unsaved,
}

impl State {
    fn get(&self, source: u64, key: &NodePublic) -> Option<&Entry> {
        self.tables.get(&source)?.get(key)
    }

    fn entries_from(&self, cursor: &AnswerCursor) -> impl Iterator<Item = (u64, &NodePublic, &Entry)> {
        self.tables.range(cursor.source..).flat_map(|(&source, table)| {
            let first = if source == cursor.source { cursor.key[..].try_into().unwrap_or_default() } else { [0; 32] };
            table.range(NodePublic::from_bytes(first)..).map(move |(key, entry)| (source, key, entry))
        })
    }

    fn update(&mut self, source: u64, key: NodePublic, change: impl FnOnce(&mut Entry) -> Unsaved) -> Unsaved {
        if !self.retention.contains_key(&source) && self.tables.len() >= SOURCES_MAX {
            return Unsaved::Nothing;
        }
        let table = self.tables.entry(source).or_default();
        if table.len() >= KEYS_MAX {
            let mut times: Vec<_> = table.values().map(Entry::latest).collect();
            let oldest = *times.select_nth_unstable(KEYS_MAX / 4).1;
            table.extract_if(.., |_, entry| entry.latest() <= oldest).take(KEYS_MAX / 4).for_each(drop);
        }
        let changed = change(table.entry(key).or_default());
        self.unsaved = self.unsaved.max(changed);
        changed
    }

    fn publish(&mut self, change: Option<(u64, NodePublic)>) {
        if self.journal.len() == JOURNAL_LEN {
            self.journal.pop_front();
        }
        self.journal.push_back(change);
        self.sequence += 1;
    }

    fn deny(&mut self, source: u64, key: NodePublic, at: Time) {
        if self.get(source, &key).is_none() {
            self.strangers.insert((source, key), at);
        } else if self.update(source, key, |entry| entry.deny(at)) == Unsaved::Denials {
            self.publish(Some((source, key)));
        }
    }

    /// Imports an approval from another node or from disk. If this node has a later denial, it publishes that instead.
    fn import_approval(&mut self, source: u64, key: NodePublic, address: IpAddr, at: Time) {
        let denied_at = self.get(source, &key).and_then(Entry::denied_at).max(self.strangers.find(&(source, key)));
        if let Some(denied_at) = denied_at.filter(|denied_at| *denied_at >= at) {
            self.update(source, key, |entry| entry.deny(denied_at).max(Unsaved::Denials));
            self.publish(Some((source, key)));
        } else {
            self.update(source, key, |entry| entry.approve(address, at));
        }
    }
}

/// The answers of all sources.
pub(crate) struct Approvals {
    started: Instant,
    state: Mutex<State>,
}

impl std::fmt::Debug for Approvals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Approvals").finish_non_exhaustive()
    }
}

impl Default for Approvals {
    fn default() -> Self {
        let (tables, retention, journal, unsaved) = Default::default();
        let state = State { tables, strangers: Generations::with_max(CACHED_MAX), retention, journal, sequence: 1, unsaved };
        Self { started: now(), state: Mutex::new(state) }
    }
}

impl Approvals {
    fn now(&self) -> Time {
        millis(now().saturating_duration_since(self.started))
    }

    /// Returns the answers of one source. `identity` names the source, and must be the same on every node. The source's approvals
    /// are valid for `lifetime`.
    pub(super) fn of(self: &Arc<Self>, identity: &[&str], lifetime: Duration) -> SourceAnswers {
        let source = digest(identity);
        self.state.lock().retention.insert(source, lifetime.max(withdrawal::WINDOW));
        SourceAnswers { all: Arc::clone(self), source, lifetime, key_only: None }
    }

    /// The sequence number of this node's latest change, which is never 0. It increases whenever other nodes have something to
    /// fetch.
    pub(crate) fn sequence(&self) -> u64 {
        self.state.lock().sequence
    }

    /// Increases the sequence number without changing an answer, to signal to other nodes that the admission rules have changed.
    pub(crate) fn announce(&self) {
        self.state.lock().publish(None);
    }

    /// Returns the current sequence number and this node's changes since the sequence number `after`.
    ///
    /// If `after` is 0 or older than the journal, returns all stored answers instead or, if `page` is set, one page of them.
    pub(crate) fn export(&self, after: u64, page: Option<&AnswerCursor>) -> AdmissionState {
        let state = self.state.lock();
        let now = self.now();
        let mut found = AdmissionState { sequence: state.sequence, ..AdmissionState::default() };
        let missed = usize::try_from(state.sequence.wrapping_sub(after)).unwrap_or(usize::MAX);
        if missed <= state.journal.len() {
            for (source, key) in state.journal.iter().rev().take(missed).flatten() {
                if let Some(entry) = state.get(*source, key) {
                    found.answers.extend(entry.answers(*source, key, now));
                }
            }
            return found;
        }
        for (source, key, entry) in state.entries_from(page.unwrap_or(&AnswerCursor::default())) {
            if page.is_some() && found.answers.len() >= PAGE_LEN {
                found.next_page = Some(AnswerCursor { source, key: Bytes::copy_from_slice(key.as_bytes()) });
                break;
            }
            found.answers.extend(entry.answers(source, key, now));
        }
        found
    }

    /// Returns all answers, page by page. The lock is released between pages, so that logins can proceed.
    pub(crate) fn pages(&self) -> impl Iterator<Item = Vec<Answer>> {
        let mut cursor = Some(AnswerCursor::default());
        std::iter::from_fn(move || {
            let page = self.export(0, Some(&cursor.take()?));
            cursor = page.next_page;
            Some(page.answers)
        })
    }

    /// Imports answers that were exported between `delay.start` and `delay.end` ago. If the order is uncertain, a denial counts
    /// as newer than an approval.
    pub(crate) fn import(&self, answers: &[Answer], delay: std::ops::Range<Duration>) {
        let now = self.now();
        for Answer { source, key, address, age_ms } in answers {
            let Ok(key) = key[..].try_into().map(NodePublic::from_bytes) else { continue };
            let at = |delay: Duration| now.saturating_sub_unsigned(*age_ms).saturating_sub(millis(delay));
            let mut state = self.state.lock();
            if let Ok(address) = <[u8; 16]>::try_from(&address[..]) {
                state.import_approval(*source, key, Ipv6Addr::from(address).to_canonical(), at(delay.end));
            } else {
                state.update(*source, key, |entry| entry.deny(at(delay.start)));
            }
        }
    }

    /// Forgets the answers that have expired.
    pub(crate) fn prune(&self) {
        let (now, State { tables, retention, unsaved, .. }) = (self.now(), &mut *self.state.lock());
        tables.retain(|source, table| {
            let oldest = now - millis(retention.get(source).copied().unwrap_or(DEFAULT_RETENTION));
            table.retain(|_, entry| {
                if entry.expire(oldest) {
                    *unsaved = Unsaved::Renewals.max(*unsaved);
                }
                entry.latest() >= Some(oldest)
            });
            !table.is_empty()
        });
    }

    /// Returns the most urgent kind of change since the last call.
    pub(crate) fn take_unsaved(&self) -> Unsaved {
        std::mem::take(&mut self.state.lock().unsaved)
    }
}

/// The answers of one source.
#[derive(Clone, Debug)]
pub(super) struct SourceAnswers {
    all: Arc<Approvals>,
    source: u64,
    lifetime: Duration,
    /// A separate table in which [`FLAG`] is approved while the source compares only keys. The flag has this form so that older
    /// releases store and forward it like any other answer.
    key_only: Option<Box<Self>>,
}

impl SourceAnswers {
    /// Creates answers that are neither written to disk nor shared with other nodes.
    #[cfg(test)]
    pub(super) fn detached(lifetime: Duration) -> Self {
        Arc::<Approvals>::default().of(&[], lifetime)
    }

    /// Adds the flag that records whether the source compares only keys. The flag is retained for longer than the approvals.
    pub(super) fn with_key_only_flag(self) -> Self {
        let table = self.all.of(&["key_only", &self.source.to_string()], self.lifetime + DEFAULT_RETENTION);
        Self { key_only: Some(Box::new(table)), ..self }
    }

    /// Records, for all nodes, whether the source's approvals hold at any address.
    pub(super) fn set_key_only(&self, is_key_only: bool) {
        match &self.key_only {
            Some(table) if is_key_only => table.approve(Applicant { key: FLAG, source: Applicant::ANYWHERE }),
            Some(table) => table.deny(FLAG),
            None => {}
        }
    }

    /// Whether the source compares only keys. `None` if no node has found out yet.
    pub(super) fn is_key_only(&self) -> Option<bool> {
        let table = self.key_only.as_ref()?;
        let holds = table.approval(Applicant { key: FLAG, source: Applicant::ANYWHERE }).is_some();
        (holds || table.is_revoked(&FLAG)).then_some(holds)
    }

    pub(super) fn approve(&self, Applicant { key, source: address }: Applicant) {
        let mut state = self.all.state.lock();
        state.update(self.source, key, |entry| entry.approve(address, self.all.now()));
        state.publish(Some((self.source, key)));
    }

    pub(super) fn deny(&self, key: NodePublic) {
        self.all.state.lock().deny(self.source, key, self.all.now());
    }

    /// Approves these keys at any address, and denies all others. Only the denials are shared with other nodes, because every
    /// node fetches the list itself.
    pub(super) fn replace<V>(&self, listed: &HashMap<NodePublic, V>) {
        let (mut state, now) = (self.all.state.lock(), self.all.now());
        let approved = state.tables.get(&self.source).into_iter().flatten().filter(|(_, entry)| entry.last_approval().is_some());
        for key in approved.map(|(key, _)| *key).filter(|key| !listed.contains_key(key)).collect::<Vec<_>>() {
            state.deny(self.source, key, now);
        }
        for key in listed.keys() {
            state.update(self.source, *key, |entry| entry.approve(Applicant::ANYWHERE, now));
        }
    }

    /// The age of the applicant's approval, if it is still valid.
    pub(super) fn approval(&self, applicant: Applicant) -> Option<Duration> {
        let is_key_only = self.is_key_only() == Some(true);
        let state = self.all.state.lock();
        let (_, at) = state
            .get(self.source, &applicant.key)?
            .approvals()
            .find(|(address, _)| is_key_only || *address == applicant.source)?;
        Some(Duration::from_millis(self.all.now().abs_diff(at))).filter(|age| *age < self.lifetime)
    }

    /// Whether the last stored answer about the key is an approval, at any address and even if it is too old to admit.
    pub(super) fn has_approved(&self, key: &NodePublic) -> bool {
        self.all.state.lock().get(self.source, key).is_some_and(|entry| entry.last_approval().is_some())
    }

    /// The keys of [`Self::has_approved`] that `is_wanted` selects, each at its last address.
    pub(super) fn approved(&self, is_wanted: impl Fn(&NodePublic) -> bool) -> Vec<Applicant> {
        let state = self.all.state.lock();
        let wanted = state.tables.get(&self.source).into_iter().flatten().filter(|(key, _)| is_wanted(key));
        wanted.filter_map(|(key, entry)| Some(Applicant { key: *key, source: entry.last_approval()?.0 })).collect()
    }

    /// Whether a denial has ended the key's approvals.
    pub(super) fn is_revoked(&self, key: &NodePublic) -> bool {
        self.all.state.lock().get(self.source, key).is_some_and(|entry| entry.last_approval().is_none())
    }

    /// Sums up the answers of the last [`withdrawal::WINDOW`], from all nodes. Denials of deleted keys do not count.
    pub(super) fn tally(&self, is_deleted: impl Fn(&NodePublic) -> bool) -> Tally {
        let mut tally = Tally::default();
        let oldest = self.all.now() - millis(withdrawal::WINDOW);
        let state = self.all.state.lock();
        let recent = || state.tables.get(&self.source).into_iter().flatten().filter(|(_, entry)| entry.latest() > Some(oldest));
        let last_approval = recent().filter_map(|(_, entry)| Some(entry.last_approval()?.1)).max();
        for (key, entry) in recent() {
            if let Some((address, at)) = entry.last_approval() {
                tally.approved += 1;
                if Some(at) == last_approval {
                    tally.last_approved = Some(Applicant { key: *key, source: address });
                }
                continue;
            }
            let Some(withdrawn_at) = entry.withdrawn_at().filter(|_| !is_deleted(key)) else { continue };
            let is_recent = withdrawn_at > oldest;
            let is_in_a_row = Some(withdrawn_at) > last_approval;
            tally.withdrawn += usize::from(is_recent);
            tally.withdrawn_in_a_row += usize::from(is_in_a_row);
            if (is_recent || is_in_a_row) && tally.sample.len() < withdrawal::SAMPLE_LEN {
                tally.sample.push(Applicant { key: *key, ..*STRANGER });
            }
        }
        tally
    }

    /// Whether any approval is still valid.
    pub(super) fn has_approvals(&self) -> bool {
        let (state, oldest) = (self.all.state.lock(), self.all.now() - millis(self.lifetime));
        let entries = state.tables.get(&self.source).into_iter().flat_map(BTreeMap::values);
        entries.flat_map(Entry::approvals).any(|(_, at)| at > oldest)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn node() -> SourceAnswers {
        SourceAnswers::detached(60 * MINUTE)
    }

    fn client(number: u8) -> Applicant {
        Applicant { key: NodePublic::from_bytes([number; 32]), source: [192, 0, 2, 1].into() }
    }

    fn pull(to: &SourceAnswers, from: &SourceAnswers, after: u64) -> u64 {
        let AdmissionState { sequence, answers, .. } = from.all.export(after, None);
        to.all.import(&answers, Duration::ZERO..Duration::ZERO);
        sequence
    }

    #[tokio::test(start_paused = true)]
    async fn passing_an_approval_on_never_extends_it() {
        let mut holder = node();
        holder.approve(client(1));
        for _ in 0..6 {
            assert!(holder.approval(client(1)).is_some() && holder.approval(client(1).anywhere()).is_none());
            advance(10 * MINUTE).await;
            let next = node();
            pull(&next, &holder, 0);
            holder = next;
        }
        assert!(holder.approval(client(1)).is_none() && !holder.has_approvals());
        advance(MINUTE).await;
        holder.all.prune();
        assert_eq!(holder.all.export(0, None).answers, []);
    }

    #[tokio::test(start_paused = true)]
    async fn pages_hold_every_answer_of_every_source_once() {
        let all = Arc::<Approvals>::default();
        for name in ["a", "b"] {
            let source = all.of(&[name], MINUTE);
            for _ in 0..PAGE_LEN + 10 {
                source.approve(Applicant { key: NodePublic::from_bytes(rand::random()), ..client(1) });
            }
        }
        let pages: Vec<_> = all.pages().collect();
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [PAGE_LEN, PAGE_LEN, 20]);
        assert_eq!(pages.concat(), all.export(0, None).answers);
    }

    #[tokio::test(start_paused = true)]
    async fn a_denial_wins_whether_or_not_the_approval_has_arrived() {
        let (first, second) = (node(), node());
        first.approve(client(1));
        let cursor = pull(&second, &first, 0);
        first.approve(client(2));
        advance(MINUTE).await;
        (1..=3).for_each(|number| second.deny(client(number).key));
        assert_eq!(first.all.export(cursor, None).answers.len(), 1);
        pull(&second, &first, cursor);
        pull(&first, &second, 1);
        assert!(!first.has_approvals() && !second.has_approvals());
        assert_eq!(second.all.export(0, None).answers.len(), 2, "a stranger is not passed on");
        advance(MINUTE).await;
        first.approve(client(1));
        pull(&first, &second, 0);
        pull(&second, &first, 0);
        assert!(second.approval(client(1)).is_some());
    }
}
