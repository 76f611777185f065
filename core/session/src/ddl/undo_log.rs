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

use super::own_ddl::{Unvalidated, not_to_be_repeated};
use super::undo_object::{Inverse, may_have_inverse};
use super::undo_table::{self, Reversal, qualified};
use crate::engine::{Engine, Notice};
use crate::message_loop::Conversation;
use crate::planning::Patience;
use crate::temporary_tables::drop_schema;

/// An entry in a block's undo log: a change that is already visible to other sessions, or a cleanup
/// action for the end of the block.
#[derive(Debug)]
pub(crate) enum Step {
    /// An object that the block created, and that a rollback drops.
    Made(Made),
    /// An altered table. A rollback restores the hidden `columns` and then runs `undo_sql`. The
    /// columns are logged before the statement runs, because the change may proceed even if the
    /// statement is interrupted.
    Altered { table: TableId, columns: Vec<ColumnAside>, back: Vec<String> },
    /// Dropped relations and types, which are hidden in `schema` until the block ends. `tables`
    /// holds their earlier definitions. This is logged before the statement runs, because the
    /// change may proceed even if the statement is interrupted.
    SetAside {
        schema: String,
        tables: Vec<TableRef>,
        /// The OID and original schema of each type.
        types: Vec<(TableId, String)>,
    },
    /// A change to the object with this OID, and the request that reverts it.
    Changed(u32, Box<Inverse>),
    /// A schema of pending drops, to be dropped with all its contents.
    Ended(String),
    /// Hidden columns to be dropped permanently.
    ColumnsEnded(TableId, Vec<ColumnAside>),
    /// A restarted sequence, with the query that restores its value.
    Restarted(String),
    /// A constraint to validate if the block commits.
    Checked(Unvalidated),
    /// A constraint to validate now, because the block has committed.
    Satisfied(Unvalidated),
}

/// A dropped column that is kept under a hidden name until the block ends.
#[derive(Debug)]
pub(crate) struct ColumnAside {
    column: String,
    aside: String,
}

impl Step {
    /// Returns whether undoing this step affects a table for which `matches` returns true.
    pub fn concerns(&self, is_one: impl Fn(TableId) -> bool) -> bool {
        match self {
            Step::Made(Made { kind: Kind::Relation, oid }) => is_one(TableId(*oid)),
            Step::Altered { table, .. } => is_one(*table),
            Step::SetAside { tables, .. } => tables.iter().any(|table| is_one(table.id)),
            Step::Made(_)
            | Step::Changed(..)
            | Step::Ended(_)
            | Step::ColumnsEnded(..)
            | Step::Checked(_)
            | Step::Satisfied(_)
            | Step::Restarted(_) => false,
        }
    }

    /// Returns the cleanup step to run after the block has committed, if any.
    pub fn committed(self) -> Option<Step> {
        match self {
            Step::SetAside { schema, .. } => Some(Step::Ended(schema)),
            Step::Altered { table, columns, .. } => Some(Step::ColumnsEnded(table, columns)),
            Step::Checked(constraint) => Some(Step::Satisfied(constraint)),
            _ => None,
        }
    }

    pub fn alters(&self, table: TableId) -> bool {
        matches!(self, Step::Altered { table: altered, .. } if *altered == table)
    }

    pub fn makes_table(&self, table: TableId) -> bool {
        matches!(self, Step::Made(Made { kind: Kind::Relation, oid }) if *oid == table.0)
    }
}

/// An object that a block created, identified by its kind and OID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Made {
    kind: Kind,
    oid: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Relation,
    Type,
    Function,
    Schema,
}

/// The information captured before a DDL statement that is needed to undo it.
#[derive(Debug)]
pub(crate) enum BeforeChange {
    Alter {
        table: TableRef,
        /// Whether the last entry of the undo log holds this statement's hidden columns.
        hides_columns: bool,
        back: Vec<String>,
        drops_new_parts: bool,
    },
    /// The dropped objects will be hidden in this schema.
    Drop {
        schema: String,
    },
    /// A `CREATE OR REPLACE` that creates a new object.
    New(Kind, ObjectName),
    Inverse(Box<Inverse>),
    /// The change turned out to be irreversible.
    Lasting,
}

