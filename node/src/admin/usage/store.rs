//! The node's usage database: a record for each client, and its bytes on each UTC day.
//!
//! The tables and [`Record`] are a stored format. Later releases must read them; a change that earlier ones
//! cannot ignore needs a new [`FORMAT`].

mod copies;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::OpenOptions;
use std::io;
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use causeway_proto::key::NodePublic;
use causeway_rpc::wire::networks::{Holdings, UsageRow};
use prost::Message;
use redb::{Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, Table, TableDefinition, WriteTransaction};

use super::batch::{Batch, ClientId, Entry, LastSeen, OTHERS, hash_of, hash_with_user};
use crate::dataplane::networks::{Client, Machine, Network};

/// The database's name in the data directory.
pub(super) const FILE: &str = "usage.redb";

const FORMAT: u64 = 1;

/// Disconnect reasons of the clients that were connected when the process ended.
pub(super) const STOPPED: &str = "node_stopped";
pub(super) const CRASHED: &str = "node_crashed";

/// The node's egress by day.
const EGRESS: TableDefinition<'_, u32, u64> = TableDefinition::new("egress");
/// `format`, `follows_loss`, and the times `created_us` and `written_us`.
const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");

const CACHE_BYTES: usize = 4 << 20;

/// The bounds on the size of the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// The most client records. Further clients are aggregated into one record per network.
    pub(super) clients: u64,
    /// Beyond this many rows of traffic, the oldest days are deleted early.
    pub(super) rows: u64,
}

const CAPACITY: Capacity = Capacity { clients: 1_000_000, rows: 10_000_000 };

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(string, tag = "1")]
    network: String,
    #[prost(string, tag = "2")]
    protocol: String,
    /// A DERP client's key as text, or the ID of another protocol's client.
    #[prost(string, tag = "3")]
    client: String,
    /// The last machine ID and name that the client's network reported for it.
    #[prost(string, tag = "4")]
    machine_id: String,
    #[prost(string, tag = "5")]
    machine: String,
    /// The user whose traffic this is. It never changes once it is set; a later user gets another record.
    #[prost(string, tag = "6")]
    user: String,
    /// The last day on which the client was active.
    #[prost(uint32, tag = "7")]
    last_day: u32,
    /// The number of the client's open DERP connections.
    #[prost(uint64, tag = "8")]
    connections: u64,
    /// The time and reason of the client's last disconnect.
    #[prost(uint64, tag = "9")]
    closed_us: u64,
    #[prost(string, tag = "10")]
    reason: String,
    /// The user that the machine last belonged to, if that is not `user`.
    #[prost(string, optional, tag = "11")]
    later_user: Option<String>,
    /// When `machine` was last set, and when any field last changed. Release 0.2.0 does not know these two fields, and resets
    /// them to 0 when it rewrites a record.
    #[prost(uint64, tag = "12")]
    named_us: u64,
    #[prost(uint64, tag = "13")]
    changed_us: u64,
}

impl Record {
    fn new((hash, _): ClientId, Entry { meter, machine, .. }: &Entry, now_us: u64) -> Self {
        let (protocol, client, user) = match &meter.client {
            _ if hash == OTHERS => ("(others)", "(others)".to_owned(), ""),
            Client::Derp(key) => (meter.client.protocol(), key.to_text(), ""),
            Client::Other { protocol, id, user } => (*protocol, id.to_string(), &**user),
        };
        let (network, protocol, user) = (meter.network.key.clone(), protocol.to_owned(), user.to_owned());
        let mut record = Self { network, protocol, client, user, ..Self::default() };
        if hash != OTHERS {
            record.name(machine.clone(), now_us);
            // Timestamp the name only if the network still lists the machine. An outdated name must not be mistaken for the
            // machine's latest.
            record.named_us = 0;
            record.name(meter.machine(), now_us);
        }
        record
    }

