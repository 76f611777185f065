//! The undo log that lets `ROLLBACK` revert schema changes.
//!
//! Schema changes take effect immediately for all sessions. A transaction block therefore logs each
//! change with a compensating action. If the block does not commit, the actions run in reverse
//! order before the client is told that the block has ended:
//!
//! ```text
//!   BEGIN   CREATE TABLE t   SAVEPOINT a   ALTER TABLE u ADD c   ROLLBACK TO a   ROLLBACK
//!           created: t       a: 1          altered: u            drops c         drops t
//! ```
//!
//! A relation, type or column that a block drops is only hidden (pending drop) until the block
//! ends.
//!
//! When `ROLLBACK TO` reverts a change to a table that the transaction has used, the transaction
//! adopts the reverted definition (see `own_ddl`). In that case a new table or column is only
//! hidden, and an undo step that would rewrite the table's rows is deferred until the block ends.
//!
//! The undo log is not durable, so the changes remain if the instance stops in the middle of a
//! block. Changes that cannot be undone (see `undo_table`) also remain, and the client is warned
//! about them.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{
    AlterTableRequest, DROPPED_PREFIX, DdlRequest, DropRequest, ObjectName, TableAlteration,
};
use basalt_plan::{Plan, Prepared};
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{IndexDef, TableDef, TableRef};
use basalt_types::{quote_identifier, quote_literal};

use super::own_ddl::{PendingValidation, without_replan};
use super::undo_object::{InverseDdl, may_have_inverse};
use super::undo_table::{self, TableUndo, qualified};
use crate::engine::{Engine, Notice};
use crate::message_loop::Session;
use crate::planning::ReplanDeadline;
use crate::temporary_tables::drop_schema;

/// An entry in a block's undo log: a change that is already visible to other sessions, or a cleanup
/// action for the end of the block.
#[derive(Debug)]
pub(crate) enum UndoStep {
    /// An object that the block created, and that a rollback drops.
    Created(CreatedObject),
    /// An altered table. A rollback restores the hidden `columns` and then runs `undo_sql`. The
    /// columns are logged before the statement runs, because the change may proceed even if the
    /// statement is interrupted.
    Altered { table: TableId, columns: Vec<HiddenColumn>, undo_sql: Vec<String> },
    /// Dropped relations and types, which are hidden in `schema` until the block ends. `tables`
    /// holds their earlier definitions. This is logged before the statement runs, because the
    /// change may proceed even if the statement is interrupted.
    PendingDrop {
        schema: String,
        tables: Vec<TableRef>,
        /// The OID and original schema of each type.
        types: Vec<(TableId, String)>,
    },
    /// A change to the object with this OID, and the request that reverts it.
    Changed(u32, Box<InverseDdl>),
    /// A schema of pending drops, to be dropped with all its contents.
    DropSchema(String),
    /// Hidden columns to be dropped permanently.
    DropColumns(TableId, Vec<HiddenColumn>),
    /// A restarted sequence, with the query that restores its value.
    SequenceRestarted(String),
    /// A constraint to validate if the block commits.
    ValidateOnCommit(PendingValidation),
    /// A constraint to validate now, because the block has committed.
    Validate(PendingValidation),
}

/// A dropped column that is kept under a hidden name until the block ends.
#[derive(Debug)]
pub(crate) struct HiddenColumn {
    column: String,
    hidden_name: String,
}

impl UndoStep {
    /// Returns whether undoing this step affects a table for which `matches` returns true.
    pub fn affects(&self, matches: impl Fn(TableId) -> bool) -> bool {
        match self {
            UndoStep::Created(CreatedObject { kind: UndoObjectKind::Relation, oid }) => {
                matches(TableId(*oid))
            }
            UndoStep::Altered { table, .. } => matches(*table),
            UndoStep::PendingDrop { tables, .. } => tables.iter().any(|table| matches(table.id)),
            UndoStep::Created(_)
            | UndoStep::Changed(..)
            | UndoStep::DropSchema(_)
            | UndoStep::DropColumns(..)
            | UndoStep::ValidateOnCommit(_)
            | UndoStep::Validate(_)
            | UndoStep::SequenceRestarted(_) => false,
        }
    }

    /// Returns the cleanup step to run after the block has committed, if any.
    pub fn after_commit(self) -> Option<UndoStep> {
        match self {
            UndoStep::PendingDrop { schema, .. } => Some(UndoStep::DropSchema(schema)),
            UndoStep::Altered { table, columns, .. } => Some(UndoStep::DropColumns(table, columns)),
            UndoStep::ValidateOnCommit(constraint) => Some(UndoStep::Validate(constraint)),
            _ => None,
        }
    }

