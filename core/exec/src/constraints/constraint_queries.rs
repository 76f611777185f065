//! Builds SQL queries that search for a row violating a new unique or foreign key. They run in the
//! transaction that adds the key, so they cover its own writes and all replica sets.

use basalt_base::SqlError;
use basalt_expr::foreign_key_types::comparison_type;
use basalt_types::schema::{ColumnIndex, ForeignKeyDef, IndexDef, TableDef, TableRef};
use basalt_types::{Datum, SqlType, quote_identifier, stored_name};

use super::constraint_errors;

/// A new constraint against which a table's existing rows must be validated.
pub struct Constraint {
    pub table: TableRef,
    pub kind: ConstraintKind,
}

pub enum ConstraintKind {
    Unique(IndexDef),
    /// The index of an `EXCLUDE` constraint.
    Exclusion(IndexDef),
    ForeignKey {
        key: ForeignKeyDef,
        parent: TableRef,
    },
    /// No row may refer to a row of the detached `partition`, whose columns `key` has been mapped
    /// to. Unlike a missing parent, this is a new violation even if the key is `NOT VALID`.
    Unreferenced {
        key: ForeignKeyDef,
        partition: TableRef,
    },
}

/// The SQL that checks the existing rows against a [`Constraint`].
pub struct ViolationQueries {
    /// A query for a number that is 0 if there is no violation. It is the faster way to confirm
    /// that, because the plan of `first` expects to stop early.
    pub count: Option<String>,
    /// The query for at most one violating row.
    pub first: String,
    /// The table columns that `first` outputs.
    pub columns: Vec<ColumnIndex>,
}

/// The rows that [`Constraint::violators_query`] examines. The keys are its parameters.
#[derive(Clone, Copy)]
pub enum RowScope {
    All,
    /// The rows with this number of primary keys.
    Keys(usize),
    /// The rows that reference this number of keys of the parent table.
    ParentKeys(usize),
}

impl Constraint {
    /// Returns the constrained columns, in the order of their declaration.
    fn columns(&self) -> Vec<ColumnIndex> {
        match &self.kind {
            ConstraintKind::Unique(index) | ConstraintKind::Exclusion(index) => {
                index.written_columns().iter().map(|key| key.column).collect()
            }
            ConstraintKind::ForeignKey { key, .. } | ConstraintKind::Unreferenced { key, .. } => {
                key.columns.clone()
            }
        }
    }

    /// Returns a query for at most `limit` rows of `scope` that violate a foreign key, an exclusion
    /// constraint, or a deferrable key whose NULLs are distinct. Of two rows that conflict,
    /// [`RowScope::All`] returns at least one.
    pub fn violators_query(&self, scope: RowScope, limit: usize) -> String {
        let columns = [self.columns(), self.table.primary_key.clone()].concat();
        match &self.kind {
            ConstraintKind::Unique(index) | ConstraintKind::Exclusion(index) => {
                exclusion_query(&self.table, index, &columns, scope, limit)
            }
            ConstraintKind::ForeignKey { key, parent }
            | ConstraintKind::Unreferenced { key, partition: parent } => {
                let outputs = names(&self.table, &columns, "c").join(", ");
                format!("SELECT {outputs} {} LIMIT {limit}", self.join_parent(key, parent, scope))
            }
        }
    }

