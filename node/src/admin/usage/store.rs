//! The node's usage database: a record for each client, and its bytes on each UTC day.
//!
//! The tables and [`Record`] are a stored format. Later releases must read them; a change needs a new [`FORMAT`].

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use causeway_proto::key::NodePublic;
use causeway_rpc::wire::networks::UsageRow;
use prost::Message;
use redb::{Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, Table, TableDefinition, WriteTransaction};

use super::batch::{Batch, ClientId, Entry, LastSeen, OTHERS, hash_of};
use crate::dataplane::networks::{Client, Machine, Networks};

/// In the data directory.
pub(super) const FILE: &str = "usage.redb";

const FORMAT: u64 = 1;

/// Disconnect reasons of the clients that were connected when the process ended.
pub(super) const STOPPED: &str = "node_stopped";
pub(super) const CRASHED: &str = "node_crashed";

/// Encoded [`Record`]s.
const CLIENTS: TableDefinition<'_, ClientId, &[u8]> = TableDefinition::new("clients");
/// Bytes sent and received, by day and [`ClientId`].
const TRAFFIC: TableDefinition<'_, (u32, u64, u32), (u64, u64)> = TableDefinition::new("traffic");
/// The node's egress by day.
const EGRESS: TableDefinition<'_, u32, u64> = TableDefinition::new("egress");
/// `format`, and the times `created_us` and `written_us`.
const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");

const CACHE_BYTES: usize = 4 << 20;

/// The bounds on the size of the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    /// Further clients are added up as one for each network.
    pub(super) clients: u64,
    /// Beyond this many rows of [`TRAFFIC`], the oldest days are deleted early.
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
    /// The last names that its network had for it.
    #[prost(string, tag = "4")]
    machine_id: String,
    #[prost(string, tag = "5")]
    machine: String,
    #[prost(string, tag = "6")]
    user: String,
    /// The last day on which it was active.
    #[prost(uint32, tag = "7")]
    last_day: u32,
    /// Its open DERP connections.
    #[prost(uint64, tag = "8")]
    connections: u64,
    /// Its last disconnect.
    #[prost(uint64, tag = "9")]
    closed_us: u64,
    #[prost(string, tag = "10")]
    reason: String,
}

impl Record {
    fn new((hash, _): ClientId, Entry { meter, .. }: &Entry) -> Self {
        let (protocol, client, user) = match &meter.client {
            _ if hash == OTHERS => ("(others)", "(others)".to_owned(), ""),
            Client::Derp(key) => (meter.client.protocol(), key.to_text(), ""),
            Client::Other { protocol, id, user } => (*protocol, id.to_string(), &**user),
        };
        let (network, protocol, user) = (meter.network.key.clone(), protocol.to_owned(), user.to_owned());
        let mut record = Self { network, protocol, client, user, ..Self::default() };
        record.name(meter.machine().filter(|_| hash != OTHERS));
        record
    }

    /// Keeps the old names if there are no new ones: a control plane forgets a key as soon as it is replaced.
    fn name(&mut self, machine: Option<Machine>) {
        if let Some(Machine { id, name, user }) = machine {
            (self.machine_id, self.machine, self.user) = (id.into(), name.into(), user.into());
        }
    }
}

/// What the budget needs of earlier runs.
#[derive(Debug, Default)]
pub(super) struct EgressHistory {
    pub(super) days: BTreeMap<u32, u64>,
    /// Since when the node has counted.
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

#[derive(Debug)]
pub(super) struct Store {
    database: Database,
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
        let store = Self { database, capacity: CAPACITY };
        match store.meta("format")? {
            Some(FORMAT) => {}
            Some(format) => return Err(StoreError::Format(format)),
            None => store.change(|transaction| {
                drop((transaction.open_table(CLIENTS)?, transaction.open_table(TRAFFIC)?, transaction.open_table(EGRESS)?));
                let mut meta = transaction.open_table(META)?;
                meta.insert("format", FORMAT)?;
                meta.insert("created_us", now_us)?;
                Ok(true)
            })?,
        }
        Ok(store)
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

