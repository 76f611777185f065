//! Names of relations: which are free, and the ones that are chosen for constraints and indexes.
//!
//! They follow PostgreSQL: `t_pkey`, `t_a_b_key` for a UNIQUE constraint, `t_a_b_idx` for an index, cut to 63 bytes,
//! with 1, 2, … added until free.

use std::collections::BTreeSet;

use basalt_base::limits::NAME_BYTES_MAX;
use basalt_base::{SqlError, SqlResult, SqlState};

use super::{SchemaOp, Tables, check_name};
use crate::catalog::Catalog;

/// Names taken by the relations of a schema and by the objects of the statement so far.
pub(super) struct Names<'a> {
    tables: &'a Tables,
    schema: &'a str,
    own: BTreeSet<String>,
}

impl<'a> Names<'a> {
    pub fn new(tables: &'a Tables, schema: &'a str) -> Names<'a> {
        Names { tables, schema, own: BTreeSet::new() }
    }

    fn is_free(&self, name: &str) -> bool {
        self.tables.relation(self.schema, name).is_none() && !self.own.contains(name)
    }

    /// Takes a name the user chose, or 42P07.
    pub fn take(&mut self, name: &str) -> SqlResult<String> {
        check_name(name)?;
        if !self.is_free(name) {
            return Err(duplicate_relation(name));
        }
        self.own.insert(name.to_owned());
        Ok(name.to_owned())
    }

    /// Counts a name as taken.
    pub fn reserve(&mut self, name: &str) {
        self.own.insert(name.to_owned());
    }

    /// Takes the first free one of `table_columns_label`, `…_label1`, `…_label2`, …
    pub fn choose(&mut self, table: &str, columns: &str, label: &str) -> String {
        let name = choose_name(table, columns, label, |name| self.is_free(name));
        self.own.insert(name.clone());
        name
    }
}

/// The first free one of `table_columns_label`, `…_label1`, `…_label2`, …
pub(super) fn choose_name(
    table: &str,
    columns: &str,
    label: &str,
    is_free: impl Fn(&str) -> bool,
) -> String {
    let numbered = |attempt: u32| match attempt {
        0 => object_name(table, columns, label),
        attempt => object_name(table, columns, &format!("{label}{attempt}")),
    };
    (0..).map(numbered).find(|name| is_free(name)).expect("there are more numbers than names")
}

/// `table_columns_label` in 63 bytes: the longer of the first two parts is cut, as PostgreSQL does.
fn object_name(table: &str, columns: &str, label: &str) -> String {
    let separators = if columns.is_empty() { 1 } else { 2 };
    let room = NAME_BYTES_MAX - label.len() - separators;
    let (mut first, mut second) = (table.len(), columns.len());
    while first + second > room {
        if first > second {
            first -= 1;
        } else {
            second -= 1;
        }
    }
    let (table, columns) = (cut(table, first), cut(columns, second));
    if columns.is_empty() {
        format!("{table}_{label}")
    } else {
        format!("{table}_{columns}_{label}")
    }
}

/// At most `len` bytes of `text`, whole characters.
fn cut(text: &str, mut len: usize) -> &str {
    while !text.is_char_boundary(len) {
        len -= 1;
    }
    &text[..len]
}

impl Catalog {
    /// Whether the names of relations are free that these changes give, one after the other.
    ///
    /// # Errors
    /// `42P07`.
    pub fn check_names<'o>(&self, ops: impl Iterator<Item = &'o SchemaOp>) -> SqlResult<()> {
        let mut tables = self.tables.clone();
        for op in ops.flat_map(SchemaOp::each) {
            if let SchemaOp::DropTable(id) = op {
                tables.remove(*id);
            }
            let Some(table) = op.puts_table() else { continue };
            if let Some(name) = tables.taken_name(table) {
                return Err(duplicate_relation(name));
            }
            tables.put(table.clone());
        }
        Ok(())
    }
}

/// `42P07`.
pub(super) fn duplicate_relation(name: &str) -> SqlError {
    SqlError::new(SqlState::DuplicateTable, format!("relation \"{name}\" already exists"))
}