    pub fn alters(&self, table: TableId) -> bool {
        matches!(self, UndoStep::Altered { table: altered, .. } if *altered == table)
    }

    pub fn creates_table(&self, table: TableId) -> bool {
        matches!(self, UndoStep::Created(CreatedObject { kind: UndoObjectKind::Relation, oid }) if *oid == table.0)
    }
}

/// An object that a block created, identified by its kind and OID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CreatedObject {
    kind: UndoObjectKind,
    oid: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UndoObjectKind {
    Relation,
    Type,
    Function,
    Schema,
}

/// The information captured before a DDL statement that is needed to undo it.
#[derive(Debug)]
pub(crate) enum UndoInfo {
    Alter {
        table: TableRef,
        /// Whether the statement hides dropped columns until the block ends. If so, the last undo
        /// log entry already lists them and belongs to this statement.
        hides_columns: bool,
        undo_sql: Vec<String>,
        drops_new_parts: bool,
    },
    /// A `DROP` whose objects are moved to the hidden `schema` until the block ends, so that a
    /// rollback can restore them.
    Drop {
        schema: String,
    },
    /// A `CREATE OR REPLACE` that creates a new object.
    New(UndoObjectKind, ObjectName),
    Inverse(Box<InverseDdl>),
    /// The change turned out to be irreversible.
    Irreversible,
}

/// Returns the kind and name of the object that a statement creates, if a `DROP` can undo it.
pub(crate) fn created_object(prepared: &Prepared) -> Option<(UndoObjectKind, ObjectName)> {
    let Plan::Ddl(change, _) = &prepared.plan else { return None };
    let named = |schema: &String, name: &String| {
        Some(ObjectName { schema: schema.clone(), name: name.clone() })
    };
    let (kind, name) = match change.request.as_ref()? {
        // Temporary tables are already dropped on rollback by `TempTables`.
        DdlRequest::CreateTable(_) if change.temporary.is_some() => return None,
        DdlRequest::CreateTable(table) | DdlRequest::CreateMaterializedView { table, .. } => {
            (UndoObjectKind::Relation, named(&table.schema, &table.name))
        }
        DdlRequest::CreateView(view) if !view.or_replace => {
            (UndoObjectKind::Relation, named(&view.schema, &view.name))
        }
        DdlRequest::CreateSequence(sequence) => {
            (UndoObjectKind::Relation, named(&sequence.schema, &sequence.name))
        }
        DdlRequest::CreateNamespace { name, .. } => {
            (UndoObjectKind::Schema, named(&String::new(), name))
        }
        DdlRequest::CreateEnum { name, .. } | DdlRequest::CreateComposite { name, .. } => {
            (UndoObjectKind::Type, Some(name.clone()))
        }
        DdlRequest::CreateFunction { def, or_replace: false } => {
            (UndoObjectKind::Function, named(&def.schema, &def.name))
        }
        DdlRequest::CreateDomain(domain) => (UndoObjectKind::Type, Some(domain.name.clone())),
        _ => return None,
    };
    Some((kind, name?))
}

impl<E: Engine> Session<E> {
    /// Returns the table that a statement alters and the steps that undo the change, or `None` if
    /// it cannot be undone.
    fn table_undo_steps(&self, prepared: &Prepared) -> Option<(TableRef, Vec<TableUndo>)> {
        let Plan::Ddl(change, _) = &prepared.plan else { return None };
        let (first, others) = prepared.access.alters.split_first()?;
        let is_drop = matches!(change.request, Some(DdlRequest::Drop(_)));
        if is_drop && others.iter().any(|other| other != first) {
            return None;
        }
        let table = self.engine.definition(*first)?;
        let steps = undo_table::undo_steps(change.request.as_ref()?, Some(&table))?;
        Some((table, steps))
    }

    /// Returns whether `ROLLBACK` can undo the statement. If that depends on the catalog state,
    /// this returns `true`, and the statement warns later if necessary.
    pub(crate) fn can_undo(&self, prepared: &Prepared) -> bool {
        created_object(prepared).is_some()
            || dropped_objects(prepared).is_some()
            || request_of(prepared).is_some_and(may_have_inverse)
            || self.table_undo_steps(prepared).is_some()
    }