    /// Returns the values of the primary key in a `row` of [`Constraint::violators_query`].
    pub fn violator_key<'r>(&self, row: &'r [Datum]) -> &'r [Datum] {
        &row[self.columns().len()..][..self.table.primary_key.len()]
    }

    /// Returns the error for a `row` of [`Constraint::violators_query`].
    pub fn violator_error(&self, row: &[Datum]) -> SqlError {
        let columns = self.columns();
        let other = &row[columns.len() + self.table.primary_key.len()..];
        self.violation(&columns, [&row[..columns.len()], other].concat())
    }

    /// Returns the `FROM` and `WHERE` clauses for the rows `c` of `scope` that violate `key`.
    fn join_parent(&self, key: &ForeignKeyDef, parent: &TableDef, scope: RowScope) -> String {
        let own = names(&self.table, &key.columns, "c");
        let references = |other: &[String]| {
            let pairs = (0..own.len()).map(|at| {
                let child = self.table.columns[usize::from(key.columns[at])].ty;
                let parent = parent.columns[usize::from(key.referenced[at])].ty;
                let (cast, equals) =
                    (comparison_cast(child, parent), stored_name::operator("=", parent));
                format!("{}{cast} {equals} {}", own[at], other[at])
            });
            pairs.collect::<Vec<_>>().join(" AND ")
        };
        let children = match scope {
            RowScope::ParentKeys(count) => {
                let (keys, values) = parameter_rows(count, own.len());
                format!("{keys} JOIN {} c ON {}", relation(&self.table), references(&values))
            }
            _ => rows_of(&self.table, "c", scope),
        };
        let conditions = not_null_conditions(&self.table, &key.columns, "c");
        let conditions = conditions.join(if key.match_full { " OR " } else { " AND " });
        let [is_null, is_not_null] = null_tests(parent, key.referenced[0], "p");
        let needs_parent = matches!(self.kind, ConstraintKind::ForeignKey { .. });
        let test = if needs_parent { is_null } else { is_not_null };
        format!(
            "FROM {children} LEFT JOIN {} p ON {} WHERE ({conditions}) AND {test}",
            relation(parent),
            references(&names(parent, &key.referenced, "p")),
        )
    }

    /// Returns the error for a row found by [`Self::query`]. `values` are the row's values in
    /// `columns`.
    pub fn violation(&self, columns: &[ColumnIndex], values: Vec<Datum>) -> SqlError {
        let table = &self.table;
        let row_of = |values: &[Datum]| {
            let mut row = vec![Datum::Null; table.columns.len()];
            columns
                .iter()
                .zip(values)
                .for_each(|(at, value)| row[usize::from(*at)] = value.clone());
            row
        };
        let row = row_of(&values);
        match &self.kind {
            ConstraintKind::Exclusion(index) => {
                let other = row_of(&values[columns.len()..]);
                constraint_errors::conflicting(table, &index.name, columns, [&row, &other])
            }
            ConstraintKind::Unique(index) => {
                constraint_errors::duplicated(table, &index.name, columns, &row)
            }
            ConstraintKind::ForeignKey { key, parent } => {
                constraint_errors::no_parent(table, parent, &key.name, columns, &row)
            }
            ConstraintKind::Unreferenced { key, partition } => {
                constraint_errors::referenced_partition(table, partition, &key.name, columns, &row)
            }
        }
    }

    /// Returns the queries that search for violations.
    pub fn queries(&self) -> ViolationQueries {
        let table = relation(&self.table);
        match &self.kind {
            ConstraintKind::Exclusion(index) => {
                let columns = self.columns();
                let first = exclusion_query(&self.table, index, &columns, RowScope::All, 1);
                ViolationQueries { count: None, first, columns }
            }
            ConstraintKind::Unique(index) => {
                let columns = index.declared_columns().iter().map(|c| c.column);
                let columns: Vec<ColumnIndex> = columns.collect();
                let predicate: Vec<ColumnIndex> = index.predicate().into_iter().collect();
                let in_index = self::names(&self.table, &predicate, "c");
                let names = names(&self.table, &columns, "c").join(", ");
                let conditions = match index.nulls_not_distinct {
                    true => vec!["true".to_owned()],
                    false => not_null_conditions(&self.table, &columns, "c"),
                };
                let conditions = conditions.into_iter().chain(in_index);
                let conditions = conditions.collect::<Vec<String>>().join(" AND ");
                let rows = format!("FROM {table} c WHERE {conditions}");
                let distinct =
                    format!("SELECT count(*) FROM (SELECT DISTINCT {names} {rows}) keys");
                let count = Some(format!("SELECT (SELECT count(*) {rows}) - ({distinct})"));
                let first =
                    format!("SELECT {names} {rows} GROUP BY {names} HAVING count(*) > 1 LIMIT 1");
                ViolationQueries { count, first, columns }
            }
            ConstraintKind::ForeignKey { key, parent }
            | ConstraintKind::Unreferenced { key, partition: parent } => {
                let own = names(&self.table, &key.columns, "c");
                let rows = self.join_parent(key, parent, RowScope::All);
                ViolationQueries {
                    count: Some(format!("SELECT count(*) {rows}")),
                    first: format!("SELECT {} {rows} LIMIT 1", own.join(", ")),
                    columns: key.columns.clone(),
                }
            }
        }
    }
}

