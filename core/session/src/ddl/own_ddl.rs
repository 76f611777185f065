//! Schema changes to tables that the current transaction block has used, while it has uncommitted
//! writes.
//!
//! The change takes effect immediately, like any other DDL, and the transaction *adopts* the new
//! definition: it continues with its existing reads and writes. The change must therefore leave
//! stored rows untouched. Changes that rewrite rows are rejected (a new primary key, a type
//! conversion, a computed column, a partial index or an expression index).
//!
//! A new constraint must hold for the committed rows as modified by the transaction's own writes:
//!
//! ```text
//!   UPDATE t SET n = 0
//!   ALTER TABLE t ADD CHECK (n >= 0)   1  add it as NOT VALID: all later writes must satisfy it
//!                                      2  adopt the definition
//!                                      3  search for a violating row, inside the transaction
//!   COMMIT                             4  commit, if the rows read by that search are unchanged
//!                                      5  VALIDATE CONSTRAINT
//! ```
//! After step 4, all rows satisfy the constraint and it is enforced, so a crash before step 5 only
//! leaves it marked `NOT VALID`. Until step 5, `NOT NULL` is represented by a [temporary
//! `CHECK`](not_null_check). A unique index cannot be `NOT VALID`. It is built over the committed
//! rows in step 1, so those rows must also be free of duplicates.
//!
//! Step 3 checks every new constraint in the definitions, including any that another session added
//! concurrently.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{CatalogVersion, ConstraintId, SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{
    AlterTableRequest, ConstraintRequest, DROPPED_PREFIX, DdlRequest, ForeignKeyRequest, SchemaOp,
    TableAlteration, not_null_check, not_null_column,
};
use basalt_exec::Memory;
use basalt_exec::constraint_queries::{Constraint, ConstraintKind};
use basalt_plan::Prepared;
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};
use basalt_types::{Datum, text_format};

use super::undo_log::{UndoInfo, UndoStep, request_of, with_pending_drop, with_request};
use crate::engine::{Call, Engine, Interrupt, SessionContext, Tag};
use crate::execution::{self, RowDestination};
use crate::message_loop::{Session, execution};
use crate::planning::ReplanDeadline;
use crate::result_rows::ResultFormats;
use crate::temporary_tables::first_row;
use crate::transaction_block::BlockState;

/// Table definitions, keyed by table ID.
pub(crate) type Definitions = BTreeMap<TableId, TableRef>;

/// The undo information and expected table definitions that are captured before a DDL statement
/// runs. [`Session::after_statement`] uses them to log the change and to switch the transaction to
/// the new definitions.
#[derive(Default)]
pub(crate) struct StatementDdlState {
    before: Option<UndoInfo>,
    adoption: Option<Adoption>,
}

/// A schema change to tables that the open transaction has used. After the change has executed, the
/// transaction adopts it: it continues under the new definitions with its existing reads and
/// writes.
struct Adoption {
    /// The table definitions that the change is expected to produce.
    expected: Vec<TableRef>,
    /// The names of the altered table's `NOT VALID` constraints that the statement validates.
    validates: Vec<String>,
}

impl<E: Engine> Session<E> {
    /// Prepares the transaction for a statement, and returns the state to pass to
    /// [`Session::after_statement`]. DDL inside a transaction block may be replaced in `prepared`
    /// by a form that can be rolled back and that lets the transaction continue under the new table
    /// definitions.
    ///
    /// # Errors
    /// Fails with SQLSTATE 0A000 if the transaction cannot continue under the new definitions, or
    /// 40001 on a serialization failure.
    pub(crate) async fn before_statement(
        &mut self,
        prepared: &mut Arc<Prepared>,
    ) -> SqlResult<StatementDdlState> {
        if self.block.is_none() || request_of(prepared).is_none() {
            return Ok(StatementDdlState::default());
        }
        self.drop_not_null_checks(prepared);
        let adoption = Box::pin(self.begin_adoption(prepared)).await?;
        Ok(StatementDdlState { before: self.before_change(prepared).await, adoption })
    }