/// Returns the kind and name of the object that a statement creates, if a `DROP` can undo it.
pub(crate) fn made_by(prepared: &Prepared) -> Option<(Kind, ObjectName)> {
    let Plan::Ddl(change, _) = &prepared.plan else { return None };
    let named = |schema: &String, name: &String| {
        Some(ObjectName { schema: schema.clone(), name: name.clone() })
    };
    let (kind, name) = match change.request.as_ref()? {
        // Temporary tables are already dropped on rollback by `TempTables`.
        DdlRequest::CreateTable(_) if change.temporary.is_some() => return None,
        DdlRequest::CreateTable(table) | DdlRequest::CreateMaterializedView { table, .. } => {
            (Kind::Relation, named(&table.schema, &table.name))
        }
        DdlRequest::CreateView(view) if !view.or_replace => {
            (Kind::Relation, named(&view.schema, &view.name))
        }
        DdlRequest::CreateSequence(sequence) => {
            (Kind::Relation, named(&sequence.schema, &sequence.name))
        }
        DdlRequest::CreateNamespace { name, .. } => (Kind::Schema, named(&String::new(), name)),
        DdlRequest::CreateEnum { name, .. } | DdlRequest::CreateComposite { name, .. } => {
            (Kind::Type, Some(name.clone()))
        }
        DdlRequest::CreateFunction { def, or_replace: false } => {
            (Kind::Function, named(&def.schema, &def.name))
        }
        DdlRequest::CreateDomain(domain) => (Kind::Type, Some(domain.name.clone())),
        _ => return None,
    };
    Some((kind, name?))
}

impl<E: Engine> Conversation<E> {
    /// Returns the table that a statement alters and the steps that undo the change, or `None` if
    /// it cannot be undone.
    fn reversal_of(&self, prepared: &Prepared) -> Option<(TableRef, Vec<Reversal>)> {
        let Plan::Ddl(change, _) = &prepared.plan else { return None };
        let (first, others) = prepared.touches.alters.split_first()?;
        let is_drop = matches!(change.request, Some(DdlRequest::Drop(_)));
        if is_drop && others.iter().any(|other| other != first) {
            return None;
        }
        let table = self.engine.definition(*first)?;
        let steps = undo_table::of(change.request.as_ref()?, Some(&table))?;
        Some((table, steps))
    }

    /// Returns whether `ROLLBACK` can undo the statement. If that depends on the catalog state,
    /// this returns `true`, and the statement warns later if necessary.
    pub(crate) fn can_undo(&self, prepared: &Prepared) -> bool {
        made_by(prepared).is_some()
            || dropped_objects(prepared).is_some()
            || request_of(prepared).is_some_and(may_have_inverse)
            || self.reversal_of(prepared).is_some()
    }

    /// Captures the information needed to undo a DDL statement in a transaction block. May replace
    /// `prepared` with a reversible form. Returns `None` if there is nothing to capture.
    pub(crate) async fn before_change(
        &mut self,
        prepared: &mut Arc<Prepared>,
    ) -> Option<BeforeChange> {
        let block = self.block.as_ref()?;
        let aside =
            format!("{DROPPED_PREFIX}{}_{}", block.transaction().id().number, block.steps.len());
        if let Some(drop) = dropped_objects(prepared).cloned() {
            return self.before_drop(prepared, drop, aside).await;
        }
        if let Some(request) = request_of(prepared).filter(|request| may_have_inverse(request)) {
            let inverse = self.inverse_of(request).await;
            return Some(inverse.ok().flatten().unwrap_or(BeforeChange::Lasting));
        }
        let (table, steps) = self.reversal_of(prepared)?;
        let columns = set_columns_aside(prepared, &aside);
        let (mut back, mut drops_new_parts) = (Vec::new(), false);
        for step in steps {
            match step {
                Reversal::Statement(statement) => back.push(statement),
                // If no object has this name, the change will fail or do nothing.
                Reversal::Asked(query) => {
                    back.extend(self.ask_apart(&query).await.ok().flatten());
                }
                Reversal::DropNewParts => drops_new_parts = true,
            }
        }
        // Remove duplicate statements, because two dropped columns may share an index.
        let back =
            back.iter().enumerate().filter(|(at, statement)| !back[..*at].contains(statement));
        let back = back.map(|(_, statement)| statement.clone()).collect();
        let hides_columns = !columns.is_empty();
        if hides_columns {
            let step = Step::Altered { table: table.id, columns, back: Vec::new() };
            self.block.as_mut()?.steps.push(step);
        }
        Some(BeforeChange::Alter { table, hides_columns, back, drops_new_parts })
    }

