//! Adding and dropping [exclusion constraints and deferrable keys](basalt_types::exclusion).

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_types::exclusion::{Exclusion, ExclusionKind};
use basalt_types::schema::{IndexDef, TableDef};

use super::constraints::check_constraint_name;
use super::relation_names::NameAllocator;
use super::table_builder::TableBuilder;
use super::{CreateIndexRequest, Resolver};

impl Resolver<'_> {
    /// Adds the constraint `request` to an existing table.
    pub(super) fn add_exclusion(
        &mut self,
        builder: &mut TableBuilder,
        request: &CreateIndexRequest,
    ) -> SqlResult<()> {
        let table = &builder.table;
        self.check_create_in(&table.schema)?;
        let mut names = NameAllocator::for_indexes_of(&self.catalog.tables, table);
        let (index, hidden) = self.build_index_def(table, request, &mut names)?;
        if index.name != table.primary_key_name {
            check_constraint_name(table, &index.name)?;
        }
        self.add_index(builder, index, hidden)
    }

    /// Appends `index` to the indexes of `table`. A deferrable primary key also makes its columns
    /// `NOT NULL`. It must allow duplicates for a while, so the rows keep their hidden key.
    ///
    /// # Errors
    /// `42P16` for a second primary key.
    pub(super) fn push_index(&self, table: &mut TableDef, index: IndexDef) -> SqlResult<()> {
        if index.is_deferrable_primary_key() {
            if table.has_primary_key()
                || table.indexes.iter().any(IndexDef::is_deferrable_primary_key)
            {
                return Err(multiple_primary_keys(table));
            }
            for key in &index.columns {
                table.columns[usize::from(key.column)].nullable = false;
            }
        }
        if index.name == table.primary_key_name && !table.has_primary_key() {
            let mut names = NameAllocator::new(&self.catalog.tables, &table.schema);
            table.primary_key_name = names.choose(&table.name, "", "rowid");
        }
        table.indexes.push(index);
        Ok(())
    }
}

/// Returns the name for the index of the constraint `exclusion` of `table`. `wanted` is the
/// explicit name, if any, and `columns` is the column part of a generated one.
pub(super) fn index_name(
    table: &TableDef,
    exclusion: &Exclusion,
    wanted: Option<&str>,
    columns: &str,
    names: &mut NameAllocator<'_>,
) -> SqlResult<String> {
    match (exclusion.kind, wanted) {
        (ExclusionKind::PrimaryKey, _) => names.for_primary_key(table, wanted),
        (_, Some(name)) => names.claim(name),
        (ExclusionKind::Unique, None) => Ok(names.choose(&table.name, columns, "key")),
        (_, None) => Ok(names.choose(&table.name, columns, "excl")),
    }
}

/// Gives the name of the `dropped` index back to the hidden key of `table`, if it took it.
pub(super) fn release_name(table: &mut TableDef, dropped: &IndexDef) {
    if dropped.is_deferrable_primary_key() && dropped.name == format!("{}_pkey", table.name) {
        table.primary_key_name.clone_from(&dropped.name);
    }
}

/// Returns the error (`42P16`) for a second primary key of `table`.
pub(super) fn multiple_primary_keys(table: &TableDef) -> SqlError {
    let message = format!("multiple primary keys for table \"{}\" are not allowed", table.name);
    SqlError::new(SqlState::InvalidTableDefinition, message)
}