    /// Finishes a statement that returned `result`: records how to undo its schema change, if any,
    /// and switches the transaction to the new table definitions, using the state from
    /// [`Session::before_statement`]. Returns the command tag or error to report to the client.
    pub(crate) async fn after_statement(
        &mut self,
        prepared: &Prepared,
        StatementDdlState { before, adoption }: StatementDdlState,
        result: SqlResult<Tag>,
    ) -> SqlResult<Tag> {
        let Some(adoption) = adoption else {
            return self.finish_statement(prepared, before, result?).await;
        };
        let tag = match result {
            Err(error) if error.state == SqlState::UniqueViolation => {
                return Err(Box::pin(self.explain_duplicates(prepared, &adoption)).await);
            }
            result => self.finish_statement(prepared, before, result?).await?,
        };
        Box::pin(self.end_adoption(prepared, &adoption)).await.map(|()| tag)
    }

    /// Returns the tables that the transaction has written to and that the statement's new foreign
    /// keys reference.
    pub(crate) fn written_referenced_tables(&self, prepared: &Prepared) -> Vec<TableId> {
        let Some(block) = &self.block else { return Vec::new() };
        let keys = request_of(prepared).map_or(Vec::new(), new_foreign_keys);
        let is_parent = |table: &TableRef| {
            let mut parents = keys.iter().map(|key| &key.references);
            parents.any(|parent| parent.schema == table.schema && parent.name == table.name)
        };
        let written = block.written.keys().filter_map(|table| self.engine.definition(*table));
        written.filter(is_parent).map(|table| table.id).collect()
    }

    /// Extends `DROP NOT NULL` to also drop the temporary `CHECK` that stands in for a `NOT NULL`
    /// constraint that has not been validated yet.
    fn drop_not_null_checks(&self, prepared: &mut Arc<Prepared>) {
        let Some((request, table)) = self.alteration_of(prepared) else { return };
        let drops = request.alterations.iter().filter_map(|alteration| {
            let TableAlteration::DropNotNull { column } = alteration else { return None };
            let name = not_null_check_of(&table, table.column(column)?)?;
            Some(TableAlteration::DropConstraint { name, if_exists: true, cascade: false })
        });
        let mut alterations: Vec<TableAlteration> = drops.collect();
        if !alterations.is_empty() {
            alterations.extend_from_slice(&request.alterations);
            let request = AlterTableRequest { alterations, ..request.clone() };
            *prepared = Arc::new(with_request(prepared, DdlRequest::AlterTable(request)));
        }
    }