/// Returns a `FROM` item with `count` rows of `width` parameters each, and its columns.
fn parameter_rows(count: usize, width: usize) -> (String, Vec<String>) {
    let row = |row: usize| {
        let parameters = (1..=width).map(|at| format!("${}", row * width + at));
        format!("({})", Vec::from_iter(parameters).join(", "))
    };
    let rows = Vec::from_iter((0..count).map(row)).join(", ");
    (format!("(VALUES {rows}) v"), (1..=width).map(|at| format!("v.column{at}")).collect())
}

/// Returns a `FROM` item with the rows of `table` under `alias`. Only [`RowScope::Keys`] restricts
/// them.
fn rows_of(table: &TableDef, alias: &str, scope: RowScope) -> String {
    let rows = format!("{} {alias}", relation(table));
    let RowScope::Keys(count) = scope else { return rows };
    let (keys, values) = parameter_rows(count, table.primary_key.len());
    let own = names(table, &table.primary_key, alias);
    let pairs = table.primary_key.iter().enumerate().map(|(at, column)| {
        let equals = stored_name::operator("=", table.columns[usize::from(*column)].ty);
        format!("{} {equals} {}", own[at], values[at])
    });
    format!("{keys} JOIN {rows} ON {}", Vec::from_iter(pairs).join(" AND "))
}

/// Returns SQL that selects `columns` of a row of `scope`, and of a row that conflicts with it, for
/// at most `limit` pairs. `columns` must begin with the constrained ones.
fn exclusion_query(
    table: &TableDef,
    index: &IndexDef,
    columns: &[ColumnIndex],
    scope: RowScope,
    limit: usize,
) -> String {
    let has_all_rows = matches!(scope, RowScope::All);
    if let Some(sql) = neighbor_query(table, index, columns).filter(|_| has_all_rows) {
        return format!("{sql} LIMIT {limit}");
    }
    let both = |columns: &[ColumnIndex]| ["a", "b"].map(|alias| names(table, columns, alias));
    let ([first, second], [first_key, second_key]) = (both(columns), both(&table.primary_key));
    let elements = index.exclusion.iter().flat_map(|exclusion| &exclusion.elements).enumerate();
    let conflicts = elements.map(|(at, of)| {
        let ty = table.columns[usize::from(columns[at])].ty;
        format!("{} {} {}", first[at], stored_name::operator(&of.operator, ty), second[at])
    });
    let differs = if has_all_rows { "<" } else { "<>" };
    let are_distinct =
        format!("ROW({}) {differs} ROW({})", first_key.join(", "), second_key.join(", "));
    let are_indexed = both(index.predicate().as_slice()).concat();
    let conditions: Vec<String> = conflicts.chain(are_indexed).chain([are_distinct]).collect();
    format!(
        "SELECT {} FROM {}, {} b WHERE {} LIMIT {limit}",
        [first, second].concat().join(", "),
        rows_of(table, "a", scope),
        relation(table),
        conditions.join(" AND ")
    )
}

