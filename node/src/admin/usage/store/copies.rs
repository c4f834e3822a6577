//! Stores copies of other nodes' ledgers (usage records). Each copy has two tables of its own, laid out like the node's. After a
//! rollback, release 0.2.0 ignores these tables.

use std::sync::Arc;

use causeway_rpc::wire::networks::{Holdings, LedgerChunk, LedgerClient, LedgerTraffic};
use prost::Message;
use redb::{ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use super::{Result, Store, StoreError, decode};
use crate::admin::usage::ledgers::day_of_us;

/// The encoded [`Holdings`], by the version of their format.
const HOLDINGS: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("holdings");
const HOLDINGS_FORMAT: u32 = 1;

/// Entries per chunk. With the longest names, a chunk stays below gRPC's limit of 4 MiB. Several are in memory at once.
const CLIENTS_PER_CHUNK: usize = 2_000;
const ROWS_PER_CHUNK: usize = 10_000;

/// Successive exports overlap by this much, for counts that were read before midnight and written after it, and for clock
/// corrections.
const OVERLAP_US: u64 = 60_000_000;

pub(super) fn save_holdings(transaction: &WriteTransaction, holdings: &Holdings) -> Result<()> {
    transaction.open_table(HOLDINGS)?.insert(HOLDINGS_FORMAT, &holdings.encode_to_vec()[..])?;
    Ok(())
}

impl Store {
    /// The same database, with the records of another node's ledger.
    pub(crate) fn copy(&self, ledger: u64) -> Self {
        let tables = ["clients", "traffic"].map(|table| format!("{table}.{ledger:016x}"));
        Self { database: Arc::clone(&self.database), tables, capacity: self.capacity }
    }

    pub(crate) fn holdings(&self) -> Result<Holdings> {
        let table = match self.database.begin_read()?.open_table(HOLDINGS) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(Holdings::default()),
            table => table?,
        };
        let encoded = table.get(HOLDINGS_FORMAT)?;
        encoded.map_or(Ok(Holdings::default()), |encoded| Holdings::decode(encoded.value()).map_err(StoreError::Record))
    }

    /// Passes what has changed since `since_us` to `send`, until that returns false. Returns the last chunk instead of sending it.
    pub(crate) fn export(&self, id: u64, since_us: u64, send: impl Fn(LedgerChunk) -> bool) -> Result<Option<LedgerChunk>> {
        let empty = || LedgerChunk { id, since_us, ..LedgerChunk::default() };
        let (transaction, from_us, mut chunk) = (self.database.begin_read()?, since_us.saturating_sub(OVERLAP_US), empty());
        for entry in transaction.open_table(self.clients())?.iter()? {
            let (key, encoded) = entry?;
            if !(1..from_us).contains(&decode(encoded.value())?.changed_us) {
                let (client, network) = key.value();
                chunk.clients.push(LedgerClient { client, network, record: encoded.value().to_vec().into() });
            }
            if chunk.clients.len() == CLIENTS_PER_CHUNK && !send(std::mem::replace(&mut chunk, empty())) {
                return Ok(None);
            }
        }
        for entry in transaction.open_table(self.traffic())?.range((day_of_us(from_us), 0, 0)..)? {
            let (key, bytes) = entry?;
            let ((day, client, network), (sent_bytes, received_bytes)) = (key.value(), bytes.value());
            chunk.traffic.push(LedgerTraffic { day, client, network, sent_bytes, received_bytes });
            if chunk.traffic.len() == ROWS_PER_CHUNK && !send(std::mem::replace(&mut chunk, empty())) {
                return Ok(None);
            }
        }
        Ok(Some(chunk))
    }

    /// Stores a chunk together with the holdings. A repeated or outdated chunk changes no figure.
    pub(crate) fn import(&self, chunk: &LedgerChunk, holdings: &Holdings) -> Result<()> {
        self.change(|transaction| {
            let (mut clients, mut traffic) = (transaction.open_table(self.clients())?, transaction.open_table(self.traffic())?);
            for LedgerClient { client, network, record } in &chunk.clients {
                decode(record)?;
                clients.insert((*client, *network), &record[..])?;
            }
            for row in &chunk.traffic {
                let key = (row.day, row.client, row.network);
                let (sent, received) = traffic.get(key)?.map_or((0, 0), |bytes| bytes.value());
                traffic.insert(key, (sent.max(row.sent_bytes), received.max(row.received_bytes)))?;
            }
            save_holdings(transaction, holdings)?;
            Ok(true)
        })
    }

    /// Deletes this copy, and stores the holdings that no longer list it.
    pub(crate) fn delete(&self, holdings: &Holdings) -> Result<()> {
        self.change(|transaction| {
            transaction.delete_table(self.clients())?;
            transaction.delete_table(self.traffic())?;
            save_holdings(transaction, holdings)?;
            Ok(true)
        })
    }
}