    /// Returns the request and the target table if the statement is an `ALTER TABLE`.
    fn alteration_of<'p>(
        &self,
        prepared: &'p Prepared,
    ) -> Option<(&'p AlterTableRequest, TableRef)> {
        let DdlRequest::AlterTable(request) = request_of(prepared)? else { return None };
        Some((request, self.engine.definition(*prepared.access.alters.first()?)?))
    }

    /// Prepares the open transaction to continue under the table definitions that the DDL statement
    /// in `prepared` will produce, and may rewrite that statement. Returns the expected change, to
    /// be completed after the statement runs, or `None` if the transaction does not need to switch
    /// definitions.
    async fn begin_adoption(
        &mut self,
        prepared: &mut Arc<Prepared>,
    ) -> SqlResult<Option<Adoption>> {
        let Some(block) = self.block.as_ref().filter(|block| block.state == BlockState::Open)
        else {
            return Ok(None);
        };
        let alters_used = prepared.access.alters.iter().any(|table| block.used.contains(table));
        if !alters_used && self.written_referenced_tables(prepared).is_empty() {
            return Ok(None);
        }
        let mut planned = self.plan_adoption(prepared);
        if let Err(doubt) = &planned
            && doubt.state != SqlState::FeatureNotSupported
        {
            self.refresh_catalog(doubt).await?;
            planned = self.plan_adoption(prepared);
        }
        let (adoptable, adoption) = match planned {
            Ok(planned) => planned,
            // For a foreign key's referenced table, this is equivalent to DDL from another session.
            Err(_) if !alters_used => return Ok(None),
            Err(error) => return Err(error),
        };
        if let Some(block) = &mut self.block {
            block.used.extend(&prepared.access.alters);
        }
        self.expect_change().await?;
        *prepared = adoptable;
        Ok(Some(adoption))
    }

    /// Rewrites a DDL statement into a form under which the open transaction can keep its reads and
    /// writes. Returns the new statement and the table definitions that it is expected to produce.
    fn plan_adoption(&self, prepared: &Arc<Prepared>) -> SqlResult<(Arc<Prepared>, Adoption)> {
        let (mut adoptable, mut validates) = (prepared.clone(), Vec::new());
        if let Some((request, table)) = self.alteration_of(prepared) {
            let request = without_validation(request, &table, &mut validates)
                .ok_or_else(|| ddl_rejection_error(prepared, DdlRejection::NotValid))?;
            adoptable = Arc::new(with_request(prepared, DdlRequest::AlterTable(request)));
        }
        if !self.can_undo(&adoptable) {
            return Err(ddl_rejection_error(prepared, DdlRejection::Irreversible));
        }
        let dry_run_statement =
            with_pending_drop(&adoptable, &format!("{DROPPED_PREFIX}rehearsal"));
        let expected = self.dry_run(&self.context, &dry_run_statement)?;
        let expected =
            expected.ok_or_else(|| ddl_rejection_error(prepared, DdlRejection::Rewrites))?;
        Ok((adoptable, Adoption { expected, validates }))
    }

    /// Dry-runs a schema change and returns the resulting definitions of the tables that it alters
    /// or that the transaction has used. Returns `None` if the change would replace their rows or
    /// require stored values to be recomputed or rechecked, so that the transaction could not
    /// continue.
    pub(crate) fn dry_run(
        &self,
        context: &SessionContext,
        prepared: &Arc<Prepared>,
    ) -> SqlResult<Option<Vec<TableRef>>> {
        let interrupt = &Interrupt::default();
        let stages =
            match self.engine.dry_run(&Call { prepared, params: &[], context, interrupt })? {
                Some(SchemaOp::Stages(stages)) => stages,
                op => op.into_iter().collect(),
            };
        let is_affected = |table: &TableId| {
            prepared.access.alters.contains(table)
                || self.block.as_ref().is_some_and(|block| block.used.contains(table))
        };
        let ops = || stages.iter().flat_map(SchemaOp::ops);
        let tables =
            ops().filter_map(SchemaOp::new_definition).filter(|table| is_affected(&table.id));
        let tables: Vec<TableRef> = tables.cloned().collect();
        let keeps_values = |table: &TableRef| {
            self.engine.definition(table.id).is_none_or(|known| preserves_values(&known, table))
        };
        let keeps_rows = !ops().filter_map(SchemaOp::replaces_rows).any(|id| is_affected(&id));
        Ok((keeps_rows && tables.iter().all(keeps_values)).then_some(tables))
    }

    /// Notifies the leaders of the transaction's participants that it is about to change its
    /// tables.
    pub(crate) async fn expect_change(&mut self) -> SqlResult<()> {
        let Some(transaction) = self.context.transaction.clone() else { return Ok(()) };
        let tables = self.used_definitions();
        let expected = self.engine.expect_change(&transaction, &versions(&tables)).await;
        let Some(block) = &mut self.block else { return Ok(()) };
        match &mut block.checked_against {
            // The leaders are still expecting an earlier change that failed, so their response is
            // irrelevant. The definitions from before that change take precedence.
            Some(older) => *older = tables.into_iter().chain(std::mem::take(older)).collect(),
            None => block.checked_against = Some(expected.map(|()| tables)?),
        }
        Ok(())
    }

    /// Returns the current definitions of the tables that the transaction has used and of the
    /// tables that reference them.
    fn used_definitions(&self) -> Definitions {
        let used = self.block.iter().flat_map(|block| &block.used);
        let used: Vec<TableRef> = used.filter_map(|id| self.engine.definition(*id)).collect();
        let children = used.iter().flat_map(|table| &table.constraints.referenced_by);
        let children = children.filter_map(|id| self.engine.definition(*id));
        children.chain(used.iter().cloned()).map(|table| (table.id, table)).collect()
    }

    async fn end_adoption(&mut self, prepared: &Prepared, adoption: &Adoption) -> SqlResult<()> {
        let altered = prepared.access.alters.first();
        let is_requested = |constraint: &Constraint| Some(&constraint.table.id) == altered;
        let new = self.adopt_and_check(|table, name| {
            Some(&table) == altered && adoption.validates.iter().any(|known| known == name)
        });
        for constraint in new.await?.into_iter().filter(is_requested) {
            if let (Some((id, name)), Some(block)) = (constraint.not_valid(), &mut self.block) {
                let constraint =
                    PendingValidation { table: constraint.table.id, id, name: name.into() };
                block.undo_log.push(UndoStep::ValidateOnCommit(constraint));
            }
        }
        Ok(())
    }

    /// Adopts the current table definitions and checks the rows against each constraint that is new
    /// or that `needs_check` selects by table and name. Returns the checked constraints.
    ///
    /// # Errors
    /// Fails with the violated constraint's error, or with SQLSTATE 40001 on a serialization
    /// failure.
    pub(crate) async fn adopt_and_check(
        &mut self,
        needs_check: impl Fn(TableId, &str) -> bool,
    ) -> SqlResult<Vec<Constraint>> {
        let now = self.adopt().await?;
        let before = self.block.as_ref().and_then(|block| block.checked_against.clone());
        let before = before.unwrap_or_else(|| now.clone());
        let mut new = Vec::new();
        for table in now.values() {
            let needs_check = |name: &str| needs_check(table.id, name);
            new.extend(self.new_constraints(&before, table, needs_check).await?);
        }
        for constraint in &new {
            self.check_rows(constraint).await?;
        }
        if let Some(block) = &mut self.block {
            block.checked_against = None;
        }
        Ok(new)
    }

    /// Switches the transaction to the current table definitions and returns them.
    async fn adopt(&mut self) -> SqlResult<Definitions> {
        let mut retry = ReplanDeadline::default();
        loop {
            let tables = self.used_definitions();
            let Some(transaction) = self.context.transaction.clone() else { return Ok(tables) };
            match self.engine.adopt(&transaction, &versions(&tables)).await {
                Err(error) if retry.should_retry(&error, self.engine.now(), None) => {
                    self.refresh_catalog(&error).await?;
                }
                adopted => return adopted.map(|()| tables).map_err(without_replan),
            }
        }
    }

    /// Returns the constraints of `table` that the transaction's rows must be checked against: the
    /// ones added since the definitions `before`, and the ones whose name `needs_check` selects.
    async fn new_constraints(
        &self,
        before: &Definitions,
        table: &TableRef,
        needs_check: impl Fn(&str) -> bool,
    ) -> SqlResult<Vec<Constraint>> {
        let old = before.get(&table.id);
        let mut kinds = Vec::new();
        for key in &table.constraints.foreign_keys {
            let is_new = old.map_or(before.contains_key(&key.references), |old| {
                old.constraints.foreign_keys.iter().all(|known| known.id != key.id)
            });
            if is_new || needs_check(&key.name) {
                let parent =
                    self.engine.definition(key.references).ok_or_else(concurrent_ddl_error)?;
                kinds.push(ConstraintKind::ForeignKey { key: key.clone(), parent });
            }
        }
        // The transaction has not written to a table that is missing from `before`.
        let old = old.unwrap_or(table);
        if !preserves_values(old, table) {
            return Err(concurrent_ddl_error());
        }
        for (at, column) in table.columns.iter().enumerate() {
            let was_nullable = old.columns.get(at).map_or(column.missing.is_none(), |c| c.nullable);
            if was_nullable && !column.nullable {
                kinds.push(ConstraintKind::NotNull(at as ColumnIndex));
            }
        }
        for check in &table.constraints.checks {
            let is_new = old.constraints.checks.iter().all(|known| known.id != check.id);
            if is_new || needs_check(&check.name) {
                let sql =
                    format!("SELECT conbin FROM pg_catalog.pg_constraint WHERE oid = {}", check.id);
                let condition =
                    self.query_internal(&sql).await?.ok_or_else(concurrent_ddl_error)?;
                kinds.push(ConstraintKind::Check { check: check.clone(), condition });
            }
        }
        for index in table.indexes.iter().filter(|index| index.unique) {
            if old.indexes.iter().all(|known| known.id != index.id) || needs_check(&index.name) {
                kinds.push(ConstraintKind::Unique(index.clone()));
            }
        }
        Ok(kinds.into_iter().map(|kind| Constraint { table: table.clone(), kind }).collect())
    }

    /// Searches for a row that violates `constraint` with a query inside the transaction, and fails
    /// with the violation if there is one.
    async fn check_rows(&mut self, constraint: &Constraint) -> SqlResult<()> {
        let (sql, columns) = constraint.query();
        // `pg_catalog` comes first so that user functions cannot shadow built-ins. The other
        // schemas are needed because a CHECK condition refers to types by unqualified names.
        let first = ["pg_catalog".to_owned(), constraint.table.schema.clone()];
        let search_path =
            first.into_iter().chain(self.context.search_path.iter().cloned()).collect();
        let context = SessionContext { search_path, ..self.context.clone() };
        let prepared = self.engine.prepare(&context, &sql, &[])?;
        if let Some(block) = &mut self.block {
            block.used.extend(&prepared.access.reads);
        }
        let (formats, mut rows) = (ResultFormats::default(), Vec::new());
        let memory = Memory::new(usize::MAX, &self.client.sessions.results);
        let execution = execution(&context, &self.settings, &prepared, &[], &formats);
        let to = RowDestination::Portal(&mut rows, &memory);
        let result = execution::run(&mut self.client, &*self.engine, execution, to).await;
        result.map_err(without_replan)?;
        if rows.is_empty() {
            return Ok(());
        }
        let value = |(column, text): (&ColumnIndex, Option<&[u8]>)| {
            let Some(text) = text else { return Ok(Datum::Null) };
            let ty = constraint.table.columns[usize::from(*column)].ty;
            let text = self.client.encoding.decode(text)?;
            text_format::parse_in(ty, -1, &String::from_utf8_lossy(&text), &self.text_context())
        };
        let values = columns.iter().zip(first_row(&rows)).map(value).collect::<SqlResult<_>>()?;
        Err(constraint.violation(&columns, values))
    }

    /// Returns the error to report when committed rows violate a new unique index. It is a unique
    /// violation if the transaction also sees duplicates, and SQLSTATE 0A000 if the transaction has
    /// removed them.
    async fn explain_duplicates(&mut self, prepared: &Prepared, adoption: &Adoption) -> SqlError {
        let checked = async {
            let now = self.adopt().await?;
            for table in &adoption.expected {
                let Some(known) = now.get(&table.id) else { continue };
                for index in table.indexes.iter().filter(|index| index.unique) {
                    let mut columns = index.columns.iter().map(|key| usize::from(key.column));
                    let is_new = known.indexes.iter().all(|old| old.id != index.id);
                    // A newly added column is NULL, so an index on it has no duplicates.
                    if is_new && columns.all(|at| at < known.columns.len()) {
                        let kind = ConstraintKind::Unique(index.clone());
                        self.check_rows(&Constraint { table: known.clone(), kind }).await?;
                    }
                }
            }
            Ok(())
        };
        checked
            .await
            .err()
            .unwrap_or_else(|| ddl_rejection_error(prepared, DdlRejection::Duplicates))
    }
}