/// Returns SQL with the result of [`exclusion_query`] that sorts the rows instead of comparing all
/// pairs, and has no limit. Returns `None` unless the constraint tests one range for an overlap, and
/// all its other columns for equality.
///
/// If any two ranges overlap, then so do two that are neighbors in the order of their lower bounds.
fn neighbor_query(table: &TableDef, index: &IndexDef, columns: &[ColumnIndex]) -> Option<String> {
    let elements = &index.exclusion.as_ref()?.elements;
    let (equal, others): (Vec<usize>, Vec<usize>) =
        (0..elements.len()).partition(|at| elements[*at].is_equality());
    let [range] = others[..] else { return None };
    let type_at = |at: usize| table.columns[usize::from(columns[at])].ty;
    let is_range = type_at(range).range_family().is_some() && !type_at(range).is_multirange();
    if !is_range || elements[range].operator != "&&" {
        return None;
    }
    let own = names(table, columns, "a");
    let operator = |at: usize| stored_name::operator(&elements[at].operator, type_at(at));
    // A row that does not conflict with itself has a NULL or an empty range, and conflicts with
    // none.
    let can_conflict = (0..elements.len()).map(|at| format!("{0} {1} {0}", own[at], operator(at)));
    let is_indexed = names(table, index.predicate().as_slice(), "a");
    let conditions = can_conflict.chain(is_indexed).collect::<Vec<_>>().join(" AND ");
    let groups = equal.iter().map(|at| own[*at].as_str()).collect::<Vec<_>>().join(", ");
    let partition = if equal.is_empty() { groups } else { format!("PARTITION BY {groups}") };
    let previous = own.iter().map(|name| format!("pg_catalog.lag({name}) OVER w"));
    let outputs = previous.chain(own.iter().cloned()).enumerate();
    let outputs: Vec<String> = outputs.map(|(at, value)| format!("{value} AS c{at}")).collect();
    Some(format!(
        "SELECT * FROM (SELECT {} FROM {} a WHERE {conditions} \
         WINDOW w AS ({partition} ORDER BY {})) s WHERE c{range} {} c{}",
        outputs.join(", "),
        relation(table),
        own[range],
        operator(range),
        own.len() + range,
    ))
}

/// Returns the cast, if any, that makes `=` compare a referencing column of type `child` with a
/// referenced column of type `parent` as the foreign key does.
fn comparison_cast(child: SqlType, parent: SqlType) -> String {
    let compared =
        comparison_type(child, parent).filter(|ty| ty.uncollated() != child.uncollated());
    let cast = compared.map_or_else(String::new, |ty| format!("::pg_catalog.{}", ty.name()));
    // Different collations would conflict. They are deterministic, so any such one will do.
    let is_same = child.collation() == parent.collation();
    if is_same { cast } else { cast + " COLLATE pg_catalog.\"default\"" }
}

fn relation(table: &TableDef) -> String {
    format!("{}.{}", quote_identifier(&table.schema), quote_identifier(&table.name))
}

fn names(table: &TableDef, columns: &[ColumnIndex], alias: &str) -> Vec<String> {
    let name = |column: &ColumnIndex| {
        format!("{alias}.{}", quote_identifier(&table.columns[usize::from(*column)].name))
    };
    columns.iter().map(name).collect()
}

fn not_null_conditions(table: &TableDef, columns: &[ColumnIndex], alias: &str) -> Vec<String> {
    let condition = |column: &ColumnIndex| {
        let [_, is_not_null] = null_tests(table, *column, alias);
        is_not_null
    };
    columns.iter().map(condition).collect()
}

/// Returns the conditions that the value of `column` is NULL, and that it is not.
fn null_tests(table: &TableDef, column: ColumnIndex, alias: &str) -> [String; 2] {
    let definition = &table.columns[usize::from(column)];
    // `IS NULL` would test the fields of a row value, but keys with NULL fields can be equal.
    let tests = match definition.ty {
        SqlType::Composite(_) => ["IS NOT DISTINCT FROM NULL", "IS DISTINCT FROM NULL"],
        _ => ["IS NULL", "IS NOT NULL"],
    };
    tests.map(|test| format!("{alias}.{} {test}", quote_identifier(&definition.name)))
}