    /// Updates the names. The old ones stay if there are no new ones, because a control plane forgets a key as soon as it is
    /// replaced.
    fn name(&mut self, machine: Option<Machine>, now_us: u64) {
        let Some(Machine { id, name, user, .. }) = machine else { return };
        self.machine_id = id.into();
        self.set_machine(&name, now_us);
        if self.user.is_empty() {
            self.user = user.to_string();
        }
        self.later_user = (*user != self.user).then(|| user.into());
    }

    fn set_machine(&mut self, name: &str, now_us: u64) {
        if !name.is_empty() && (name != self.machine || self.named_us == 0) {
            (self.machine, self.named_us) = (name.to_owned(), now_us);
        }
    }

    fn key(&self) -> Option<NodePublic> {
        self.client.parse().ok().filter(|_| self.protocol == "derp")
    }

    fn into_last_seen(self) -> Option<LastSeen> {
        Some(LastSeen {
            key: self.key()?,
            at_us: self.closed_us,
            machine: Machine::new(&self.machine_id, &self.machine, self.later_user.as_ref().unwrap_or(&self.user)),
            reason: self.reason,
            network: self.network,
        })
    }
}

/// The current networks by ID, each with the names of its machines by their IDs.
pub(super) struct Names(HashMap<u32, (Arc<Network>, MachineNames)>);

type MachineNames = HashMap<Box<str>, Box<str>>;

impl Names {
    pub(super) fn new(networks: Vec<Arc<Network>>) -> Self {
        let index = |network: Arc<Network>| {
            let rosters = network.rosters();
            let machines = rosters.iter().rev().flat_map(|roster| roster.values()).filter(|machine| !machine.id.is_empty());
            (network.id.0, (network, machines.map(|machine| (machine.id.clone(), machine.name.clone())).collect()))
        };
        Self(networks.into_iter().map(index).collect())
    }
}

/// The egress of earlier runs, for the budget.
#[derive(Debug, Default)]
pub(super) struct EgressHistory {
    pub(super) days: BTreeMap<u32, u64>,
    /// When the node began counting.
    pub(super) since_us: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error(transparent)]
    Database(Box<redb::Error>),
    #[error("a record is damaged: {0}")]
    Record(prost::DecodeError),
    #[error("it has format {0}, and this release knows only {FORMAT}: upgrade the node, or move the file away")]
    Format(u64),
}

macro_rules! from_redb {
    ($($error:ty),*) => {$(
        impl From<$error> for StoreError {
            fn from(error: $error) -> Self {
                Self::Database(Box::new(error.into()))
            }
        }
    )*};
}

from_redb!(io::Error, redb::Error, redb::CommitError, redb::StorageError, redb::TableError, redb::TransactionError);

type Result<T> = std::result::Result<T, StoreError>;

/// Where a damaged database is moved to.
pub(super) fn damaged_copy(file: &Path) -> PathBuf {
    file.with_added_extension("damaged")
}

/// The database, with the tables of one ledger: the node's own, or a [copy](Self::copy).
#[derive(Debug)]
pub(super) struct Store {
    database: Arc<Database>,
    tables: [String; 2],
    pub(super) capacity: Capacity,
}

impl Store {
    /// Opens or creates the database. A damaged one is moved aside, because the node must not stop counting.
    pub(super) fn open(file: &Path, now_us: u64) -> Result<Self> {
        let database = match open_checked(file) {
            Err(error) if is_damage(&error) => {
                tracing::warn!(file = %file.display(), %error, "the usage database is damaged; starting a new one");
                std::fs::rename(file, damaged_copy(file))?;
                open_checked(file)?
            }
            opened => opened?,
        };
        let store = Self { database: Arc::new(database), tables: ["clients", "traffic"].map(str::to_owned), capacity: CAPACITY };
        // The marker distinguishes an emptied or deleted database from that of a new node.
        let marker = file.with_extension("created");
        match store.meta("format")? {
            Some(FORMAT) => {}
            Some(format) => return Err(StoreError::Format(format)),
            None => store.change(|transaction| {
                drop((
                    transaction.open_table(store.clients())?,
                    transaction.open_table(store.traffic())?,
                    transaction.open_table(EGRESS)?,
                ));
                let mut meta = transaction.open_table(META)?;
                meta.insert("format", FORMAT)?;
                meta.insert("created_us", now_us)?;
                if marker.exists() || damaged_copy(file).exists() {
                    touch(&damaged_copy(file))?;
                    meta.insert("follows_loss", 1)?;
                }
                Ok(true)
            })?,
        }
        touch(&marker)?;
        Ok(store)
    }

