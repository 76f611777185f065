//! The statements that apply a publisher's changes to one local table.
//!
//! Each statement may cost a round trip, so changes are collected and then written with a few
//! statements of many rows. Changes of different rows can be reordered, because foreign keys are
//! not enforced, and a later update of a row replaces an earlier one. Reordering can violate a
//! unique index that the original order satisfies. The worker then repeats the batch one change at
//! a time.

use std::collections::BTreeMap;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::descendants;
use basalt_exec::{NullSink, SqlRunner};
use basalt_pgwire::pgoutput::{OldRow, Value};
use basalt_pgwire::protocol_violation;
use basalt_routine::RoutineContext;
use basalt_types::partition::LEAF_KEY_COLUMN;
use basalt_types::schema::{ColumnDef, ColumnIndex, Deferral, TableRef};
use basalt_types::trigger::TriggerFiring;
use basalt_types::{
    Datum, FormatSettings, SqlType, TextContext, binary_format, memcomparable, quote_identifier,
    stored_name, text_format, typmod,
};
use bytes::Bytes;

use crate::worker_session::{ensure_transaction, quoted_name};

/// The maximum numbers of rows and of parameters in one statement.
const ROWS_MAX: usize = 512;
const VALUES_MAX: usize = 4_096;

/// The values of [`Target::columns`], or of its key.
type Row = Vec<Datum>;

/// A local table, with its unwritten changes.
pub struct Target {
    pub table: TableRef,
    /// The quoted name of the table.
    name: String,
    /// The number of values in the publisher's rows.
    width: usize,
    /// The columns that are written, which excludes those that the local table generates.
    columns: Vec<MappedColumn>,
    /// The indexes into `columns` of a unique key. If empty, rows are found by all their values.
    key: Vec<usize>,
    /// The `ON CONFLICT` clause of inserts, which is empty unless they are upserts.
    on_conflict: String,
    has_triggers: bool,
    is_published: bool,
    deletes: Vec<Row>,
    updates: Vec<Row>,
    inserts: Vec<Row>,
    /// The place of the last unwritten insert or update of each key.
    pending: BTreeMap<Vec<Option<Bytes>>, Pending>,
}

struct MappedColumn {
    /// The position in the publisher's rows.
    remote: usize,
    quoted_name: String,
    def: ColumnDef,
}

impl MappedColumn {
    /// Returns whether the column's text names catalog objects, which the statement must look up.
    fn has_names(&self) -> bool {
        self.def.ty.element().unwrap_or(self.def.ty).is_oid_alias()
    }
}

#[derive(Clone, Copy)]
enum Pending {
    Insert(usize),
    Update(usize),
}

/// The parameters of a statement that is being built.
#[derive(Default)]
struct Parameters {
    types: Vec<SqlType>,
    values: Vec<Datum>,
}

impl Parameters {
    /// Adds a parameter and returns its placeholder.
    fn add(&mut self, column: &MappedColumn, value: Datum) -> String {
        let is_name = column.has_names() && matches!(value, Datum::Text(_));
        self.types.push(if is_name { SqlType::Text } else { column.def.ty });
        self.values.push(value);
        match is_name {
            true => format!("${}::{}", self.values.len(), column.def.ty.sql_name()),
            false => format!("${}", self.values.len()),
        }
    }

    /// Runs `sql` in the current transaction, and returns the number of rows that it has changed.
    fn execute(self, routine_context: &mut RoutineContext<'_>, sql: &str) -> SqlResult<u64> {
        ensure_transaction(routine_context);
        let prepared = routine_context.prepare(sql, &self.types)?;
        routine_context.execute(&prepared, &self.values, &mut NullSink)
    }
}