/// A `NOT VALID` constraint that all rows will satisfy once the transaction has committed.
#[derive(Debug)]
pub(crate) struct PendingValidation {
    pub table: TableId,
    id: ConstraintId,
    /// The constraint's name, used as a fallback because its ID changes if it is dropped and
    /// restored.
    name: String,
}

impl PendingValidation {
    /// Returns the alterations that validate the constraint in the current definition of `table`,
    /// or none if the constraint no longer exists.
    pub fn validation(&self, table: &TableDef) -> Vec<TableAlteration> {
        let checks = table.constraints.checks.iter().map(|check| (check.id, &check.name));
        let keys = table.constraints.foreign_keys.iter().map(|key| (key.id, &key.name));
        let mut all = checks.chain(keys);
        let found = all.clone().find(|(id, _)| *id == self.id);
        let Some((_, name)) = found.or_else(|| all.find(|(_, name)| **name == self.name)) else {
            return Vec::new();
        };
        let name = name.clone();
        match not_null_column(table, &name) {
            None => vec![TableAlteration::ValidateConstraint(name)],
            Some(at) => vec![
                TableAlteration::SetNotNull { column: table.columns[usize::from(at)].name.clone() },
                TableAlteration::DropConstraint { name, if_exists: false, cascade: false },
            ],
        }
    }
}

