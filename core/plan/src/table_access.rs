//! The summary of a statement that privilege checks, routing and locking use instead of its plan.

use std::collections::BTreeSet;

use basalt_base::{CatalogVersion, TableId};
use basalt_catalog::access::Required;
use basalt_expr::SessionUse;
use basalt_parser::{ForwardMode, ReadPreference};
use basalt_types::schema::TableDef;

use crate::definition_reads::DefinitionReads;
use crate::row_security::SecuredTable;
use crate::{ColumnsRead, RowLock};

/// Everything that a statement accesses, and the restrictions on where it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableAccess {
    pub relations: Relations,
    pub effects: SideEffects,
    pub locking: Locking,
    /// Whether the statement has a literal whose value can depend on the format settings.
    pub has_styled_literal: bool,
    /// The statement's `FORWARD` option, which overrides the session's setting.
    pub forward: Option<ForwardMode>,
    /// The statement's `READ_PREFERENCE` option, which overrides the setting outside a transaction.
    pub read_preference: Option<ReadPreference>,
    /// Whether the statement was planned with `session_replication_role` set to `replica`.
    pub is_replica_session: bool,
    /// Whether the statement is a schema change or grant for which planning has found no event
    /// trigger. It must be planned again if a newer catalog has one.
    pub expects_no_event_triggers: bool,
    /// Whether the statement is a piece of a [procedural](crate::procedural) one. It has no text,
    /// so it is never forwarded.
    pub is_internal: bool,
    /// Whether the statement's parameters are the [packed rows](crate::Prepared::with_packed_rows)
    /// that it inserts.
    pub has_packed_rows: bool,
    /// Whether each row that the statement inserts stands for a
    /// [statement of its own](crate::Prepared::with_parameter_sets).
    pub is_merged: bool,
    /// Whether the statement reads [one page](crate::Prepared::with_buckets) of a table, and its
    /// transaction will go on to read the others.
    pub is_page: bool,
    /// Whether the statement is a query that is expected to need several time slices.
    pub is_long: bool,
    /// Whether the replica sets that own the target rows execute the statement's DML plan. Only
    /// [`distributed`](crate::Prepared::distributed) sets this.
    pub writes_at_owners: bool,
    /// The carried columns of a procedural statement, of the part that finds its rows, and of the
    /// steps that write them.
    pub carried: Option<std::sync::Arc<crate::carried::CarriedPlan>>,
}

/// The tables and other catalog objects that a statement uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Relations {
    /// All relations that are read, directly, through views, for foreign key checks or as global
    /// indexes, without duplicates.
    pub reads: Vec<TableId>,
    /// The relations that the statement itself names and reads.
    pub direct_reads: Vec<TableId>,
    /// All tables that are written, including through views and referential actions, and their
    /// index tables.
    pub writes: Vec<TableId>,
    /// The relations that the statement itself names and writes.
    pub direct_writes: Vec<TableId>,
    /// The subsets of `reads` and `writes` without the partitions that the statement may never
    /// reach, or `None` if there are no such partitions.
    pub unconditional: Option<Box<UnconditionalTables>>,
    /// Whether the statement writes or locks rows, but only of temporary tables, and changes no
    /// definition.
    pub changes_only_temporary_tables: bool,
    /// Whether the statement may update a column of a primary key.
    pub changes_keys: bool,
    pub deletes_rows: bool,
    pub inserts_rows: bool,
    /// The privileges that the statement needs, in the order in which they are checked.
    pub required: Vec<Required>,
    /// The catalog version of each referenced table's definition. If these are equal on two
    /// instances, so are the plans.
    pub definitions: Vec<CatalogVersion>,
    /// The catalog lookups that a serializable transaction validates. Empty for internal
    /// statements, and for schema changes, which are resolved again at the commit.
    pub definition_reads: DefinitionReads,
    /// The OIDs of the user-defined functions that the statement calls.
    pub calls: Vec<u32>,
    /// Whether the statement selects from a sequence as a relation.
    pub reads_sequence: bool,
    /// The name of a materialized view that the statement writes, which only `REFRESH` may do.
    pub changes_view: Option<String>,
    /// The name of an unpopulated (`WITH NO DATA`) materialized view that the statement reads. The
    /// statement can be planned but not executed.
    pub unpopulated_view: Option<String>,
    /// The first table whose row-level security policies apply to the statement.
    pub secured_table: Option<SecuredTable>,
    /// The columns whose concurrent changes invalidate the statement's reads.
    pub columns_read: ColumnsRead,
}

/// The tables that a statement uses whatever its parameters and rows are. It waits for their locks
/// before it starts, but for those of a partition only when it reaches that partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnconditionalTables {
    pub reads: Vec<TableId>,
    pub writes: Vec<TableId>,
}

impl Relations {
    /// Returns the [unconditional](UnconditionalTables) part of [`Relations::reads`].
    pub fn unconditional_reads(&self) -> &[TableId] {
        self.unconditional.as_ref().map_or(&self.reads, |tables| &tables.reads)
    }

    /// Returns the [unconditional](UnconditionalTables) part of [`Relations::writes`].
    pub fn unconditional_writes(&self) -> &[TableId] {
        self.unconditional.as_ref().map_or(&self.writes, |tables| &tables.writes)
    }
}