    /// Captures the information needed to undo a DDL statement in a transaction block. May replace
    /// `prepared` with a reversible form. Returns `None` if there is nothing to capture.
    pub(crate) async fn before_change(&mut self, prepared: &mut Arc<Prepared>) -> Option<UndoInfo> {
        let block = self.block.as_ref()?;
        let hidden_name =
            format!("{DROPPED_PREFIX}{}_{}", block.transaction().id().number, block.undo_log.len());
        if let Some(drop) = dropped_objects(prepared).cloned() {
            return self.before_drop(prepared, drop, hidden_name).await;
        }
        if let Some(request) = request_of(prepared).filter(|request| may_have_inverse(request)) {
            let inverse = self.inverse_of(request).await;
            return Some(inverse.ok().flatten().unwrap_or(UndoInfo::Irreversible));
        }
        let (table, steps) = self.table_undo_steps(prepared)?;
        let columns = hide_dropped_columns(prepared, &hidden_name);
        let (mut undo_sql, mut drops_new_parts) = (Vec::new(), false);
        for step in steps {
            match step {
                TableUndo::Statement(statement) => undo_sql.push(statement),
                // If no object has this name, the change will fail or do nothing.
                TableUndo::FromQuery(query) => {
                    undo_sql.extend(self.query_internal(&query).await.ok().flatten());
                }
                TableUndo::DropNewConstraintsAndIndexes => drops_new_parts = true,
            }
        }
        // Remove duplicate statements, because two dropped columns may share an index.
        let undo_sql = undo_sql
            .iter()
            .enumerate()
            .filter(|(at, statement)| !undo_sql[..*at].contains(statement));
        let undo_sql = undo_sql.map(|(_, statement)| statement.clone()).collect();
        let hides_columns = !columns.is_empty();
        if hides_columns {
            let step = UndoStep::Altered { table: table.id, columns, undo_sql: Vec::new() };
            self.block.as_mut()?.undo_log.push(step);
        }
        Some(UndoInfo::Alter { table, hides_columns, undo_sql, drops_new_parts })
    }

    /// Replaces the `DROP` in `prepared` with a statement that moves its objects to the hidden
    /// `schema`, and logs the undo step. Returns the undo information for the statement, or `None`
    /// outside a transaction block.
    async fn before_drop(
        &mut self,
        prepared: &mut Arc<Prepared>,
        drop: DropRequest,
        schema: String,
    ) -> Option<UndoInfo> {
        let mut types = Vec::new();
        for name in drop.names.iter().filter(|_| drop.kind == ObjectKind::Type) {
            let Ok(Some(oid)) = self.oid_of(UndoObjectKind::Type, name).await else {
                return Some(UndoInfo::Irreversible);
            };
            types.push((TableId(oid), name.schema.clone()));
        }
        let tables = prepared.access.alters.iter();
        let tables = tables.filter_map(|table| self.engine.definition(*table)).collect();
        let request = DdlRequest::DeferDrop { drop, schema: schema.clone() };
        *prepared = Arc::new(with_request(prepared, request));
        self.block.as_mut()?.undo_log.push(UndoStep::PendingDrop {
            schema: schema.clone(),
            tables,
            types,
        });
        Some(UndoInfo::Drop { schema })
    }

    /// Adds the undo step for a successful DDL statement to the block's undo log, or warns that the
    /// statement is irreversible. `before` is the undo information captured before the statement
    /// ran.
    pub(crate) async fn log_change(&mut self, prepared: &Prepared, before: Option<UndoInfo>) {
        let hides_columns = matches!(before, Some(UndoInfo::Alter { hides_columns: true, .. }));
        if self.block.is_none() || self.client.has_skipped && !hides_columns {
            return;
        }
        let command = crate::utility::write_command(&prepared.plan).unwrap_or_default();
        let step = match before {
            Some(UndoInfo::Alter { table, undo_sql, drops_new_parts, .. }) => {
                let noted = self.block.as_mut().and_then(|b| b.undo_log.pop_if(|_| hides_columns));
                let columns = match noted {
                    Some(UndoStep::Altered { columns, .. }) => columns,
                    _ => Vec::new(),
                };
                let now = self.engine.definition(table.id).filter(|_| drops_new_parts);
                let survives_rollback =
                    self.block.as_ref().is_some_and(|block| !block.is_new(table.id));
                let new_parts =
                    now.iter().flat_map(|now| drop_new_constraints_and_indexes(&table, now));
                let new_key = now
                    .iter()
                    .filter(|_| survives_rollback)
                    .flat_map(|now| drop_new_primary_key(&table, now));
                let undo_sql: Vec<String> = new_parts.chain(new_key).chain(undo_sql).collect();
                let has_changed = !undo_sql.is_empty() || !columns.is_empty();
                has_changed.then_some(UndoStep::Altered { table: table.id, columns, undo_sql })
            }
            Some(UndoInfo::Drop { schema }) => {
                let schema = ObjectName { schema: String::new(), name: schema };
                if let Ok(None) = self.oid_of(UndoObjectKind::Schema, &schema).await {
                    if let Some(block) = &mut self.block {
                        block.undo_log.pop();
                    }
                    self.warn_irreversible(command);
                }
                None
            }
            Some(UndoInfo::New(kind, name)) => self.creation_undo_step(kind, &name).await,
            Some(UndoInfo::Inverse(inverse)) => {
                let oid = self.oid_of(inverse.kind, &inverse.name).await;
                oid.ok().flatten().map(|oid| UndoStep::Changed(oid, inverse))
            }
            Some(UndoInfo::Irreversible) => {
                self.warn_irreversible(command);
                None
            }
            None => match created_object(prepared) {
                Some((kind, name)) => self.creation_undo_step(kind, &name).await,
                None => None,
            },
        };
        if let (Some(step), Some(block)) = (step, &mut self.block) {
            block.undo_log.push(step);
        }
    }