/// Rewrites `request` so that committed rows are not checked against its constraints. The names of
/// existing constraints that it would validate are appended to `validates`. Returns `None` if the
/// client itself specified `NOT VALID`.
fn without_validation(
    request: &AlterTableRequest,
    table: &TableDef,
    validates: &mut Vec<String>,
) -> Option<AlterTableRequest> {
    // Columns keep their positions during a statement, and new columns are appended.
    let mut columns = table.columns.clone();
    let mut alterations = Vec::new();
    let mut not_null = Vec::new();
    for alteration in &request.alterations {
        let mut alteration = alteration.clone();
        match &mut alteration {
            TableAlteration::AddConstraint(
                ConstraintRequest::Check { is_validated, .. }
                | ConstraintRequest::ForeignKey { is_validated, .. },
            ) => std::mem::take(is_validated).then_some(())?,
            TableAlteration::ValidateConstraint(name) if is_not_valid(table, name) => {
                validates.push(name.clone());
                continue;
            }
            TableAlteration::DropColumn { column, .. } => {
                columns
                    .iter_mut()
                    .filter(|def| def.name == *column)
                    .for_each(|def| def.name.clear());
            }
            TableAlteration::AddColumn(added)
                if columns.iter().all(|def| def.name != added.column.name) =>
            {
                if !added.column.nullable && added.value.is_none() && added.sequence.is_none() {
                    added.column.nullable = true;
                    not_null.push(columns.len());
                }
                columns.push(added.column.clone());
            }
            TableAlteration::SetNotNull { column } => {
                if let Some(at) = columns.iter().position(|def| def.name == *column && def.nullable)
                {
                    not_null.extend((!not_null.contains(&at)).then_some(at));
                    continue;
                }
            }
            _ => {}
        }
        alterations.push(alteration);
    }
    for at in not_null {
        let is_dropped = |name: &String| {
            alterations.iter().any(|alteration| {
                matches!(alteration, TableAlteration::DropConstraint { name: gone, .. } if gone == name)
            })
        };
        match not_null_check_of(table, at as ColumnIndex).filter(|name| !is_dropped(name)) {
            Some(name) => validates.push(name),
            None => alterations.push(TableAlteration::AddConstraint(ConstraintRequest::Check {
                check: not_null_check(at, columns[at].ty),
                is_validated: false,
            })),
        }
    }
    let expected_version = request.expected_version.or(Some(table.version));
    Some(AlterTableRequest { alterations, expected_version, ..request.clone() })
}