    /// Rewrites a `DROP` to hide its objects in `schema`, and logs the undo step.
    async fn before_drop(
        &mut self,
        prepared: &mut Arc<Prepared>,
        drop: DropRequest,
        schema: String,
    ) -> Option<BeforeChange> {
        let mut types = Vec::new();
        for name in drop.names.iter().filter(|_| drop.kind == ObjectKind::Type) {
            let Ok(Some(oid)) = self.oid_of(Kind::Type, name).await else {
                return Some(BeforeChange::Lasting);
            };
            types.push((TableId(oid), name.schema.clone()));
        }
        let tables = prepared.touches.alters.iter();
        let tables = tables.filter_map(|table| self.engine.definition(*table)).collect();
        let request = DdlRequest::SetAside { drop, schema: schema.clone() };
        *prepared = Arc::new(asking_for(prepared, request));
        self.block.as_mut()?.steps.push(Step::SetAside { schema: schema.clone(), tables, types });
        Some(BeforeChange::Drop { schema })
    }

    /// Adds the undo step for a successful DDL statement to the block's log, or warns that it is
    /// irreversible.
    pub(crate) async fn note_change(&mut self, prepared: &Prepared, before: Option<BeforeChange>) {
        let hides_columns = matches!(before, Some(BeforeChange::Alter { hides_columns: true, .. }));
        if self.block.is_none() || self.client.has_skipped && !hides_columns {
            return;
        }
        let words = crate::utility::writing(&prepared.plan).unwrap_or_default();
        let step = match before {
            Some(BeforeChange::Alter { table, back, drops_new_parts, .. }) => {
                let noted = self.block.as_mut().and_then(|b| b.steps.pop_if(|_| hides_columns));
                let columns = match noted {
                    Some(Step::Altered { columns, .. }) => columns,
                    _ => Vec::new(),
                };
                let now = self.engine.definition(table.id).filter(|_| drops_new_parts);
                let stays = self.block.as_ref().is_some_and(|block| !block.is_new(table.id));
                let new_parts = now.iter().flat_map(|now| drops_of_new_parts(&table, now));
                let new_key =
                    now.iter().filter(|_| stays).flat_map(|now| drop_of_new_key(&table, now));
                let back: Vec<String> = new_parts.chain(new_key).chain(back).collect();
                let has_changed = !back.is_empty() || !columns.is_empty();
                has_changed.then_some(Step::Altered { table: table.id, columns, back })
            }
            Some(BeforeChange::Drop { schema }) => {
                let schema = ObjectName { schema: String::new(), name: schema };
                if let Ok(None) = self.oid_of(Kind::Schema, &schema).await {
                    if let Some(block) = &mut self.block {
                        block.steps.pop();
                    }
                    self.warn_of_lasting(words);
                }
                None
            }
            Some(BeforeChange::New(kind, name)) => self.made(kind, &name).await,
            Some(BeforeChange::Inverse(inverse)) => {
                let oid = self.oid_of(inverse.kind, &inverse.name).await;
                oid.ok().flatten().map(|oid| Step::Changed(oid, inverse))
            }
            Some(BeforeChange::Lasting) => {
                self.warn_of_lasting(words);
                None
            }
            None => match made_by(prepared) {
                Some((kind, name)) => self.made(kind, &name).await,
                None => None,
            },
        };
        if let (Some(step), Some(block)) = (step, &mut self.block) {
            block.steps.push(step);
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
            let Some(sequence) = self.ask_apart(&next).await? else { break };
            let quoted = quote_literal(&sequence);
            let back = format!(
                "SELECT format('SELECT pg_catalog.setval(%L, %s, %L)', {quoted}, last_value, is_called) \
                 FROM {sequence}"
            );
            let back = self.ask_apart(&back).await?;
            if let (Some(back), Some(block)) = (back, &mut self.block) {
                block.steps.push(Step::Restarted(back));
            }
            let restart = format!(
                "SELECT pg_catalog.setval({quoted}, seqstart, false) FROM pg_catalog.pg_sequence \
                 WHERE seqrelid = {quoted}::regclass"
            );
            self.run_apart(&restart).await?;
        }
        Ok(())
    }