    /// Restarts the sequences that `table` owns, and logs steps that restore their values if the
    /// block does not commit.
    pub(crate) async fn restart_sequences(&mut self, table: &ObjectName) -> SqlResult<()> {
        let (schema, name) = (quote_literal(&table.schema), quote_literal(&table.name));
        for at in 0.. {
            let next = format!(
                "SELECT quote_ident(sn.nspname) || '.' || quote_ident(s.relname) \
                 FROM pg_catalog.pg_class t JOIN pg_catalog.pg_namespace n ON n.oid = t.relnamespace \
                 JOIN pg_catalog.pg_depend d ON d.refobjid = t.oid \
                 JOIN pg_catalog.pg_class s ON s.oid = d.objid AND s.relkind = 'S' \
                 JOIN pg_catalog.pg_namespace sn ON sn.oid = s.relnamespace \
                 WHERE n.nspname = {schema} AND t.relname = {name} ORDER BY s.oid OFFSET {at} LIMIT 1"
            );
            let Some(sequence) = self.query_internal(&next).await? else { break };
            let quoted = quote_literal(&sequence);
            let undo_sql = format!(
                "SELECT format('SELECT pg_catalog.setval(%L, %s, %L)', {quoted}, last_value, is_called) \
                 FROM {sequence}"
            );
            let undo_sql = self.query_internal(&undo_sql).await?;
            if let (Some(undo_sql), Some(block)) = (undo_sql, &mut self.block) {
                block.undo_log.push(UndoStep::SequenceRestarted(undo_sql));
            }
            let restart = format!(
                "SELECT pg_catalog.setval({quoted}, seqstart, false) FROM pg_catalog.pg_sequence \
                 WHERE seqrelid = {quoted}::regclass"
            );
            self.run_internal(&restart).await?;
        }
        Ok(())
    }

    async fn creation_undo_step(
        &self,
        kind: UndoObjectKind,
        name: &ObjectName,
    ) -> Option<UndoStep> {
        // Another session may have dropped the object in the meantime.
        let oid = self.oid_of(kind, name).await.ok().flatten()?;
        Some(UndoStep::Created(CreatedObject { kind, oid }))
    }

    /// Returns the OID of the object that currently has this name, if any.
    pub(crate) async fn oid_of(
        &self,
        kind: UndoObjectKind,
        name: &ObjectName,
    ) -> SqlResult<Option<u32>> {
        let (schema, name) = (quote_literal(&name.schema), quote_literal(&name.name));
        let found = match kind {
            UndoObjectKind::Relation => format!(
                "SELECT c.oid FROM pg_catalog.pg_class c \
                 JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
                 WHERE n.nspname = {schema} AND c.relname = {name}"
            ),
            UndoObjectKind::Type => format!(
                "SELECT t.oid FROM pg_catalog.pg_type t \
                 JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace \
                 WHERE n.nspname = {schema} AND t.typname = {name}"
            ),
            // Among overloads, choose the newest.
            UndoObjectKind::Function => format!(
                "SELECT max(p.oid::bigint) FROM pg_catalog.pg_proc p \
                 JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace \
                 WHERE n.nspname = {schema} AND p.proname = {name}"
            ),
            UndoObjectKind::Schema => {
                format!("SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = {name}")
            }
        };
        Ok(self.query_internal(&found).await?.and_then(|oid| oid.parse().ok()))
    }