    pub(super) fn write(&self, batch: &Batch, now_us: u64) -> Result<()> {
        self.change(|transaction| {
            let (mut clients, mut traffic) = (transaction.open_table(CLIENTS)?, transaction.open_table(TRAFFIC)?);
            for (&(id, day), entry) in &batch.entries {
                let (hash, network) = self.record(&mut clients, id, day, entry)?;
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
            Ok(true)
        })
    }

    /// Updates the client's record, and returns the ID under which its traffic counts.
    fn record(&self, clients: &mut Table<'_, ClientId, &[u8]>, id: ClientId, day: u32, entry: &Entry) -> Result<ClientId> {
        let before = clients.get(id)?.map(|encoded| decode(encoded.value())).transpose()?;
        if before.is_none() && id.0 != OTHERS && clients.len()? >= self.capacity.clients {
            return self.record(clients, (OTHERS, id.1), day, entry);
        }
        let mut record = before.clone().unwrap_or_else(|| Record::new(id, entry));
        record.last_day = record.last_day.max(day);
        record.connections = record.connections.saturating_add_signed(entry.connections);
        if let Some((at_us, reason)) = entry.closed {
            (record.closed_us, record.reason) = (at_us, reason.to_owned());
        }
        if before.as_ref() != Some(&record) {
            clients.insert(id, &record.encode_to_vec()[..])?;
        }
        Ok(id)
    }

    /// Applies the current names to all records.
    pub(super) fn rename(&self, networks: &Networks) -> Result<()> {
        self.edit_records(|record| {
            let known = networks.find(&record.network).zip(record.client.parse::<NodePublic>().ok());
            record.name(known.filter(|_| record.protocol == "derp").and_then(|(network, key)| network.machine(&key)));
        })
    }

    /// Ends the connections that are recorded as open, at the time of the last write.
    pub(super) fn close_connections(&self, reason: &str) -> Result<()> {
        let written_us = self.meta("written_us")?.unwrap_or(0);
        self.edit_records(|record| {
            if record.connections > 0 {
                (record.connections, record.closed_us, record.reason) = (0, written_us, reason.to_owned());
            }
        })
    }

    fn edit_records(&self, edit: impl Fn(&mut Record)) -> Result<()> {
        self.change(|transaction| {
            let (mut clients, mut edited) = (transaction.open_table(CLIENTS)?, Vec::new());
            for entry in clients.iter()? {
                let (id, before) = entry?;
                let mut record = decode(before.value())?;
                edit(&mut record);
                edited.extend(Some((id.value(), record.encode_to_vec())).filter(|(_, after)| after != before.value()));
            }
            for (id, encoded) in &edited {
                clients.insert(id, &encoded[..])?;
            }
            Ok(!edited.is_empty())
        })
    }

    /// Deletes what is older than `first_day`, and further days while there are too many rows. Egress is tiny, and only ages out.
    pub(super) fn prune(&self, mut first_day: u32) -> Result<()> {
        self.change(|transaction| {
            transaction.open_table(EGRESS)?.retain_in(..first_day, |_, _| false)?;
            let mut traffic = transaction.open_table(TRAFFIC)?;
            loop {
                traffic.retain_in(..(first_day, 0, 0), |_, _| false)?;
                let oldest = traffic.first()?.map(|(key, _)| key.value().0);
                match oldest {
                    Some(oldest) if traffic.len()? > self.capacity.rows => first_day = oldest + 1,
                    _ => break,
                }
            }
            let is_kept = |record: Record| record.last_day >= first_day || record.connections > 0;
            transaction.open_table(CLIENTS)?.retain(|_, encoded| decode(encoded).is_ok_and(is_kept))?;
            Ok(true)
        })
    }

    pub(super) fn egress(&self) -> Result<EgressHistory> {
        let table = self.database.begin_read()?.open_table(EGRESS)?;
        let days = table.iter()?.map(|entry| entry.map(|(day, bytes)| (day.value(), bytes.value())));
        Ok(EgressHistory { days: days.collect::<redb::Result<_>>()?, since_us: self.meta("created_us")?.unwrap_or(0) })
    }

    /// A row for each client that had traffic on these days.
    pub(super) fn rows(&self, days: RangeInclusive<u32>) -> Result<Vec<UsageRow>> {
        let transaction = self.database.begin_read()?;
        let (traffic, clients) = (transaction.open_table(TRAFFIC)?, transaction.open_table(CLIENTS)?);
        let ids: Vec<ClientId> = clients.iter()?.map(|entry| Ok(entry?.0.value())).collect::<Result<_>>()?;
        let (mut totals, mut at, mut current_day) = (vec![(0, 0); ids.len()], 0, *days.start());
        // Each day has its clients in the order of `ids`, so a merge needs no lookup.
        for entry in traffic.range((*days.start(), 0, 0)..=(*days.end(), u64::MAX, u32::MAX))? {
            let (key, bytes) = entry?;
            let ((day, hash, network), (sent, received)) = (key.value(), bytes.value());
            if day != current_day {
                (at, current_day) = (0, day);
            }
            at += ids[at..].iter().take_while(|id| **id < (hash, network)).count();
            if ids.get(at) == Some(&(hash, network)) {
                totals[at] = (totals[at].0 + sent, totals[at].1 + received);
            }
        }
        let mut rows = Vec::new();
        for (entry, (sent_bytes, received_bytes)) in clients.iter()?.zip(totals).filter(|(_, total)| *total != (0, 0)) {
            let (_, encoded) = entry?;
            let Record { network, protocol, client, machine_id, machine, user, .. } = decode(encoded.value())?;
            let id = if machine_id.is_empty() { client } else { machine_id };
            rows.push(UsageRow { node: String::new(), network, protocol, user, machine, id, sent_bytes, received_bytes });
        }
        Ok(rows)
    }

    pub(super) fn last_seen(&self, key: &NodePublic) -> Result<Option<LastSeen>> {
        let (hash, clients) = (hash_of(&Client::Derp(*key)), self.database.begin_read()?.open_table(CLIENTS)?);
        let records = clients.range((hash, 0)..=(hash, u32::MAX))?.map(|entry| decode(entry?.1.value()));
        let last = records.collect::<Result<Vec<_>>>()?.into_iter().max_by_key(|record| record.closed_us);
        Ok(last.filter(|record| record.closed_us > 0).map(|record| LastSeen {
            at_us: record.closed_us,
            machine: Machine::new(&record.machine_id, &record.machine, &record.user),
            reason: record.reason,
            network: record.network,
        }))
    }
}

fn decode(encoded: &[u8]) -> Result<Record> {
    Record::decode(encoded).map_err(StoreError::Record)
}

fn open_checked(file: &Path) -> std::result::Result<Database, redb::Error> {
    drop(OpenOptions::new().append(true).create(true).mode(0o600).open(file)?);
    // Without the check, redb may panic on a damaged page.
    Ok(Database::builder().set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true).create(file)?)
}

fn is_damage(error: &redb::Error) -> bool {
    match error {
        redb::Error::Io(error) => matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof),
        error => matches!(error, redb::Error::Corrupted(_)),
    }
}
