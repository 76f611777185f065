//! Relation names: conflict checks, and generated names for constraints and indexes.
//!
//! Generated names follow PostgreSQL: `t_pkey` for a primary key, `t_a_b_key` for a `UNIQUE`
//! constraint and `t_a_b_idx` for an index. They are truncated to 63 bytes, and 1, 2, … is appended
//! on a conflict.

use super::Relation;
use std::collections::BTreeSet;

use basalt_base::limits::NAME_BYTES_MAX;
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_types::schema::TableDef;
use basalt_types::text_format::truncate_utf8;

use super::{SchemaOp, Tables, check_name};
use crate::catalog::Catalog;

/// Allocates relation names in one schema, avoiding both existing relations and the names that the
/// current statement has already used.
pub(super) struct NameAllocator<'a> {
    tables: &'a Tables,
    schema: &'a str,
    reserved: BTreeSet<String>,
    /// The table whose indexes in `tables` are out of date, because the statement is altering it.
    altered: Option<TableId>,
}

impl<'a> NameAllocator<'a> {
    pub fn new(tables: &'a Tables, schema: &'a str) -> NameAllocator<'a> {
        NameAllocator { tables, schema, reserved: BTreeSet::new(), altered: None }
    }

    /// Returns an allocator for new indexes of `table`, as the statement has left it so far. The
    /// names of the indexes that the statement has dropped are free.
    pub fn for_indexes_of(tables: &'a Tables, table: &'a TableDef) -> NameAllocator<'a> {
        let key = table.has_primary_key().then_some(&table.primary_key_name);
        let reserved = table.indexes.iter().map(|index| &index.name).chain(key).cloned().collect();
        NameAllocator { tables, schema: &table.schema, reserved, altered: Some(table.id) }
    }

    fn is_free(&self, name: &str) -> bool {
        let is_taken = match self.tables.relation(self.schema, name) {
            Some(Relation::Index(owner, _)) => Some(owner) != self.altered,
            other => other.is_some(),
        };
        !is_taken && !self.reserved.contains(name)
    }

    /// Validates and reserves an explicit name. Fails with 42P07 if it is taken.
    pub fn claim(&mut self, name: &str) -> SqlResult<String> {
        check_name(name)?;
        if !self.is_free(name) {
            return Err(duplicate_relation(name));
        }
        self.reserved.insert(name.to_owned());
        Ok(name.to_owned())
    }

    /// Reserves the name `wanted`, or a generated one, for a new primary key of `table`. The name
    /// of the key that the same statement drops counts as free.
    pub fn for_primary_key(&mut self, table: &TableDef, wanted: Option<&str>) -> SqlResult<String> {
        let is_replaced = |name: &str| match self.tables.relation(self.schema, name) {
            Some(Relation::Index(owner, index)) if owner == table.id => {
                table.indexes.iter().all(|kept| kept.id != index)
            }
            _ => false,
        };
        let is_free = |name: &str| {
            is_replaced(name)
                || self.is_free(name) && table.indexes.iter().all(|index| index.name != name)
        };
        let name = match wanted {
            Some(name) if is_free(name) => check_name(name).map(|()| name.to_owned())?,
            Some(name) => return Err(duplicate_relation(name)),
            None => choose_name(&table.name, "", "pkey", is_free),
        };
        self.reserve(&name);
        Ok(name)
    }

    /// Marks a name as taken without checking it.
    pub fn reserve(&mut self, name: &str) {
        self.reserved.insert(name.to_owned());
    }

    /// Generates and reserves an unused relation name of the form `<table>_<columns>_<label>`, such
    /// as `t_a_key`. If that name is taken, appends the lowest number that makes it unique.
    pub fn choose(&mut self, table: &str, columns: &str, label: &str) -> String {
        let name = choose_name(table, columns, label, |name| self.is_free(name));
        self.reserved.insert(name.clone());
        name
    }
}

/// Generates a name of the form `<table>_<columns>_<label>`, such as `t_a_key`. If `is_free`
/// rejects that name, appends the lowest number that it accepts.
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
    (0..).map(numbered).find(|name| is_free(name)).expect("some numeric suffix is always unused")
}

/// Builds `table_columns_label` within 63 bytes by shortening the longer of the first two parts,
/// like PostgreSQL's `makeObjectName`.
fn object_name(table: &str, columns: &str, label: &str) -> String {
    let separators = if columns.is_empty() { 1 } else { 2 };
    let available = NAME_BYTES_MAX - label.len() - separators;
    let (mut first, mut second) = (table.len(), columns.len());
    while first + second > available {
        if first > second {
            first -= 1;
        } else {
            second -= 1;
        }
    }
    let (table, columns) = (truncate_utf8(table, first), truncate_utf8(columns, second));
    if columns.is_empty() {
        format!("{table}_{label}")
    } else {
        format!("{table}_{columns}_{label}")
    }
}

impl Catalog {
    /// Checks that applying `ops` in order creates no duplicate relation name.
    ///
    /// # Errors
    /// `42P07` for the first duplicate.
    pub(super) fn check_names(&self, change: &SchemaOp) -> SqlResult<()> {
        let keeps_names = |new: &TableDef| {
            self.tables.get(new.id).is_some_and(|old| {
                old.schema == new.schema && super::tables::names(old).eq(super::tables::names(new))
            })
        };
        if change.ops().iter().filter_map(SchemaOp::new_definition).all(|new| keeps_names(new)) {
            return Ok(());
        }
        // Copy only the relations that have one of the names, because the catalog may be large.
        let mut tables = Tables::default();
        for table in change.ops().iter().filter_map(SchemaOp::new_definition) {
            for (name, _) in super::tables::names(table) {
                if let Some(Relation::Table(id) | Relation::Index(id, _)) =
                    self.tables.relation(&table.schema, name)
                    && let Some(owner) = self.tables.get(id)
                {
                    tables.put(owner.clone());
                }
            }
        }
        for op in change.ops() {
            if let SchemaOp::DropTable(id) = op {
                tables.remove(*id);
            }
            let Some(table) = op.new_definition() else { continue };
            if let Some(name) = tables.conflicting_name(table) {
                return Err(duplicate_relation(name));
            }
            tables.put(table.clone());
        }
        Ok(())
    }
}

/// Returns the 42P07 error for a relation name that is already taken.
pub(super) fn duplicate_relation(name: &str) -> SqlError {
    SqlError::new(SqlState::DuplicateTable, format!("relation \"{name}\" already exists"))
}