    /// Runs all pending undo and cleanup steps, newest first. A failed undo is reported to the
    /// client as a warning.
    pub(crate) async fn run_pending_undo(&mut self) {
        while let Some(step) = self.pending_undo.pop() {
            match step {
                UndoStep::Created(made) => {
                    // The object and its contents may already have been dropped.
                    if let Ok(Some(target)) = self.query_internal(&drop_target_query(made)).await {
                        let _ = self.run_internal(&format!("DROP {target} CASCADE")).await;
                    }
                }
                UndoStep::Altered { table, columns, undo_sql } => {
                    let action = |HiddenColumn { column, hidden_name }| {
                        TableAlteration::UndoDropColumn { hidden_name, column }
                    };
                    let done =
                        self.alter_internal(table, columns.into_iter().map(action).collect()).await;
                    // If the statement failed, it did not hide any columns.
                    if !done.as_ref().is_err_and(|error| error.state == SqlState::UndefinedColumn) {
                        self.warn_if_undo_failed(done);
                    }
                    for statement in undo_sql {
                        let done = self.run_undo_statement(table, &statement).await;
                        self.warn_if_undo_failed(done);
                    }
                }
                UndoStep::PendingDrop { schema, tables, types } => {
                    let origins = tables.iter().map(|table| (table.id, table.schema.clone()));
                    let origins = origins.chain(types).collect();
                    let done =
                        self.run_internal_ddl(DdlRequest::UndoDrop { schema, origins }).await;
                    self.warn_if_undo_failed(done);
                    for table in &tables {
                        self.check_foreign_keys(table).await;
                    }
                }
                UndoStep::DropSchema(schema) => {
                    let _ = self.run_internal(&drop_schema(&schema)).await;
                }
                UndoStep::DropColumns(table, columns) => {
                    let action = |HiddenColumn { hidden_name, .. }| {
                        TableAlteration::FinishDropColumn { hidden_name }
                    };
                    // If this fails, the columns stay hidden.
                    let _ =
                        self.alter_internal(table, columns.into_iter().map(action).collect()).await;
                }
                UndoStep::Changed(oid, inverse) => {
                    let done = self.apply_inverse(oid, *inverse).await;
                    self.warn_if_undo_failed(done);
                }
                UndoStep::ValidateOnCommit(_) => {}
                UndoStep::Validate(constraint) => self.validate(&constraint).await,
                UndoStep::SequenceRestarted(undo_sql) => {
                    let done = self.run_internal(&undo_sql).await.map(drop);
                    self.warn_if_undo_failed(done);
                }
            }
        }
    }

    /// Validates a constraint whose transaction has committed.
    async fn validate(&mut self, constraint: &PendingValidation) {
        let Some(table) = self.engine.definition(constraint.table) else { return };
        if let Err(error) = self.alter_internal(table.id, constraint.validation(&table)).await {
            let message = format!(
                "a new constraint on \"{}\" remains NOT VALID: {}",
                table.name, error.message
            );
            self.client.notice(&Notice::warning(SqlError::new(SqlState::Warning, message)));
        }
    }

    /// Undoes the steps logged after a savepoint, while the transaction continues.
    ///
    /// # Errors
    /// After an error, the transaction cannot continue, and all remaining steps are undone when the
    /// block ends.
    pub(crate) async fn undo_to_savepoint(&mut self, mut steps: Vec<UndoStep>) -> SqlResult<()> {
        let Some(block) = &self.block else { return Ok(()) };
        if steps.is_empty() && block.checked_against.is_none() {
            return Ok(());
        }
        let (used, has_written) = (block.used.clone(), block.transaction().has_written());
        let is_used = |step: &UndoStep| step.affects(|table| used.contains(&table));
        if block.checked_against.is_none() && !steps.iter().any(is_used) {
            self.pending_undo.extend(steps);
            return Ok(());
        }
        let mut expected = self.expect_change().await;
        let mut retry = ReplanDeadline::default();
        while let Err(doubt) = &expected
            && retry.should_retry(doubt, self.engine.now(), None)
            && self.refresh_catalog(doubt).await.is_ok()
        {
            expected = self.expect_change().await;
        }
        // The tables that have a deferred step. Earlier steps on these tables must be deferred as
        // well.
        let mut deferred_tables = if expected.is_ok() { BTreeSet::new() } else { used.clone() };
        let mut left = Vec::new();
        while let Some(step) = steps.pop() {
            let rest = match step {
                step if step.affects(|table| deferred_tables.contains(&table)) => Some(step),
                step if is_used(&step) => self.undo_keeping_rows(step).await,
                step => self.undo_now(step).await,
            };
            if let Some(rest) = rest {
                deferred_tables
                    .extend(used.iter().filter(|id| rest.affects(|table| table == **id)));
                left.push(rest);
            }
        }
        if !left.is_empty() {
            self.client.notice(&Notice::warning(deferred_undo_warning()));
        }
        if let Some(block) = &mut self.block {
            block.deferred_undo.extend(left.into_iter().rev());
        }
        match expected {
            Ok(()) => {
                // Recheck the remaining unique indexes, because they may have relied on writes that
                // were rolled back.
                let engine = self.engine.clone();
                let needs_check = |table: TableId, name: &str| {
                    let table =
                        engine.definition(table).filter(|_| deferred_tables.contains(&table));
                    table.is_some_and(|table| table.indexes.iter().any(|index| index.name == name))
                };
                self.adopt_and_check(needs_check).await.map(drop)
            }
            // Either the transaction adopted none of these changes, or it has no writes that could
            // be invalid.
            Err(error) if error.state == SqlState::FeatureNotSupported || !has_written => Ok(()),
            Err(error) => Err(without_replan(error)),
        }
    }