fn new_foreign_keys(request: &DdlRequest) -> Vec<&ForeignKeyRequest> {
    match request {
        DdlRequest::CreateTable(create) => create.foreign_keys.iter().collect(),
        DdlRequest::AlterTable(alter) => {
            let keys = alter.alterations.iter().filter_map(|alteration| match alteration {
                TableAlteration::AddConstraint(ConstraintRequest::ForeignKey { key, .. }) => {
                    Some(key)
                }
                _ => None,
            });
            keys.collect()
        }
        _ => Vec::new(),
    }
}

fn is_not_valid(table: &TableDef, name: &str) -> bool {
    table.constraints.checks.iter().any(|check| check.name == name && !check.is_validated)
        || table.constraints.foreign_keys.iter().any(|key| key.name == name && !key.is_validated)
}

/// Returns the name of the temporary `CHECK` that represents `NOT NULL` for `column`, if there is
/// one.
fn not_null_check_of(table: &TableDef, column: ColumnIndex) -> Option<String> {
    let mut names = table.constraints.checks.iter().map(|check| &check.name);
    names.find(|name| not_null_column(table, name) == Some(column)).cloned()
}

/// Returns whether rows written under the definition `before` are valid under `now` without
/// computing values or checking domains.
fn preserves_values(before: &TableDef, now: &TableDef) -> bool {
    now.columns.iter().enumerate().all(|(at, column)| match before.columns.get(at) {
        Some(old) => column.domain.is_none() || column.domain == old.domain,
        None => column.domain.is_none() && column.generated.is_none(),
    })
}