impl Target {
    /// Maps the publisher's columns `names` to those of `table`. `remote_key` has the positions of
    /// the publisher's replica identity, unless that is the whole row.
    ///
    /// # Errors
    /// `55000` if the table lacks a column.
    pub fn new(
        catalog: &Catalog,
        table: &TableRef,
        names: &[&str],
        remote_key: &[usize],
        is_upsert: bool,
    ) -> SqlResult<Target> {
        let (mut columns, mut missing) = (Vec::new(), Vec::new());
        for (remote, name) in names.iter().enumerate() {
            match table.columns.iter().find(|column| column.name == *name && !column.hidden) {
                Some(def) if def.generated.is_some() => {}
                Some(def) => {
                    columns.push(MappedColumn {
                        remote,
                        quoted_name: quote_identifier(name),
                        def: def.clone(),
                    });
                }
                None => missing.push(format!("\"{name}\"")),
            }
        }
        if !missing.is_empty() {
            let message = format!(
                "logical replication target relation \"{}.{}\" is missing replicated column{}: {}",
                table.schema,
                table.name,
                if missing.len() > 1 { "s" } else { "" },
                missing.join(", ")
            );
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message));
        }
        let find = |name: &str| columns.iter().position(|column| column.def.name == name);
        let primary =
            table.declared_key().iter().map(|at| find(&table.columns[usize::from(*at)].name));
        let primary: Vec<usize> = primary.collect::<Option<_>>().unwrap_or_default();
        let key = match remote_key {
            [] => primary.clone(),
            _ => remote_key.iter().map(|at| find(names[*at])).collect::<Option<_>>().ok_or_else(
                || SqlError::unsupported("a generated column in the publisher's replica identity"),
            )?,
        };
        let partitions = descendants(table, &|id| catalog.by_id(id).cloned());
        let has_triggers = std::iter::once(table)
            .chain(&partitions)
            .flat_map(|level| level.constraints.triggers.iter())
            .any(|def| matches!(def.firing, TriggerFiring::Replica | TriggerFiring::Always));
        Ok(Target {
            has_triggers,
            is_published: std::iter::once(table)
                .chain(&partitions)
                .any(|level| catalog.is_published(level)),
            on_conflict: if is_upsert { upsert_clause(&columns, &primary) } else { String::new() },
            table: table.clone(),
            name: quoted_name(table),
            width: names.len(),
            columns,
            key,
            deletes: Vec::new(),
            updates: Vec::new(),
            inserts: Vec::new(),
            pending: BTreeMap::new(),
        })
    }

    /// Returns whether triggers fire for applied changes.
    pub fn has_triggers(&self) -> bool {
        self.has_triggers
    }

    /// Returns whether triggers or further subscribers observe each change, so that changes must
    /// not be combined.
    pub fn is_observed(&self) -> bool {
        self.has_triggers || self.is_published
    }

    /// Returns whether the table has a deferrable key or exclusion constraint.
    pub fn has_deferrable_key(&self) -> bool {
        self.table.indexes.iter().any(|index| index.deferral() != Deferral::NotDeferrable)
    }

    /// Adds a row of the initial copy, whose rows are all distinct.
    pub fn copy(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        new: &[Value],
    ) -> SqlResult<()> {
        self.inserts.push(self.row(new, 0..self.columns.len())?);
        if self.inserts.len() >= ROWS_MAX { self.flush(routine_context) } else { Ok(()) }
    }

    pub fn insert(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        new: &[Value],
    ) -> SqlResult<()> {
        let row = self.row(new, 0..self.columns.len())?;
        if !self.key.is_empty() {
            let key = self.raw_key(new);
            if self.pending.contains_key(&key) {
                self.flush(routine_context)?;
            }
            self.pending.insert(key, Pending::Insert(self.inserts.len()));
        }
        self.inserts.push(row);
        Ok(())
    }

    pub fn update(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        old: Option<&OldRow>,
        new: &[Value],
    ) -> SqlResult<()> {
        let before = old.map_or(new, |old| &old.values);
        self.check_width(before).and(self.check_width(new))?;
        let key = self.raw_key(before);
        let is_plain = !self.key.is_empty()
            && self.key.len() < self.columns.len()
            && key == self.raw_key(new)
            && !new.contains(&Value::Unchanged);
        if !is_plain {
            self.flush(routine_context)?;
            return self.update_one(routine_context, before, new);
        }
        let row = self.row(new, 0..self.columns.len())?;
        match self.pending.get(&key) {
            Some(Pending::Insert(at)) => self.inserts[*at] = row,
            Some(Pending::Update(at)) => self.updates[*at] = row,
            None if self.on_conflict.is_empty() => {
                self.pending.insert(key, Pending::Update(self.updates.len()));
                self.updates.push(row);
            }
            None => return self.insert(routine_context, new),
        }
        Ok(())
    }

    pub fn delete(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        old: &OldRow,
    ) -> SqlResult<()> {
        self.check_width(&old.values)?;
        if self.key.is_empty() || self.pending.contains_key(&self.raw_key(&old.values)) {
            self.flush(routine_context)?;
        }
        if !self.key.is_empty() {
            self.deletes.push(self.row(&old.values, self.key.iter().copied())?);
            return Ok(());
        }
        let mut parameters = Parameters::default();
        let condition = self.condition(&old.values, &mut parameters)?;
        let count = parameters.execute(
            routine_context,
            &format!("DELETE FROM {} AS t WHERE {condition}", self.name),
        )?;
        self.log_missing("delete_missing", 1, count);
        Ok(())
    }

    /// Writes the collected changes. Deletes come first, because they free unique values.
    pub fn flush(&mut self, routine_context: &mut RoutineContext<'_>) -> SqlResult<()> {
        self.pending.clear();
        for rows in chunks(std::mem::take(&mut self.deletes)) {
            let (wanted, mut parameters) = (rows.len(), Parameters::default());
            let (source, condition) = self.join(rows, &self.key, &mut parameters);
            let sql = format!("DELETE FROM {} AS t USING {source} WHERE {condition}", self.name);
            self.log_missing("delete_missing", wanted, parameters.execute(routine_context, &sql)?);
        }
        let all: Vec<usize> = (0..self.columns.len()).collect();
        for rows in chunks(std::mem::take(&mut self.updates)) {
            let (wanted, mut parameters) = (rows.len(), Parameters::default());
            let (source, condition) = self.join(rows, &all, &mut parameters);
            let assigned = all.iter().filter(|at| !self.key.contains(at));
            let assigned =
                list(assigned.map(|at| format!("{} = v.c{at}", self.columns[*at].quoted_name)));
            let sql =
                format!("UPDATE {} AS t SET {assigned} FROM {source} WHERE {condition}", self.name);
            let count = parameters
                .execute(routine_context, &sql)
                .map_err(|e| self.conflict("update_exists", e))?;
            self.log_missing("update_missing", wanted, count);
        }
        for rows in chunks(std::mem::take(&mut self.inserts)) {
            let mut parameters = Parameters::default();
            let names = list(self.columns.iter().map(|column| column.quoted_name.clone()));
            let source = match names.is_empty() {
                true => format!("SELECT FROM pg_catalog.generate_series(1, {})", rows.len()),
                false => format!(
                    "({names}) OVERRIDING SYSTEM VALUE {}",
                    self.values(rows, &all, &mut parameters)
                ),
            };
            let sql = format!("INSERT INTO {} {source}{}", self.name, self.on_conflict);
            parameters
                .execute(routine_context, &sql)
                .map_err(|error| self.conflict("insert_exists", error))?;
        }
        Ok(())
    }

    /// Updates the row that has the identity of `old`, including any key columns that change.
    fn update_one(
        &mut self,
        routine_context: &mut RoutineContext<'_>,
        old: &[Value],
        new: &[Value],
    ) -> SqlResult<()> {
        let (mut parameters, mut assigned) = (Parameters::default(), Vec::new());
        for (at, column) in self.columns.iter().enumerate() {
            let value = &new[column.remote];
            let is_same_key = self.key.contains(&at) && *value == old[column.remote];
            if *value != Value::Unchanged && !is_same_key {
                let value = parameters.add(column, parse(column, value)?);
                assigned.push(format!("{} = {value}", column.quoted_name));
            }
        }
        if assigned.is_empty() {
            // Only a trigger can observe this update.
            let Some(column) = self.columns.first().filter(|_| self.has_triggers) else {
                return Ok(());
            };
            assigned.push(format!("{0} = t.{0}", column.quoted_name));
        }
        let condition = self.condition(old, &mut parameters)?;
        let sql =
            format!("UPDATE {} AS t SET {} WHERE {condition}", self.name, assigned.join(", "));
        match parameters
            .execute(routine_context, &sql)
            .map_err(|error| self.conflict("update_exists", error))?
        {
            0 if !self.on_conflict.is_empty() && !new.contains(&Value::Unchanged) => {
                self.insert(routine_context, new)
            }
            count => {
                self.log_missing("update_missing", 1, count);
                Ok(())
            }
        }
    }

    /// Returns the condition that selects one row of `t` with the identity of `old`.
    fn condition(&self, old: &[Value], parameters: &mut Parameters) -> SqlResult<String> {
        let mut terms = Vec::new();
        let is_compared = |at: &usize| self.key.is_empty() || self.key.contains(at);
        for column in (0..self.columns.len()).filter(is_compared).map(|at| &self.columns[at]) {
            let (name, value) = (&column.quoted_name, parse(column, &old[column.remote])?);
            // Types without an equality operator, such as json, are compared by their text.
            let cast = if memcomparable::is_orderable(column.def.ty) { "" } else { "::text" };
            let equals = stored_name::operator("=", column.def.ty);
            terms.push(match value {
                // Without the cast, a composite value whose fields are all null would match.
                Datum::Null => format!("t.{name} IS NULL AND t.{name}::text IS NULL"),
                value => format!("t.{name}{cast} {equals} {}{cast}", parameters.add(column, value)),
            });
        }
        let condition = if terms.is_empty() { "true".to_owned() } else { terms.join(" AND ") };
        // Without a key, several rows may be equal, of which only one has changed.
        let mut stored_key =
            self.table.primary_key.iter().map(|at| &self.table.columns[usize::from(*at)]);
        Ok(match stored_key.next_back().filter(|last| last.hidden && self.key.is_empty()) {
            // The column is null in a partition that has a primary key of its own.
            Some(_) if self.table.is_partitioned() => format!(
                "{condition} AND t.{LEAF_KEY_COLUMN} IS NOT DISTINCT FROM \
                 (SELECT t.{LEAF_KEY_COLUMN} FROM {} AS t WHERE {condition} LIMIT 1)",
                self.name
            ),
            Some(ColumnDef { name, .. }) => {
                format!(
                    "t.{name} = (SELECT t.{name} FROM {} AS t WHERE {condition} LIMIT 1)",
                    self.name
                )
            }
            // The publisher lacks a column of the primary key.
            None if self.key.is_empty() => {
                let name = |at: &ColumnIndex| {
                    format!("t.{}", quote_identifier(&self.table.columns[usize::from(*at)].name))
                };
                let key = list(self.table.primary_key.iter().map(name));
                format!(
                    "{condition} AND ({key}) IN \
                     (SELECT {key} FROM {} AS t WHERE {condition} LIMIT 1)",
                    self.name
                )
            }
            None => condition,
        })
    }

    /// Returns a relation `v` with `rows`, which have the values of `columns`, and the condition
    /// that joins it to `t` by the key.
    fn join(
        &self,
        rows: Vec<Row>,
        columns: &[usize],
        parameters: &mut Parameters,
    ) -> (String, String) {
        let (count, names) = (rows.len(), list(columns.iter().map(|at| format!("c{at}"))));
        let source = format!("({}) AS v ({names})", self.values(rows, columns, parameters));
        let equal = |at: &usize| {
            let column = &self.columns[*at];
            format!(
                "t.{} {} v.c{at}",
                column.quoted_name,
                stored_name::operator("=", column.def.ty)
            )
        };
        let mut terms: Vec<String> = self.key.iter().map(equal).collect();
        // A list of keys lets all rows be fetched in one round. `IN` cannot name the operator of
        // `citext`, which is not on the search path.
        if let [key] = self.key[..]
            && !self.columns[key].has_names()
            && self.columns[key].def.ty.uncollated() != SqlType::Citext
        {
            let first = 1 + columns.iter().position(|at| *at == key).unwrap_or(0);
            let keys = list((0..count).map(|row| format!("${}", first + row * columns.len())));
            terms.push(format!("t.{} IN ({keys})", self.columns[key].quoted_name));
        }
        (source, terms.join(" AND "))
    }

    /// Returns a `VALUES` list of `rows`, which have the values of `columns`.
    fn values(&self, rows: Vec<Row>, columns: &[usize], parameters: &mut Parameters) -> String {
        let row = |row: Row| {
            let values = columns
                .iter()
                .zip(row)
                .map(|(at, value)| parameters.add(&self.columns[*at], value));
            format!("({})", list(values))
        };
        format!("VALUES {}", list(rows.into_iter().map(row)))
    }

    /// Parses the values of `columns` in the publisher's row `values`.
    fn row(&self, values: &[Value], columns: impl Iterator<Item = usize>) -> SqlResult<Row> {
        self.check_width(values)?;
        columns.map(|at| parse(&self.columns[at], &values[self.columns[at].remote])).collect()
    }

    /// Returns the key's values in the publisher's row `values`, as they were sent.
    fn raw_key(&self, values: &[Value]) -> Vec<Option<Bytes>> {
        let raw = |at: &usize| match &values[self.columns[*at].remote] {
            Value::Text(bytes) | Value::Binary(bytes) => Some(bytes.clone()),
            Value::Null | Value::Unchanged => None,
        };
        self.key.iter().map(raw).collect()
    }

    fn check_width(&self, values: &[Value]) -> SqlResult<()> {
        if values.len() == self.width {
            return Ok(());
        }
        let (name, count) = (&self.name, values.len());
        Err(protocol_violation(format!(
            "a row of {name} has {count} columns instead of {}",
            self.width
        )))
    }

    /// Converts a unique violation to the error for the conflict `kind`.
    fn conflict(&self, kind: &str, error: SqlError) -> SqlError {
        if error.state != SqlState::UniqueViolation {
            return error;
        }
        let (schema, name) = (&self.table.schema, &self.table.name);
        let message = format!("conflict detected on relation \"{schema}.{name}\": conflict={kind}");
        SqlError { message, ..error }
    }

    fn log_missing(&self, conflict: &str, wanted: usize, found: u64) {
        if let Some(rows @ 1..) = (wanted as u64).checked_sub(found) {
            tracing::info!(
                table = self.name,
                conflict,
                rows,
                "replicated changes skipped: no such rows"
            );
        }
    }
}