    /// Undoes all of `step` immediately, along with any other pending undo steps. The result is the
    /// part of the step that remains to be undone, as for [`Session::undo_keeping_rows`], and is
    /// therefore always `None`.
    async fn undo_now(&mut self, step: UndoStep) -> Option<UndoStep> {
        self.pending_undo.push(step);
        self.run_pending_undo().await;
        None
    }

    /// Undoes as much of a step as possible without rewriting the rows of tables that the
    /// transaction has used. Returns the remainder, if any.
    async fn undo_keeping_rows(&mut self, step: UndoStep) -> Option<UndoStep> {
        match step {
            UndoStep::Created(made) => {
                let Ok(Some(target)) = self.query_internal(&drop_target_query(made)).await else {
                    return Some(step);
                };
                let drop = format!("DROP {target} CASCADE");
                (!self.run_keeping_rows(TableId(made.oid), &drop).await).then_some(step)
            }
            UndoStep::Altered { table, columns, mut undo_sql } => {
                self.undo_now(UndoStep::Altered { table, columns, undo_sql: Vec::new() }).await;
                while let Some(statement) = undo_sql.first() {
                    if !self.run_keeping_rows(table, statement).await {
                        return Some(UndoStep::Altered { table, columns: Vec::new(), undo_sql });
                    }
                    undo_sql.remove(0);
                }
                None
            }
            step => self.undo_now(step).await,
        }
    }

    /// Runs an undo statement for `table` if the transaction can adopt the result, and returns
    /// whether it succeeded. Objects that it drops are hidden until the block ends.
    async fn run_keeping_rows(&mut self, table: TableId, sql: &str) -> bool {
        let Some(block) = &self.block else { return false };
        let number = block.transaction().id().number;
        let hidden_name = format!("{DROPPED_PREFIX}{number}_undone_{}", block.deferred_undo.len());
        let context = self.internal_context();
        let Ok(prepared) = self.engine.prepare(&context, sql, &[]) else { return false };
        let end = match dropped_objects(&prepared) {
            Some(_) => UndoStep::DropSchema(hidden_name.clone()),
            None => UndoStep::DropColumns(
                table,
                hide_dropped_columns(&mut prepared.clone(), &hidden_name),
            ),
        };
        let prepared = with_pending_drop(&prepared, &hidden_name);
        let targets_table = prepared.access.alters.first() == Some(&table);
        if !targets_table || !matches!(self.dry_run(&context, &prepared), Ok(Some(_))) {
            return false;
        }
        if let Some(block) = &mut self.block {
            block.deferred_undo.push(end);
        }
        self.run_prepared_internal(&context, &prepared).await.is_ok()
    }