    async fn made(&self, kind: Kind, name: &ObjectName) -> Option<Step> {
        // Another session may have dropped the object in the meantime.
        let oid = self.oid_of(kind, name).await.ok().flatten()?;
        Some(Step::Made(Made { kind, oid }))
    }

    /// Returns the OID of the object that currently has this name, if any.
    pub(crate) async fn oid_of(&self, kind: Kind, name: &ObjectName) -> SqlResult<Option<u32>> {
        let (schema, name) = (quote_literal(&name.schema), quote_literal(&name.name));
        let found = match kind {
            Kind::Relation => format!(
                "SELECT c.oid FROM pg_catalog.pg_class c \
                 JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
                 WHERE n.nspname = {schema} AND c.relname = {name}"
            ),
            Kind::Type => format!(
                "SELECT t.oid FROM pg_catalog.pg_type t \
                 JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace \
                 WHERE n.nspname = {schema} AND t.typname = {name}"
            ),
            // Among overloads, choose the newest.
            Kind::Function => format!(
                "SELECT max(p.oid::bigint) FROM pg_catalog.pg_proc p \
                 JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace \
                 WHERE n.nspname = {schema} AND p.proname = {name}"
            ),
            Kind::Schema => {
                format!("SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = {name}")
            }
        };
        Ok(self.ask_apart(&found).await?.and_then(|oid| oid.parse().ok()))
    }

    /// Runs all pending undo and cleanup steps, newest first. A failed undo is reported to the
    /// client as a warning.
    pub(crate) async fn undo_changes(&mut self) {
        while let Some(step) = self.undone.pop() {
            match step {
                Step::Made(made) => {
                    // The object and its contents may already have been dropped.
                    if let Ok(Some(what)) = self.ask_apart(&named(made)).await {
                        let _ = self.run_apart(&format!("DROP {what} CASCADE")).await;
                    }
                }
                Step::Altered { table, columns, back } => {
                    let action = |ColumnAside { column, aside }| TableAlteration::BringColumnBack {
                        aside,
                        column,
                    };
                    let done =
                        self.alter_apart(table, columns.into_iter().map(action).collect()).await;
                    // If the statement failed, it did not hide any columns.
                    if !done.as_ref().is_err_and(|error| error.state == SqlState::UndefinedColumn) {
                        self.warn_of_remains(done);
                    }
                    for statement in back {
                        let done = self.alter_back(table, &statement).await;
                        self.warn_of_remains(done);
                    }
                }
                Step::SetAside { schema, tables, types } => {
                    let origins = tables.iter().map(|table| (table.id, table.schema.clone()));
                    let origins = origins.chain(types).collect();
                    let done = self.change_apart(DdlRequest::BringBack { schema, origins }).await;
                    self.warn_of_remains(done);
                    for table in &tables {
                        self.check_foreign_keys(table).await;
                    }
                }
                Step::Ended(schema) => {
                    let _ = self.run_apart(&drop_schema(&schema)).await;
                }
                Step::ColumnsEnded(table, columns) => {
                    let action =
                        |ColumnAside { aside, .. }| TableAlteration::DropColumnSetAside { aside };
                    // If this fails, the columns stay hidden.
                    let _ =
                        self.alter_apart(table, columns.into_iter().map(action).collect()).await;
                }
                Step::Changed(oid, inverse) => {
                    let done = self.change_back(oid, *inverse).await;
                    self.warn_of_remains(done);
                }
                Step::Checked(_) => {}
                Step::Satisfied(constraint) => self.validate(&constraint).await,
                Step::Restarted(back) => {
                    let done = self.run_apart(&back).await.map(drop);
                    self.warn_of_remains(done);
                }
            }
        }
    }