/// Returns the clause that replaces a row with the same `primary` key, if there is such a key.
fn upsert_clause(columns: &[MappedColumn], primary: &[usize]) -> String {
    let name = |at: usize| columns[at].quoted_name.clone();
    let others = (0..columns.len()).filter(|at| !primary.contains(at)).map(name);
    let assigned = list(others.map(|name| format!("{name} = excluded.{name}")));
    match (list(primary.iter().copied().map(name)), assigned.is_empty()) {
        (key, _) if key.is_empty() => key,
        (key, true) => format!(" ON CONFLICT ({key}) DO NOTHING"),
        (key, false) => format!(" ON CONFLICT ({key}) DO UPDATE SET {assigned}"),
    }
}

fn parse(column: &MappedColumn, value: &Value) -> SqlResult<Datum> {
    let ColumnDef { ty, typmod, name, .. } = &column.def;
    let parsed = match value {
        Value::Null => Ok(Datum::Null),
        Value::Unchanged => Err(protocol_violation("the publisher has omitted a required value")),
        Value::Text(bytes) if column.has_names() => {
            basalt_pgwire::frontend::utf8(bytes).map(Datum::text)
        }
        Value::Text(bytes) => basalt_pgwire::frontend::utf8(bytes).and_then(|text| {
            text_format::parse_in(
                *ty,
                *typmod,
                text,
                &TextContext::new(FormatSettings::defaults(), 0),
            )
        }),
        Value::Binary(bytes) => binary_format::receive(*ty, bytes),
    };
    parsed.map_err(|error| {
        error.with_context(format!(
            "column \"{name}\" of type {}",
            typmod::format_type(*ty, *typmod)
        ))
    })
}

/// Splits `rows` into parts whose sizes are powers of two, so that few plans are needed.
fn chunks(rows: Vec<Row>) -> impl Iterator<Item = Vec<Row>> {
    let width = rows.first().map_or(1, Vec::len).max(1);
    let (largest, mut rows) = ((VALUES_MAX / width).clamp(1, ROWS_MAX), rows.into_iter());
    std::iter::from_fn(move || {
        let count = 1 << rows.len().min(largest).checked_ilog2()?;
        Some(rows.by_ref().take(count).collect())
    })
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}
