//! The sizes of relations, in bytes.

use basalt_base::{DatabaseId, IndexId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::Datum;
use basalt_types::schema::TableRef;

use super::RingFunctions;
use crate::pg_catalog::visible_indexes;

/// The size of an empty index in PostgreSQL, which monitoring queries divide by. It is also the
/// whole size of a primary key's index, whose entries are the table's rows.
const EMPTY_INDEX_BYTES: u64 = 8_192;
/// The size of a database without tables. It is never 0 in PostgreSQL, so queries divide by it too.
const EMPTY_DATABASE_BYTES: u64 = 8_192;

impl RingFunctions<'_> {
    /// Evaluates a size function of a relation. Returns `None` for any other function.
    pub(super) fn evaluate_size(&self, function: &str, args: &[Datum]) -> Option<SqlResult<Datum>> {
        let [Datum::Oid(oid), fork @ ..] = args else { return None };
        let (counts_own, counts_indexes) = match (function, fork) {
            ("pg_total_relation_size", []) => (true, true),
            ("pg_relation_size" | "pg_table_size", []) => (true, false),
            ("pg_indexes_size", []) => (false, true),
            ("pg_relation_size", [Datum::Text(fork)]) => match &**fork {
                "main" => (true, false),
                "fsm" | "vm" | "init" => (false, false),
                _ => {
                    return Some(Err(SqlError::new(
                        SqlState::InvalidParameterValue,
                        "invalid fork name",
                    )));
                }
            },
            _ => return None,
        };
        if self.relation_name(*oid).is_none() {
            return Some(Ok(Datum::Null));
        }
        let (own, indexes) = self.own_and_index_bytes(*oid);
        let bytes = own * u64::from(counts_own) + indexes * u64::from(counts_indexes);
        Some(Ok(Datum::Int8(i64::try_from(bytes).unwrap_or(i64::MAX))))
    }

    /// Returns the total size of `databases`, which includes the `pg_total_relation_size` of each
    /// of their tables.
    pub(super) fn size_of_databases(&self, databases: impl Iterator<Item = DatabaseId>) -> Datum {
        let mut bytes = 0;
        for database in databases {
            bytes += EMPTY_DATABASE_BYTES;
            for table in self.ring.catalog.databases.objects(database).tables.iter() {
                bytes += self.stored_bytes(table) + empty_indexes_bytes(table);
            }
        }
        Datum::Int8(i64::try_from(bytes).unwrap_or(i64::MAX))
    }

    /// Returns the size of the table or index `oid` itself, and that of its indexes.
    fn own_and_index_bytes(&self, oid: u32) -> (u64, u64) {
        let tables = &self.ring.catalog.tables;
        if let Some(table) = tables.get(TableId(oid)) {
            let indexes =
                table.indexes.iter().map(|index| self.bytes_of_index(table, index.id)).sum();
            let empty = empty_indexes_bytes(table);
            return (self.stored_bytes(table).saturating_sub(indexes), indexes + empty);
        }
        let is_visible =
            |table: &&TableRef| visible_indexes(table).iter().any(|index| index.oid == oid);
        let table = tables.by_index(IndexId(oid)).filter(is_visible);
        let bytes = |table| self.bytes_of_index(table, IndexId(oid)) + empty_index_bytes(table);
        (table.map_or(0, bytes), 0)
    }

    fn bytes_of_index(&self, table: &TableRef, index: IndexId) -> u64 {
        let global =
            table.global_index(index).map_or(0, |global| (self.table_bytes)(global.table().id));
        (self.index_bytes)(table.id, index) + global
    }

    /// Returns the bytes of a table's rows and indexes, including its global indexes.
    pub(super) fn stored_bytes(&self, table: &TableRef) -> u64 {
        table.index_tables().chain([table]).map(|stored| (self.table_bytes)(stored.id)).sum()
    }
}

fn empty_indexes_bytes(table: &TableRef) -> u64 {
    visible_indexes(table).len() as u64 * empty_index_bytes(table)
}

fn empty_index_bytes(table: &TableRef) -> u64 {
    if table.is_partitioned() { 0 } else { EMPTY_INDEX_BYTES }
}