    /// Validates a constraint whose transaction has committed.
    async fn validate(&mut self, constraint: &Unvalidated) {
        let Some(table) = self.engine.definition(constraint.table) else { return };
        if let Err(error) = self.alter_apart(table.id, constraint.validation(&table)).await {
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
    pub(crate) async fn undo_behind_savepoint(&mut self, mut behind: Vec<Step>) -> SqlResult<()> {
        let Some(block) = &self.block else { return Ok(()) };
        if behind.is_empty() && block.checked_against.is_none() {
            return Ok(());
        }
        let (used, has_written) = (block.used.clone(), block.transaction().has_written());
        let is_used = |step: &Step| step.concerns(|table| used.contains(&table));
        if block.checked_against.is_none() && !behind.iter().any(is_used) {
            self.undone.extend(behind);
            return Ok(());
        }
        let mut expected = self.expect_change().await;
        let mut patience = Patience::default();
        while let Err(doubt) = &expected
            && patience.lasts(doubt, self.engine.now(), None)
            && self.renew_catalog(doubt).await.is_ok()
        {
            expected = self.expect_change().await;
        }
        // The tables that have a deferred step. Earlier steps on these tables must be deferred as
        // well.
        let mut waiting = if expected.is_ok() { BTreeSet::new() } else { used.clone() };
        let mut left = Vec::new();
        while let Some(step) = behind.pop() {
            let rest = match step {
                step if step.concerns(|table| waiting.contains(&table)) => Some(step),
                step if is_used(&step) => self.undo_keeping_rows(step).await,
                step => self.undo_now(step).await,
            };
            if let Some(rest) = rest {
                waiting.extend(used.iter().filter(|id| rest.concerns(|table| table == **id)));
                left.push(rest);
            }
        }
        if !left.is_empty() {
            self.client.notice(&Notice::warning(undone_later()));
        }
        if let Some(block) = &mut self.block {
            block.doomed.extend(left.into_iter().rev());
        }
        match expected {
            Ok(()) => {
                // Recheck the remaining unique indexes, because they may have relied on writes that
                // were rolled back.
                let engine = self.engine.clone();
                let is_doubted = |table: TableId, name: &str| {
                    let table = engine.definition(table).filter(|_| waiting.contains(&table));
                    table.is_some_and(|table| table.indexes.iter().any(|index| index.name == name))
                };
                self.adopt_and_check(is_doubted).await.map(drop)
            }
            // Either the transaction adopted none of these changes, or it has no writes that could
            // be invalid.
            Err(error) if error.state == SqlState::FeatureNotSupported || !has_written => Ok(()),
            Err(error) => Err(not_to_be_repeated(error)),
        }
    }

    /// Undoes a step immediately. Always returns `None`, because nothing is deferred.
    async fn undo_now(&mut self, step: Step) -> Option<Step> {
        self.undone.push(step);
        self.undo_changes().await;
        None
    }

    /// Undoes as much of a step as possible without rewriting the rows of tables that the
    /// transaction has used. Returns the remainder, if any.
    async fn undo_keeping_rows(&mut self, step: Step) -> Option<Step> {
        match step {
            Step::Made(made) => {
                let Ok(Some(what)) = self.ask_apart(&named(made)).await else { return Some(step) };
                let drop = format!("DROP {what} CASCADE");
                (!self.run_keeping_rows(TableId(made.oid), &drop).await).then_some(step)
            }
            Step::Altered { table, columns, mut back } => {
                self.undo_now(Step::Altered { table, columns, back: Vec::new() }).await;
                while let Some(statement) = back.first() {
                    if !self.run_keeping_rows(table, statement).await {
                        return Some(Step::Altered { table, columns: Vec::new(), back });
                    }
                    back.remove(0);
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
        let aside = format!("{DROPPED_PREFIX}{number}_undone_{}", block.doomed.len());
        let context = self.context_apart();
        let Ok(prepared) = self.engine.prepare(&context, sql, &[]) else { return false };
        let end = match dropped_objects(&prepared) {
            Some(_) => Step::Ended(aside.clone()),
            None => Step::ColumnsEnded(table, set_columns_aside(&mut prepared.clone(), &aside)),
        };
        let prepared = setting_aside(&prepared, &aside);
        let is_about_it = prepared.touches.alters.first() == Some(&table);
        if !is_about_it || !matches!(self.rehearse(&context, &prepared), Ok(Some(_))) {
            return false;
        }
        if let Some(block) = &mut self.block {
            block.doomed.push(end);
        }
        self.run_prepared_apart(&context, &prepared).await.is_ok()
    }

    /// Runs an undo statement for `table`. Fails if the name in the statement now refers to a
    /// different table.
    async fn alter_back(&self, table: TableId, sql: &str) -> SqlResult<()> {
        let context = self.context_apart();
        let prepared = self.engine.prepare(&context, sql, &[])?;
        if prepared.touches.alters.first() != Some(&table) {
            let message = "the altered table's name now refers to a different table";
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        self.run_prepared_apart(&context, &prepared).await.map(drop)
    }

    /// Alters a table under its current name, outside the client's transaction. Does nothing if the
    /// table no longer exists.
    async fn alter_apart(
        &self,
        table: TableId,
        alterations: Vec<TableAlteration>,
    ) -> SqlResult<()> {
        let Some(now) = self.engine.definition(table).filter(|_| !alterations.is_empty()) else {
            return Ok(());
        };
        self.change_apart(DdlRequest::AlterTable(AlterTableRequest {
            schema: now.schema.clone(),
            name: now.name.clone(),
            if_exists: false,
            planned_with: None,
            alterations,
            views: Vec::new(),
        }))
        .await
    }

    /// Applies the inverse of a change to an object. Fails if the object was dropped or its name
    /// now refers to a different object.
    async fn change_back(&self, oid: u32, inverse: Inverse) -> SqlResult<()> {
        if self.oid_of(inverse.kind, &inverse.name).await? != Some(oid) {
            let message =
                format!("\"{}\" no longer refers to the altered object", inverse.name.name);
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        self.change_apart(inverse.request).await
    }

    /// Revalidates the foreign keys of a restored table, because referenced rows may have been
    /// deleted while it was hidden.
    async fn check_foreign_keys(&mut self, then: &TableDef) {
        let Some(now) = self.engine.definition(then.id) else { return };
        for key in then.constraints.foreign_keys.iter().filter(|key| key.is_validated) {
            let name = quote_identifier(&key.name);
            let done = match now.constraints.foreign_keys.iter().find(|now| now.id == key.id) {
                Some(now) if now.is_validated => continue,
                Some(_) => {
                    let table = qualified(&now.schema, &now.name);
                    let sql = format!("ALTER TABLE {table} VALIDATE CONSTRAINT {name}");
                    self.alter_back(then.id, &sql).await
                }
                None => {
                    let message = format!("the key referenced by foreign key {name} has changed");
                    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
                }
            };
            self.warn_of_remains(done);
        }
    }

    /// Warns the client if an undo step failed, which leaves the change in place.
    fn warn_of_remains(&mut self, done: SqlResult<()>) {
        let Err(error) = done else { return };
        let message =
            format!("could not undo a change of the aborted transaction: {}", error.message);
        self.client.notice(&Notice::warning(SqlError::new(SqlState::Warning, message)));
    }

    /// Executes a DDL request as the superuser, outside the client's transaction.
    async fn change_apart(&self, request: DdlRequest) -> SqlResult<()> {
        let context = self.context_apart();
        let any = self.engine.prepare(&context, "DROP SCHEMA IF EXISTS pg_dropped_", &[])?;
        self.run_prepared_apart(&context, &Arc::new(asking_for(&any, request))).await.map(drop)
    }
}

/// Returns the warning (SQLSTATE 01000) that undoing a schema change is deferred until the
/// transaction ends.
fn undone_later() -> SqlError {
    let message = "a schema change after the savepoint remains until the transaction ends";
    SqlError::new(SqlState::Warning, message)
        .with_detail("It cannot be undone while the transaction uses the rows of its table.")
}

/// Returns the error (SQLSTATE 0A000) for a write to a table with a deferred undo step. The rows
/// would be checked against a definition that is about to be rolled back.
pub(crate) fn written_before_undo() -> SqlError {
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
fn set_columns_aside(prepared: &mut Arc<Prepared>, prefix: &str) -> Vec<ColumnAside> {
    let Some(DdlRequest::AlterTable(request)) = request_of(prepared) else { return Vec::new() };
    let (mut request, mut columns) = (request.clone(), Vec::new());
    for alteration in &mut request.alterations {
        let TableAlteration::DropColumn { column, .. } = alteration else { continue };
        let (column, aside) = (column.clone(), format!("{prefix}_{}", columns.len()));
        columns.push(ColumnAside { column: column.clone(), aside: aside.clone() });
        *alteration = TableAlteration::SetColumnAside { column, aside };
    }
    if !columns.is_empty() {
        *prepared = Arc::new(asking_for(prepared, DdlRequest::AlterTable(request)));
    }
    columns
}

/// Returns a copy of the statement that hides dropped objects under the given name instead of
/// dropping them.
pub(crate) fn setting_aside(prepared: &Arc<Prepared>, aside: &str) -> Arc<Prepared> {
    if let Some(drop) = dropped_objects(prepared).cloned() {
        return Arc::new(asking_for(prepared, DdlRequest::SetAside { drop, schema: aside.into() }));
    }
    let mut prepared = prepared.clone();
    set_columns_aside(&mut prepared, aside);
    prepared
}

/// Returns a copy of the statement with its DDL request replaced by `request`.
pub(crate) fn asking_for(prepared: &Prepared, request: DdlRequest) -> Prepared {
    let mut prepared = prepared.clone();
    if let Plan::Ddl(change, _) = &mut prepared.plan {
        change.request = Some(request);
    }
    prepared
}

/// Returns the statements that drop the constraints and indexes added between two definitions of a
/// table.
fn drops_of_new_parts(then: &TableDef, now: &TableDef) -> Vec<String> {
    let name = qualified(&now.schema, &now.name);
    let known = constraints_of(then);
    let new = constraints_of(now).into_iter().filter(|new| !known.contains(new));
    let constraints = new.map(|(_, constraint)| {
        format!(
            "ALTER TABLE {name} DROP CONSTRAINT IF EXISTS {} CASCADE",
            quote_identifier(constraint)
        )
    });
    let is_new = |index: &&IndexDef| {
        !index.is_constraint && then.indexes.iter().all(|old| old.id != index.id)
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
fn drop_of_new_key(then: &TableDef, now: &TableDef) -> Vec<String> {
    let is_same = then.has_primary_key() && then.primary_key_name == now.primary_key_name;
    if is_same || !now.has_primary_key() {
        return Vec::new();
    }
    let table = qualified(&now.schema, &now.name);
    let key = quote_identifier(&now.primary_key_name);
    let columns = now.primary_key.iter().map(|at| &now.columns[usize::from(*at)].name);
    let was_nullable = |name: &&String| then.columns.iter().any(|c| c.name == **name && c.nullable);
    let nullable = columns
        .filter(was_nullable)
        .map(|name| format!("ALTER TABLE {table} ALTER {} DROP NOT NULL", quote_identifier(name)));
    let drop = format!("ALTER TABLE {table} DROP CONSTRAINT IF EXISTS {key} CASCADE");
    [drop].into_iter().chain(nullable).collect()
}

/// Returns a query for the object's kind and current name, in the form that follows `DROP`.
fn named(Made { kind, oid }: Made) -> String {
    match kind {
        Kind::Relation => format!(
            "SELECT CASE c.relkind WHEN 'r' THEN 'TABLE' WHEN 'v' THEN 'VIEW' WHEN 'S' THEN 'SEQUENCE' \
             WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE 'INDEX' END \
             || ' ' || quote_ident(n.nspname) || '.' || quote_ident(c.relname) \
             FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace \
             WHERE c.oid = {oid}"
        ),
        Kind::Type => format!(
            "SELECT 'TYPE ' || quote_ident(n.nspname) || '.' || quote_ident(t.typname) \
             FROM pg_catalog.pg_type t JOIN pg_catalog.pg_namespace n ON n.oid = t.typnamespace \
             WHERE t.oid = {oid}"
        ),
        Kind::Function => format!(
            "SELECT 'FUNCTION ' || quote_ident(n.nspname) || '.' || quote_ident(p.proname) \
             || '(' || pg_get_function_identity_arguments(p.oid) || ')' \
             FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace n ON n.oid = p.pronamespace \
             WHERE p.oid = {oid}"
        ),
        Kind::Schema => {
            format!(
                "SELECT 'SCHEMA ' || quote_ident(nspname) FROM pg_catalog.pg_namespace \
                 WHERE oid = {oid}"
            )
        }
    }
}
