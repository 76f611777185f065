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

impl Constraint {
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
                let (first, columns) = exclusion_query(&self.table, index);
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
                let needs_parent = matches!(self.kind, ConstraintKind::ForeignKey { .. });
                let own = names(&self.table, &key.columns, "c");
                let other = names(parent, &key.referenced, "p");
                let pairs = (0..own.len()).map(|at| {
                    let child = self.table.columns[usize::from(key.columns[at])].ty;
                    let parent = parent.columns[usize::from(key.referenced[at])].ty;
                    let (cast, equals) =
                        (comparison_cast(child, parent), stored_name::operator("=", parent));
                    format!("{}{cast} {equals} {}", own[at], other[at])
                });
                let pairs = pairs.collect::<Vec<_>>().join(" AND ");
                let conditions = not_null_conditions(&self.table, &key.columns, "c");
                let conditions = conditions.join(if key.match_full { " OR " } else { " AND " });
                let [is_null, is_not_null] = null_tests(parent, key.referenced[0], "p");
                let test = if needs_parent { is_null } else { is_not_null };
                let rows = format!(
                    "FROM {table} c LEFT JOIN {} p ON {pairs} WHERE ({conditions}) AND {test}",
                    relation(parent),
                );
                ViolationQueries {
                    count: Some(format!("SELECT count(*) {rows}")),
                    first: format!("SELECT {} {rows} LIMIT 1", own.join(", ")),
                    columns: key.columns.clone(),
                }
            }
        }
    }
}

/// Returns SQL that selects the constrained columns of two conflicting rows, and those columns.
fn exclusion_query(table: &TableDef, index: &IndexDef) -> (String, Vec<ColumnIndex>) {
    let columns: Vec<ColumnIndex> = index.written_columns().iter().map(|key| key.column).collect();
    if let Some(sql) = neighbor_query(table, index, &columns) {
        return (sql, columns);
    }
    let both = |columns: &[ColumnIndex]| ["a", "b"].map(|alias| names(table, columns, alias));
    let ([first, second], [first_key, second_key]) = (both(&columns), both(&table.primary_key));
    let elements = index.exclusion.iter().flat_map(|exclusion| &exclusion.elements).enumerate();
    let conflicts = elements.map(|(at, of)| {
        let ty = table.columns[usize::from(columns[at])].ty;
        format!("{} {} {}", first[at], stored_name::operator(&of.operator, ty), second[at])
    });
    let are_distinct = format!("ROW({}) < ROW({})", first_key.join(", "), second_key.join(", "));
    let are_indexed = both(index.predicate().as_slice()).concat();
    let conditions: Vec<String> = conflicts.chain(are_indexed).chain([are_distinct]).collect();
    let (outputs, table) = ([first, second].concat().join(", "), relation(table));
    let sql = format!(
        "SELECT {outputs} FROM {table} a, {table} b WHERE {} LIMIT 1",
        conditions.join(" AND ")
    );
    (sql, columns)
}

/// Returns SQL with the result of [`exclusion_query`] that sorts the rows instead of comparing all
/// pairs. Returns `None` unless the constraint tests one range for an overlap, and all other
/// `columns` for equality.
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
         WINDOW w AS ({partition} ORDER BY {})) s WHERE c{range} {} c{} LIMIT 1",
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