/// The effects of a statement's built-in functions, and their dependence on its session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SideEffects {
    /// Whether the statement calls `nextval` or a related function. It then runs on the leader,
    /// with the session's sequence state.
    pub uses_sequences: bool,
    /// The sequences that `nextval` or `setval` names by a literal, without duplicates.
    pub advanced_sequences: Vec<TableId>,
    /// Whether the statement calls a function that waits, such as `pg_sleep` or `pg_advisory_lock`.
    pub may_wait: bool,
    /// Whether the statement calls `setval`, an advisory lock function or a function that signals a
    /// session. It is never forwarded, because such a call cannot be repeated or undone after a
    /// lost response.
    pub has_lasting_effects: bool,
    /// Whether the statement calls `pg_notify`.
    pub notifies: bool,
    /// The strongest use that the statement's built-in functions make of the session, if any.
    pub session_use: Option<SessionUse>,
    /// Whether the statement calls `statement_timestamp`.
    pub reads_statement_time: bool,
    /// Whether the statement calls a volatile function, so that two executions can differ.
    pub is_volatile: bool,
    /// Whether the statement calls a routine that is declared `VOLATILE` and is not inlined.
    pub calls_volatile_routine: bool,
    /// Whether the statement calls a routine that is declared `STABLE` and is not inlined.
    pub calls_stable_routine: bool,
    /// Whether a volatile routine is inlined and reads tables, so that it uses the statement's
    /// snapshot instead of a new one.
    pub inlines_volatile_query: bool,
    /// Whether the statement calls `pg_export_snapshot`, which needs a global snapshot.
    pub exports_snapshot: bool,
    /// Whether the only purpose of the statement is to take the snapshot that a cursor reads later.
    pub fixes_snapshot: bool,
    /// Whether the statement calls `pg_listening_channels`.
    pub reads_channels: bool,
    /// Whether the statement calls a function such as `inet_client_addr`. It is never forwarded,
    /// because only the session's instance has the [connection](basalt_expr::reads_connection).
    pub reads_connection: bool,
    /// Whether the statement may call `set_config` for a change that ends with its transaction.
    pub sets_locally: bool,
    /// Whether the statement calls `set_config`.
    pub changes_settings: bool,
}

/// The row locks that a statement takes in addition to those of its writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Locking {
    /// Whether `ON CONFLICT` locks the existing rows that it finds, because it may not write them
    /// at once.
    pub locks_conflicts: bool,
    /// The strongest mode among the locking clauses, if there are any. It determines the route and
    /// the table locks. Rows are locked by [`LockRows`](crate::Physical::LockRows).
    pub strongest_lock: Option<RowLock>,
}

impl TableAccess {
    pub fn read(&mut self, id: TableId) {
        self.read_indirectly(id);
        insert(&mut self.relations.direct_reads, id);
    }

    /// Records a read through a view or for a foreign key check.
    pub fn read_indirectly(&mut self, id: TableId) {
        self.relations.unconditional.iter_mut().for_each(|tables| insert(&mut tables.reads, id));
        insert(&mut self.relations.reads, id);
    }

    pub fn write(&mut self, id: TableId) {
        self.write_indirectly(id);
        insert(&mut self.relations.direct_writes, id);
    }

    /// Records a write through a view.
    pub fn write_through(&mut self, view: TableId) {
        insert(&mut self.relations.direct_writes, view);
    }

    /// Records a write caused by a referential action or made through a view.
    pub fn write_indirectly(&mut self, id: TableId) {
        self.relations.unconditional.iter_mut().for_each(|tables| insert(&mut tables.writes, id));
        insert(&mut self.relations.writes, id);
    }

    /// Completes the record with the statement's partitions. It writes those of `routed` that its
    /// rows go to, and may skip any of `skippable` that it reads.
    pub fn add_partitions(&mut self, routed: &[&TableDef], skippable: &[&TableDef]) {
        if routed.is_empty() && skippable.is_empty() {
            return;
        }
        let with_indexes = |tables: &[&TableDef]| -> BTreeSet<TableId> {
            let indexes =
                tables.iter().flat_map(|table| table.index_tables()).map(|index| index.id);
            tables.iter().map(|table| table.id).chain(indexes).collect()
        };
        let (mut routed, skippable) = (with_indexes(routed), with_indexes(skippable));
        let Relations { reads, writes, unconditional, .. } = &mut self.relations;
        let certain_reads = reads.iter().copied().filter(|table| !skippable.contains(table));
        let tables = UnconditionalTables { reads: certain_reads.collect(), writes: writes.clone() };
        *unconditional = Some(Box::new(tables));
        routed.retain(|table| !writes.contains(table));
        writes.extend(routed);
    }

    /// Records that the statement locks rows in `mode`.
    pub fn add_lock(&mut self, mode: RowLock) {
        self.locking.strongest_lock = self.locking.strongest_lock.max(Some(mode));
    }

    /// Returns whether the statement takes row locks, including with `SKIP LOCKED`.
    pub fn locks_any_rows(&self) -> bool {
        self.locking.strongest_lock.is_some()
    }

    /// Returns the tables that the statement reads or writes. A table may appear twice.
    pub fn tables(&self) -> impl Iterator<Item = TableId> {
        self.relations.reads.iter().chain(&self.relations.writes).copied()
    }
}

fn insert<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

impl SideEffects {
    /// Returns the effects of an internal statement that makes some of this statement's calls.
    pub fn of_calls(&self) -> SideEffects {
        SideEffects {
            uses_sequences: self.uses_sequences,
            advanced_sequences: self.advanced_sequences.clone(),
            may_wait: self.may_wait,
            has_lasting_effects: self.has_lasting_effects,
            notifies: self.notifies,
            ..SideEffects::default()
        }
    }
}