    /// Runs an undo statement for `table`. Fails if the name in the statement now refers to a
    /// different table.
    async fn run_undo_statement(&self, table: TableId, sql: &str) -> SqlResult<()> {
        let context = self.internal_context();
        let prepared = self.engine.prepare(&context, sql, &[])?;
        if prepared.access.alters.first() != Some(&table) {
            let message = "the altered table's name now refers to a different table";
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        self.run_prepared_internal(&context, &prepared).await.map(drop)
    }

    /// Alters a table under its current name, outside the client's transaction. Does nothing if the
    /// table no longer exists.
    async fn alter_internal(
        &self,
        table: TableId,
        alterations: Vec<TableAlteration>,
    ) -> SqlResult<()> {
        let Some(now) = self.engine.definition(table).filter(|_| !alterations.is_empty()) else {
            return Ok(());
        };
        self.run_internal_ddl(DdlRequest::AlterTable(AlterTableRequest {
            schema: now.schema.clone(),
            name: now.name.clone(),
            if_exists: false,
            expected_version: None,
            alterations,
            views: Vec::new(),
        }))
        .await
    }

    /// Applies the inverse of a change to an object. Fails if the object was dropped or its name
    /// now refers to a different object.
    async fn apply_inverse(&self, oid: u32, inverse: InverseDdl) -> SqlResult<()> {
        if self.oid_of(inverse.kind, &inverse.name).await? != Some(oid) {
            let message =
                format!("\"{}\" no longer refers to the altered object", inverse.name.name);
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        self.run_internal_ddl(inverse.request).await
    }

    /// Revalidates the foreign keys of a table whose `DROP` was rolled back, because referenced
    /// rows may have been deleted while the table was hidden. `before` is its definition before the
    /// drop. Failures are sent to the client as warnings.
    async fn check_foreign_keys(&mut self, before: &TableDef) {
        let Some(now) = self.engine.definition(before.id) else { return };
        for key in before.constraints.foreign_keys.iter().filter(|key| key.is_validated) {
            let name = quote_identifier(&key.name);
            let done = match now.constraints.foreign_keys.iter().find(|now| now.id == key.id) {
                Some(now) if now.is_validated => continue,
                Some(_) => {
                    let table = qualified(&now.schema, &now.name);
                    let sql = format!("ALTER TABLE {table} VALIDATE CONSTRAINT {name}");
                    self.run_undo_statement(before.id, &sql).await
                }
                None => {
                    let message = format!("the key referenced by foreign key {name} has changed");
                    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
                }
            };
            self.warn_if_undo_failed(done);
        }
    }

    /// Warns the client if an undo step failed, which leaves the change in place.
    fn warn_if_undo_failed(&mut self, done: SqlResult<()>) {
        let Err(error) = done else { return };
        let message =
            format!("could not undo a change of the aborted transaction: {}", error.message);
        self.client.notice(&Notice::warning(SqlError::new(SqlState::Warning, message)));
    }

    /// Executes a DDL request as the superuser, outside the client's transaction.
    async fn run_internal_ddl(&self, request: DdlRequest) -> SqlResult<()> {
        let context = self.internal_context();
        let any = self.engine.prepare(&context, "DROP SCHEMA IF EXISTS pg_dropped_", &[])?;
        self.run_prepared_internal(&context, &Arc::new(with_request(&any, request))).await.map(drop)
    }
}

/// Returns the warning (SQLSTATE 01000) that undoing a schema change is deferred until the
/// transaction ends.
fn deferred_undo_warning() -> SqlError {
    let message = "a schema change after the savepoint remains until the transaction ends";
    SqlError::new(SqlState::Warning, message)
        .with_detail("It cannot be undone while the transaction uses the rows of its table.")
}

/// Returns the error (SQLSTATE 0A000) for a write to a table with a deferred undo step. The rows
/// would be checked against a definition that is about to be rolled back.
pub(crate) fn write_before_undo_error() -> SqlError {
    SqlError::unsupported("a write to a table with a deferred schema rollback")
        .with_hint("End the transaction first.")
}

pub(crate) fn request_of(prepared: &Prepared) -> Option<&DdlRequest> {
    let Plan::Ddl(change, _) = &prepared.plan else { return None };
    change.request.as_ref()
}

/// Returns the statement's drop request, unless it drops indexes or schemas.
fn dropped_objects(prepared: &Prepared) -> Option<&DropRequest> {
    let DdlRequest::Drop(drop) = request_of(prepared)? else { return None };
    (!matches!(drop.kind, ObjectKind::Index | ObjectKind::Schema)).then_some(drop)
}

/// Rewrites an `ALTER TABLE` to hide its dropped columns under names that start with `prefix`, and
/// returns those columns.
fn hide_dropped_columns(prepared: &mut Arc<Prepared>, prefix: &str) -> Vec<HiddenColumn> {
    let Some(DdlRequest::AlterTable(request)) = request_of(prepared) else { return Vec::new() };
    let (mut request, mut columns) = (request.clone(), Vec::new());
    for alteration in &mut request.alterations {
        let TableAlteration::DropColumn { column, .. } = alteration else { continue };
        let (column, hidden_name) = (column.clone(), format!("{prefix}_{}", columns.len()));
        columns.push(HiddenColumn { column: column.clone(), hidden_name: hidden_name.clone() });
        *alteration = TableAlteration::DeferDropColumn { column, hidden_name };
    }
    if !columns.is_empty() {
        *prepared = Arc::new(with_request(prepared, DdlRequest::AlterTable(request)));
    }
    columns
}

/// Returns a copy of the statement that hides dropped objects under the given name instead of
/// dropping them.
pub(crate) fn with_pending_drop(prepared: &Arc<Prepared>, hidden_name: &str) -> Arc<Prepared> {
    if let Some(drop) = dropped_objects(prepared).cloned() {
        return Arc::new(with_request(
            prepared,
            DdlRequest::DeferDrop { drop, schema: hidden_name.into() },
        ));
    }
    let mut prepared = prepared.clone();
    hide_dropped_columns(&mut prepared, hidden_name);
    prepared
}

/// Returns a copy of the statement with its DDL request replaced by `request`.
pub(crate) fn with_request(prepared: &Prepared, request: DdlRequest) -> Prepared {
    let mut prepared = prepared.clone();
    if let Plan::Ddl(change, _) = &mut prepared.plan {
        change.request = Some(request);
    }
    prepared
}

/// Returns the statements that drop the constraints and indexes added between two definitions of a
/// table.
fn drop_new_constraints_and_indexes(before: &TableDef, now: &TableDef) -> Vec<String> {
    let name = qualified(&now.schema, &now.name);
    let known = constraints_of(before);
    let new = constraints_of(now).into_iter().filter(|new| !known.contains(new));
    let constraints = new.map(|(_, constraint)| {
        format!(
            "ALTER TABLE {name} DROP CONSTRAINT IF EXISTS {} CASCADE",
            quote_identifier(constraint)
        )
    });
    let is_new = |index: &&IndexDef| {
        !index.is_constraint && before.indexes.iter().all(|old| old.id != index.id)
    };
    let indexes = now.indexes.iter().filter(is_new);
    let indexes = indexes
        .map(|index| format!("DROP INDEX IF EXISTS {}", qualified(&now.schema, &index.name)));
    constraints.chain(indexes).collect()
}

/// Returns the OIDs and names of a table's constraints other than its primary key, foreign keys
/// first.
fn constraints_of(table: &TableDef) -> Vec<(u32, &str)> {
    let keys = table.constraints.foreign_keys.iter().map(|key| (key.id.0, &*key.name));
    let checks = table.constraints.checks.iter().map(|check| (check.id.0, &*check.name));
    let unique = table.indexes.iter().filter(|index| index.is_constraint);
    keys.chain(checks).chain(unique.map(|index| (index.id.0, &*index.name))).collect()
}

/// Returns the statements that drop a primary key added between two definitions of a table, and the
/// `NOT NULL` constraints that it implied.
fn drop_new_primary_key(before: &TableDef, now: &TableDef) -> Vec<String> {
    let is_same = before.has_primary_key() && before.primary_key_name == now.primary_key_name;
    if is_same || !now.has_primary_key() {
        return Vec::new();
    }
    let table = qualified(&now.schema, &now.name);
    let key = quote_identifier(&now.primary_key_name);
    let columns = now.primary_key.iter().map(|at| &now.columns[usize::from(*at)].name);
    let was_nullable =
        |name: &&String| before.columns.iter().any(|c| c.name == **name && c.nullable);
    let nullable = columns
        .filter(was_nullable)
        .map(|name| format!("ALTER TABLE {table} ALTER {} DROP NOT NULL", quote_identifier(name)));
    let drop = format!("ALTER TABLE {table} DROP CONSTRAINT IF EXISTS {key} CASCADE");
    [drop].into_iter().chain(nullable).collect()
}

/// Returns an SQL query that looks up an object by OID and yields its kind and current name as
/// `DROP` expects them, such as `TABLE public.t`.
fn drop_target_query(CreatedObject { kind, oid }: CreatedObject) -> String {
    match kind {
        UndoObjectKind::Relation => format!(
            "SELECT CASE c.relkind WHEN 'r' THEN 'TABLE' WHEN 'v' THEN 'VIEW' WHEN 'S' THEN 'SEQUENCE' \
             WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'INDEX' END \
             || ' ' || quote_ident(n.nspname) || '.' || quote_ident(c.relname) \
             FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
             WHERE c.oid = {oid}"
        ),
        UndoObjectKind::Type => format!(
            "SELECT 'TYPE ' || quote_ident(n.nspname) || '.' || quote_ident(t.typname) \
             FROM pg_catalog.pg_type t JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace \
             WHERE t.oid = {oid}"
        ),
        UndoObjectKind::Function => format!(
            "SELECT 'FUNCTION ' || quote_ident(n.nspname) || '.' || quote_ident(p.proname) \
             || '(' || pg_get_function_identity_arguments(p.oid) || ')' \
             FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace \
             WHERE p.oid = {oid}"
        ),
        UndoObjectKind::Schema => {
            format!(
                "SELECT 'SCHEMA ' || quote_ident(nspname) FROM pg_catalog.pg_namespace \
                 WHERE oid = {oid}"
            )
        }
    }
}
