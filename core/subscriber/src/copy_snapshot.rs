//! The snapshot from which one table is copied, and its protection from the publisher's DDL.
//!
//! A temporary slot provides a snapshot together with the position at which it was taken. In
//! PostgreSQL, DDL ignores snapshots: a table that has been rewritten or replaced since then
//! appears empty, and `COPY` uses the current columns and partitions. A lock prevents such changes,
//! but can be taken only after the slot has been created, which waits for running DDL to end. The
//! changes in between are therefore detected, and the copy starts over.
//!
//! Source: PostgreSQL 18 manual, section 13.6.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_pgwire::protocol_violation;
use basalt_routine::{RoutineContext, random_bytes};
use basalt_types::lsn;
use basalt_types::schema::TableDef;

use crate::upstream::Upstream;
use crate::worker_session::{literal, quoted_name};

/// A transaction on the publisher that uses the snapshot of a temporary slot.
pub struct CopySnapshot {
    slot: String,
    /// The position before which the snapshot has every transaction.
    pub lsn: u64,
}

impl CopySnapshot {
    /// Begins the transaction.
    pub fn open(
        routine_context: &RoutineContext<'_>,
        upstream: &mut Upstream,
    ) -> SqlResult<CopySnapshot> {
        let number = u64::from_be_bytes(random_bytes(routine_context.engine));
        let slot = format!("basalt_copy_{number:016x}");
        let sql = format!("CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput USE_SNAPSHOT");
        routine_context
            .wait(upstream.query("BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ"))??;
        let rows = routine_context.wait(upstream.query(&sql))??;
        let position = rows.first().and_then(|row| row.get(1)?.as_deref());
        let position =
            position.ok_or_else(|| protocol_violation("the new slot has no position"))?;
        Ok(CopySnapshot { slot, lsn: lsn::parse(position)? })
    }

    /// Ends the transaction, which releases its locks, and drops the slot.
    pub fn close(
        self,
        routine_context: &RoutineContext<'_>,
        upstream: &mut Upstream,
    ) -> SqlResult<()> {
        routine_context.wait(upstream.query("ROLLBACK"))??;
        let sql = format!("DROP_REPLICATION_SLOT {}", self.slot);
        routine_context.wait(upstream.query(&sql))?.map(drop)
    }
}

/// Locks the publisher's table with the name of `table`, in the transaction of a [`CopySnapshot`].
///
/// # Errors
/// `40001` if the table has been altered since the snapshot was taken.
pub fn lock_table(
    routine_context: &RoutineContext<'_>,
    upstream: &mut Upstream,
    table: &TableDef,
) -> SqlResult<()> {
    // Basalt itself fails a snapshot that uses a newer definition.
    if upstream.is_basalt() {
        return Ok(());
    }
    // Unlike `LOCK TABLE`, this query needs the privilege on only one column.
    let sql = format!("SELECT FROM {} LIMIT 0; {}", quoted_name(table), unchanged_query(table));
    if routine_context.wait(upstream.query(&sql))?? == [[Some("t".to_owned())]] {
        return Ok(());
    }
    let message = "the table was altered on the publisher after its snapshot was taken";
    Err(SqlError::new(SqlState::SerializationFailure, message))
}

/// Returns a query that tells whether the name of `table` still leads to the files, partitions and
/// columns that it has in the snapshot. A scan of a system catalog sees the snapshot, whereas the
/// functions see the current state.
fn unchanged_query(table: &TableDef) -> String {
    let (schema, name) = (literal(&table.schema), literal(&table.name));
    let current = format!("{}::regclass", literal(&quoted_name(table)));
    format!(
        "WITH RECURSIVE root AS ( \
           SELECT c.oid, c.relfilenode, c.relnatts \
           FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
           WHERE n.nspname = {schema} AND c.relname = {name}), \
         earlier AS ( \
           SELECT oid, relfilenode FROM root UNION ALL \
           SELECT c.oid, c.relfilenode \
           FROM earlier JOIN pg_inherits i ON i.inhparent = earlier.oid AND NOT i.inhdetachpending \
           JOIN pg_class c ON c.oid = i.inhrelid AND c.relispartition), \
         present (oid) AS ( \
           SELECT {current}::oid UNION SELECT relid::oid FROM pg_partition_tree({current})) \
         SELECT ARRAY(SELECT (oid, nullif(relfilenode, 0))::text FROM earlier ORDER BY oid) \
              = ARRAY(SELECT (oid, pg_relation_filenode(oid))::text FROM present ORDER BY oid) \
            AND NOT EXISTS ( \
              SELECT FROM root CROSS JOIN generate_series(1, root.relnatts + 1) AS number \
              LEFT JOIN pg_attribute a ON a.attrelid = root.oid AND a.attnum = number \
              WHERE a.attname::text IS DISTINCT FROM \
                (pg_identify_object_as_address('pg_class'::regclass, root.oid, number)) \
                .object_names[3])"
    )
}