fn versions(tables: &Definitions) -> Vec<(TableId, CatalogVersion)> {
    let stored = tables.values().filter(|table| table.has_rows());
    stored.map(|table| (table.id, table.version)).collect()
}

/// Converts a "table changed" error into a serialization failure. The schema change has already
/// been applied, so its statement must not be replanned and run again.
pub(crate) fn without_replan(error: SqlError) -> SqlError {
    if error.is_table_changed() { concurrent_ddl_error() } else { error }
}

/// Returns the serialization failure (SQLSTATE 40001) for a concurrent schema change.
fn concurrent_ddl_error() -> SqlError {
    let message = "could not serialize access due to a concurrent schema change";
    SqlError::new(SqlState::SerializationFailure, message)
        .with_hint("The transaction might succeed if retried.")
}

/// The reason that a schema change is rejected in a transaction that has already used the affected
/// tables.
#[derive(Clone, Copy)]
pub(crate) enum DdlRejection {
    Rewrites,
    Irreversible,
    NotValid,
    Duplicates,
}

/// Returns the error (SQLSTATE 0A000) for a schema change that is rejected because the transaction
/// has already used the affected tables.
pub(crate) fn ddl_rejection_error(prepared: &Prepared, reason: DdlRejection) -> SqlError {
    const DEFAULT_HINT: &str =
        "Run it before the transaction writes, or in a transaction of its own.";
    let (detail, hint) = match reason {
        DdlRejection::Rewrites => (
            "It would rewrite or remove the table's rows while the transaction has uncommitted writes.",
            DEFAULT_HINT,
        ),
        DdlRejection::Irreversible => (
            "It could not be rolled back, and the transaction has uncommitted writes.",
            DEFAULT_HINT,
        ),
        DdlRejection::NotValid => (
            "The transaction's uncommitted rows would escape the validation of a NOT VALID constraint.",
            "Leave out NOT VALID, or add the constraint before the transaction writes.",
        ),
        DdlRejection::Duplicates => (
            "The key is unique only with the transaction's uncommitted writes.",
            "Commit the removal of the duplicates first.",
        ),
    };
    let command = crate::utility::write_command(&prepared.plan).unwrap_or_default();
    SqlError::unsupported(format_args!("{command} of a table that its transaction has used"))
        .with_detail(detail)
        .with_hint(hint)
}