    /// Encoded [`Record`]s.
    fn clients(&self) -> TableDefinition<'_, ClientId, &'static [u8]> {
        TableDefinition::new(&self.tables[0])
    }

    /// Bytes sent and received, by day and [`ClientId`].
    fn traffic(&self) -> TableDefinition<'_, (u32, u64, u32), (u64, u64)> {
        TableDefinition::new(&self.tables[1])
    }

    /// Whether the node had another database before this one.
    pub(super) fn follows_loss(&self) -> Result<bool> {
        Ok(self.meta("follows_loss")?.is_some())
    }

    fn meta(&self, name: &str) -> Result<Option<u64>> {
        match self.database.begin_read()?.open_table(META) {
            Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
            meta => Ok(meta?.get(name)?.map(|value| value.value())),
        }
    }

    /// Commits what `change` does, if it returns true.
    fn change(&self, change: impl FnOnce(&WriteTransaction) -> Result<bool>) -> Result<()> {
        let transaction = self.database.begin_write()?;
        if change(&transaction)? { Ok(transaction.commit()?) } else { Ok(transaction.abort()?) }
    }

    pub(super) fn write(&self, batch: &Batch, holdings: &Holdings, now_us: u64) -> Result<()> {
        self.change(|transaction| {
            let (mut clients, mut traffic) = (transaction.open_table(self.clients())?, transaction.open_table(self.traffic())?);
            // Apply opens before closes, because a connection may have opened under one user and closed under another.
            let (closing, others): (Vec<_>, Vec<_>) = batch.entries.iter().partition(|(_, entry)| entry.connections < 0);
            for (&(id, day, _), entry) in others.into_iter().chain(closing) {
                let (hash, network) = self.record(&mut clients, id, day, entry, now_us)?;
                if entry.bytes != [0; 2] {
                    let (sent, received) = traffic.get((day, hash, network))?.map_or((0, 0), |bytes| bytes.value());
                    traffic.insert((day, hash, network), (sent + entry.bytes[0], received + entry.bytes[1]))?;
                }
            }
            let mut egress = transaction.open_table(EGRESS)?;
            for (day, bytes) in &batch.egress {
                let before = egress.get(day)?.map_or(0, |bytes| bytes.value());
                egress.insert(day, before + bytes)?;
            }
            transaction.open_table(META)?.insert("written_us", now_us)?;
            copies::save_holdings(transaction, holdings)?;
            Ok(true)
        })
    }

    /// Updates the client's record, and returns the ID under which its traffic counts.
    fn record(
        &self,
        clients: &mut Table<'_, ClientId, &[u8]>,
        id: ClientId,
        day: u32,
        entry: &Entry,
        now_us: u64,
    ) -> Result<ClientId> {
        let before = clients.get(id)?.map(|encoded| decode(encoded.value())).transpose()?;
        if before.is_none() && id.0 != OTHERS && clients.len()? >= self.capacity.clients {
            return self.record(clients, (OTHERS, id.1), day, entry, now_us);
        }
        let mut record = before.clone().unwrap_or_else(|| Record::new(id, entry, now_us));
        if record.user.is_empty() && record.machine.is_empty() && id.0 != OTHERS {
            record.name(entry.machine.clone(), now_us);
        }
        record.last_day = record.last_day.max(day);
        record.connections = record.connections.saturating_add_signed(entry.connections);
        if let Some((at_us, reason)) = entry.closed {
            (record.closed_us, record.reason) = (at_us, reason.to_owned());
        }
        if before.as_ref() != Some(&record) {
            record.changed_us = now_us;
            clients.insert(id, &record.encode_to_vec()[..])?;
        }
        match &entry.machine {
            Some(Machine { user, .. }) if id.0 != OTHERS && !user.is_empty() && **user != record.user => {
                let traffic = Entry { connections: 0, closed: None, ..entry.clone() };
                self.record(clients, (hash_with_user(id.0, user), id.1), day, &traffic, now_us)
            }
            _ => Ok(id),
        }
    }

    /// Applies the current names to all records, also to those of a machine's earlier keys.
    pub(super) fn rename(&self, names: &Names, now_us: u64) -> Result<()> {
        self.edit_records(now_us, |(_, network), record| {
            let Some((network, by_id)) = names.0.get(&network) else { return };
            match (record.key().and_then(|key| network.machine(&key)), by_id.get(&*record.machine_id)) {
                (None, Some(name)) => record.set_machine(name, now_us),
                (machine, _) => record.name(machine, now_us),
            }
        })
    }

    /// Marks the connections that are recorded as open as closed at the time of the last write.
    pub(super) fn close_connections(&self, reason: &str) -> Result<()> {
        let written_us = self.meta("written_us")?.unwrap_or(0);
        self.edit_records(written_us, |_, record| {
            if record.connections > 0 {
                (record.connections, record.closed_us, record.reason) = (0, written_us, reason.to_owned());
            }
        })
    }

    fn edit_records(&self, now_us: u64, edit: impl Fn(ClientId, &mut Record)) -> Result<()> {
        self.change(|transaction| {
            let (mut clients, mut edited) = (transaction.open_table(self.clients())?, Vec::new());
            for entry in clients.iter()? {
                let (id, before) = entry?;
                let mut record = decode(before.value())?;
                edit(id.value(), &mut record);
                if record.encode_to_vec() != before.value() {
                    edited.push((id.value(), Record { changed_us: now_us, ..record }.encode_to_vec()));
                }
            }
            for (id, encoded) in &edited {
                clients.insert(id, &encoded[..])?;
            }
            Ok(!edited.is_empty())
        })
    }

    /// Deletes what is older than `first_day`, and further days while there are too many rows. The egress table is tiny, so it is
    /// pruned only by age.
    pub(super) fn prune(&self, mut first_day: u32) -> Result<()> {
        self.change(|transaction| {
            transaction.open_table(EGRESS)?.retain_in(..first_day, |_, _| false)?;
            let mut traffic = transaction.open_table(self.traffic())?;
            loop {
                traffic.retain_in(..(first_day, 0, 0), |_, _| false)?;
                let oldest = traffic.first()?.map(|(key, _)| key.value().0);
                match oldest {
                    Some(oldest) if traffic.len()? > self.capacity.rows => first_day = oldest + 1,
                    _ => break,
                }
            }
            let is_kept = |record: Record| record.last_day >= first_day || record.connections > 0;
            transaction.open_table(self.clients())?.retain(|_, encoded| decode(encoded).is_ok_and(is_kept))?;
            Ok(true)
        })
    }

    /// The days that have traffic.
    pub(super) fn days(&self) -> Result<BTreeSet<u32>> {
        let (traffic, mut days) = (self.database.begin_read()?.open_table(self.traffic())?, BTreeSet::new());
        let mut next = traffic.first()?;
        while let Some(day) = next.map(|(key, _)| key.value().0) {
            days.insert(day);
            next = traffic.range((Excluded((day, u64::MAX, u32::MAX)), Unbounded))?.next().transpose()?;
        }
        Ok(days)
    }

    pub(super) fn egress(&self) -> Result<EgressHistory> {
        let table = self.database.begin_read()?.open_table(EGRESS)?;
        let days = table.iter()?.map(|entry| entry.map(|(day, bytes)| (day.value(), bytes.value())));
        Ok(EgressHistory { days: days.collect::<redb::Result<_>>()?, since_us: self.meta("created_us")?.unwrap_or(0) })
    }

    /// Visits a row for each client that had traffic on these days.
    pub(super) fn visit_rows(&self, days: RangeInclusive<u32>, visit: &mut dyn FnMut(UsageRow)) -> Result<()> {
        let transaction = self.database.begin_read()?;
        let (traffic, clients) = (transaction.open_table(self.traffic())?, transaction.open_table(self.clients())?);
        let ids: Vec<ClientId> = clients.iter()?.map(|entry| Ok(entry?.0.value())).collect::<Result<_>>()?;
        let (mut totals, mut at, mut current_day) = (vec![(0_u64, 0_u64); ids.len()], 0, *days.start());
        // Each day has its clients in the order of `ids`, so a merge needs no lookup.
        for entry in traffic.range((*days.start(), 0, 0)..=(*days.end(), u64::MAX, u32::MAX))? {
            let (key, bytes) = entry?;
            let ((day, hash, network), (sent, received)) = (key.value(), bytes.value());
            if day != current_day {
                (at, current_day) = (0, day);
            }
            at += ids[at..].iter().take_while(|id| **id < (hash, network)).count();
            if ids.get(at) == Some(&(hash, network)) {
                totals[at] = (totals[at].0.saturating_add(sent), totals[at].1.saturating_add(received));
            }
        }
        for (entry, (sent_bytes, received_bytes)) in clients.iter()?.zip(totals).filter(|(_, total)| *total != (0, 0)) {
            let (_, encoded) = entry?;
            let Record { network, protocol, client, machine_id, machine, user, named_us, .. } = decode(encoded.value())?;
            let id = if machine_id.is_empty() { client } else { machine_id };
            visit(UsageRow { node: String::new(), network, protocol, user, machine, id, sent_bytes, received_bytes, named_us });
        }
        Ok(())
    }

    pub(super) fn last_seen(&self, key: &NodePublic) -> Result<Option<LastSeen>> {
        let (hash, clients) = (hash_of(&Client::Derp(*key)), self.database.begin_read()?.open_table(self.clients())?);
        let records = clients.range((hash, 0)..=(hash, u32::MAX))?.map(|entry| decode(entry?.1.value()));
        let last = records.collect::<Result<Vec<_>>>()?.into_iter().max_by_key(|record| record.closed_us);
        Ok(last.filter(|record| record.closed_us > 0).and_then(Record::into_last_seen))
    }

    /// The DERP clients whose last name `matches`.
    pub(super) fn named(&self, matches: impl Fn(&str) -> bool) -> Result<Vec<LastSeen>> {
        let mut found = Vec::new();
        for entry in self.database.begin_read()?.open_table(self.clients())?.iter()? {
            let record = Some(decode(entry?.1.value())?).filter(|record| matches(&record.machine));
            found.extend(record.and_then(Record::into_last_seen));
        }
        Ok(found)
    }
}

/// Creates `file` if it does not exist.
fn touch(file: &Path) -> io::Result<()> {
    OpenOptions::new().append(true).create(true).mode(0o600).open(file).map(drop)
}

fn decode(encoded: &[u8]) -> Result<Record> {
    Record::decode(encoded).map_err(StoreError::Record)
}

fn open_checked(file: &Path) -> std::result::Result<Database, redb::Error> {
    if file.symlink_metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
        create_atomically(file)?;
    }
    touch(file)?;
    // Without the check, redb may panic on a damaged page.
    Ok(Database::builder().set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true).create(file)?)
}

/// Creates the database under a temporary name. redb writes its magic number last, so a crash would leave a file that looks
/// damaged.
fn create_atomically(file: &Path) -> std::result::Result<(), redb::Error> {
    let partial = file.with_added_extension("new");
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
    drop(Database::builder().create(&partial)?);
    Ok(std::fs::rename(partial, file)?)
}

fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Io(error) => matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof),
        error => matches!(error, redb::Error::Corrupted(_)),
    }
}
