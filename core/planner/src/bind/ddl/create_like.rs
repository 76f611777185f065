//! Binding of the `LIKE` clause of `CREATE TABLE`, which copies the columns of another relation and
//! the properties selected by `INCLUDING`.

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::access::Requirement;
use basalt_catalog::ddl::{
    CheckRequest, ColumnSequence, CreateIndexRequest, CreateTableRequest, IndexExpression,
    IndexKeyRequest, UniqueRequest, check_condition, declared_expr, generation_expr, remap_columns,
};
use basalt_catalog::index_deparse;
use basalt_parser::LikeClause;
use basalt_plan::catalog::Relation;
use basalt_types::privilege::Privileges;
use basalt_types::schema::{ColumnDef, ColumnIndex, TableDef};
use basalt_types::sequence::{SequenceDef, SequenceOptions};

use super::DdlBinder;
use super::constraint::multiple_keys;

impl DdlBinder<'_, '_> {
    /// Binds the `LIKE source` clause of `CREATE TABLE`: appends the source's columns to `table`,
    /// along with the defaults, constraints and indexes that its `INCLUDING` options select.
    /// Returns the ID of the source.
    pub(super) fn copy_like(
        &mut self,
        like: &LikeClause,
        table: &mut CreateTableRequest,
    ) -> SqlResult<TableId> {
        let Relation::Table(source) = self.relation(&like.name)? else {
            return Err(SqlError::unsupported("LIKE with a system catalog"));
        };
        self.access.read(source.id);
        self.require(Requirement::Relation(source.id, Privileges::SELECT));
        let first = table.columns.len() as ColumnIndex;
        for column in source.columns.iter().filter(|column| !column.hidden) {
            if table.columns.iter().any(|existing| existing.name == column.name) {
                let message = format!("column \"{}\" specified more than once", column.name);
                return Err(SqlError::new(SqlState::DuplicateColumn, message));
            }
            self.copy_column(column, like, table)?;
        }
        // Maps a source column index to its index in the new table. Hidden columns are not copied.
        let remap = |column: ColumnIndex| {
            let before = &source.columns[..usize::from(column)];
            first + before.iter().filter(|column| !column.hidden).count() as ColumnIndex
        };
        if like.including.generated {
            for (at, column) in source.columns.iter().enumerate().filter(|(_, c)| !c.hidden) {
                if let Some(value) = generation_expr(column)? {
                    let value = remap_columns(value, |at| usize::from(remap(at as ColumnIndex)));
                    let new = usize::from(remap(at as ColumnIndex));
                    table.columns[new].generated = Some(value.to_bytes());
                    table.columns[new].calls.clone_from(&column.calls);
                }
            }
        }
        if like.including.constraints {
            for check in &source.constraints.checks {
                let condition = remap_columns(check_condition(check)?, |at| {
                    usize::from(remap(at as ColumnIndex))
                });
                let (name, calls) = (Some(check.name.clone()), check.calls.clone());
                table.checks.push(CheckRequest { name, condition: condition.to_bytes(), calls });
            }
        }
        if like.including.indexes {
            if source.has_primary_key() {
                let columns = source.declared_key().iter().copied().map(remap).collect();
                if !table.primary_key.is_empty() {
                    return Err(multiple_keys(&table.name));
                }
                table.primary_key = columns;
                table.key_include =
                    source.constraints.key_include.iter().copied().map(remap).collect();
            }
            copy_indexes(&source, remap, table)?;
        }
        Ok(source.id)
    }

    fn copy_column(
        &self,
        column: &ColumnDef,
        like: &LikeClause,
        table: &mut CreateTableRequest,
    ) -> SqlResult<()> {
        let at = table.columns.len() as ColumnIndex;
        let is_identity = column.identity.is_some();
        let has_default = like.including.defaults && !is_identity;
        let identity = column.identity.filter(|_| like.including.identity);
        if identity.is_some() {
            let sequence = column.default.iter().flat_map(|default| default.objects()).next();
            let sequence = sequence.and_then(|id| self.context.catalog.table(id));
            let options = match sequence.as_ref().and_then(|sequence| sequence.sequence()) {
                Some(sequence) => copy_sequence_options(sequence),
                None => SequenceOptions { ty: Some(column.ty), ..SequenceOptions::default() },
            };
            table.sequences.push(ColumnSequence { column: at, name: None, options });
        }
        let default = column.default.clone().filter(|_| has_default);
        // Generation expressions are remapped by the caller after all columns have been copied.
        let (generated, calls) = (None, Vec::new());
        let comment = column.comment.clone().filter(|_| like.including.comments);
        table.columns.push(ColumnDef {
            default,
            identity,
            generated,
            calls,
            comment,
            ..column.clone()
        });
        Ok(())
    }
}

/// Returns the options that create a new sequence with the same parameters as `sequence`.
fn copy_sequence_options(sequence: &SequenceDef) -> SequenceOptions {
    SequenceOptions {
        ty: Some(sequence.ty),
        increment: Some(sequence.increment),
        min: Some(Some(sequence.min)),
        max: Some(Some(sequence.max)),
        start: Some(sequence.start),
        restart: None,
        cache: Some(sequence.cache),
        cycle: Some(sequence.cycle),
    }
}

fn copy_indexes(
    source: &TableDef,
    remap: impl Fn(ColumnIndex) -> ColumnIndex,
    table: &mut CreateTableRequest,
) -> SqlResult<()> {
    let expression = |column: ColumnIndex| {
        let def = &source.columns[usize::from(column)];
        let value = declared_expr(def)?.filter(|_| source.is_expression(column));
        SqlResult::Ok(value.map(|value| IndexExpression {
            value: remap_columns(value, |at| usize::from(remap(at as ColumnIndex))).to_bytes(),
            ty: def.ty,
            typmod: def.typmod,
            calls: def.calls.clone(),
        }))
    };
    let name = |column: &ColumnIndex| source.columns[usize::from(*column)].name.clone();
    for index in source.declared_indexes() {
        let nulls_not_distinct = index.nulls_not_distinct;
        if index.is_constraint && index.exclusion.is_none() {
            let columns = index.columns.iter().map(|key| remap(key.column)).collect();
            let include = index.include.iter().map(|column| remap(*column)).collect();
            table.uniques.push(UniqueRequest { name: None, columns, include, nulls_not_distinct });
            continue;
        }
        let keys = index.declared_columns();
        let names = index_deparse::column_names(source, keys.iter().map(|key| key.column));
        let mut columns = Vec::with_capacity(keys.len());
        for (key, column) in keys.iter().zip(names) {
            let expression = expression(key.column)?;
            let (descending, nulls_first) = (key.descending, key.nulls_first);
            columns.push(IndexKeyRequest { column, expression, descending, nulls_first });
        }
        let predicate = index.predicate().map(&expression).transpose()?.flatten();
        table.indexes.push(CreateIndexRequest {
            schema: table.schema.clone(),
            table: table.name.clone(),
            name: None,
            if_not_exists: false,
            columns,
            unique: index.unique,
            nulls_not_distinct,
            predicate,
            include: index.include.iter().map(name).collect(),
            method: index.method,
            options: index.options.clone(),
            exclusion: index.exclusion.clone(),
            is_only: false,
            expected_version: None,
        });
    }
    Ok(())
}
