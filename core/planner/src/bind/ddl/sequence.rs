//! Binding of sequence DDL, and of serial and identity columns.

use basalt_ast::{QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::{
    AlterSequenceRequest, ColumnSequence, CreateSequenceRequest, CreateTableRequest, DdlRequest,
    ObjectName, OwnedBy, TableAlteration,
};
use basalt_parser::{ColumnName, OnCommit, SequenceChange, SequenceStmt};
use basalt_plan::Ddl;
use basalt_plan::catalog::Relation;
use basalt_types::SqlType;
use basalt_types::schema::{ColumnIndex, Identity};
use basalt_types::sequence::SequenceOptions;

use super::DdlBinder;
use super::alter::alter_request;
use crate::bind::type_names;

impl DdlBinder<'_, '_> {
    pub(super) fn create_sequence(
        &mut self,
        name: &QualifiedName,
        if_not_exists: bool,
        temporary: Option<OnCommit>,
        stmt: &SequenceStmt,
    ) -> SqlResult<Ddl> {
        let (schema, temporary) = self.new_table_schema(name, temporary)?;
        let request = CreateSequenceRequest {
            schema,
            name: name.name.clone(),
            if_not_exists,
            owner: self.context.user,
            options: sequence_options(stmt)?,
            owned_by: self.owned_by(stmt)?,
        };
        Ok(Ddl { temporary, ..Ddl::new("CREATE SEQUENCE", DdlRequest::CreateSequence(request)) })
    }

    pub(super) fn alter_sequence(
        &mut self,
        name: &QualifiedName,
        if_exists: bool,
        change: &SequenceChange,
    ) -> SqlResult<Ddl> {
        let tag = "ALTER SEQUENCE";
        if if_exists && self.find_relation(name).is_none() {
            let notice = format!("relation \"{}\" does not exist, skipping", name.name);
            return Ok(Ddl::skipped(tag, notice));
        }
        let relation = self.relation_to_alter(name)?;
        if relation.sequence().is_none() {
            let message = format!("\"{}\" is not a sequence", relation.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        }
        let (schema, name) = (relation.schema.clone(), relation.name.clone());
        let alteration = match change {
            SequenceChange::Options(stmt) => {
                let options = sequence_options(stmt)?;
                let owned_by = self.owned_by(stmt)?;
                let request = AlterSequenceRequest { schema, name, options, owned_by };
                return Ok(Ddl::new(tag, DdlRequest::AlterSequence(request)));
            }
            SequenceChange::Rename(to) => TableAlteration::RenameTo(to.clone()),
            SequenceChange::OwnerTo(owner) => TableAlteration::OwnerTo(self.role(owner)?),
            SequenceChange::SetSchema(to) => TableAlteration::SetSchema(to.clone()),
        };
        let request = alter_request(&relation, if_exists, vec![alteration]);
        Ok(Ddl::new(tag, DdlRequest::AlterTable(request)))
    }

    fn owned_by(&mut self, stmt: &SequenceStmt) -> SqlResult<Option<OwnedBy>> {
        let Some(owner) = &stmt.owned_by else { return Ok(None) };
        let Some(ColumnName { schema, table, column }) = owner else {
            return Ok(Some(OwnedBy::None));
        };
        let name = QualifiedName { schema: schema.clone(), ..QualifiedName::plain(table) };
        let Relation::Table(table) = self.relation(&name)? else {
            let message = "sequence cannot be owned by a system table";
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        let table = ObjectName { schema: table.schema.clone(), name: table.name.clone() };
        Ok(Some(OwnedBy::Column { table, column: column.clone() }))
    }

    /// Makes `column` of the table being defined a `serial` column: `NOT NULL`, with a default from
    /// a new sequence of integer type `ty` that the column owns.
    pub(super) fn add_serial(
        &self,
        table: &mut CreateTableRequest,
        column: ColumnIndex,
        ty: SqlType,
    ) {
        table.columns[usize::from(column)].nullable = false;
        let options = SequenceOptions { ty: Some(ty), ..SequenceOptions::default() };
        table.sequences.push(ColumnSequence { column, name: None, options });
    }

    /// Makes a column of the table being defined an identity column, backed by the new `sequence`.
    /// `identity` selects `GENERATED ALWAYS` or `BY DEFAULT`. Fails if the column is not an
    /// integer, or already has a default or identity.
    pub(super) fn add_identity(
        &self,
        table: &mut CreateTableRequest,
        identity: Identity,
        mut sequence: ColumnSequence,
    ) -> SqlResult<()> {
        let (table_name, column) = (table.name.clone(), sequence.column);
        let def = &mut table.columns[usize::from(column)];
        let conflict = |subject: &str| {
            let message = format!(
                "{subject} specified for column \"{}\" of table \"{table_name}\"",
                def.name
            );
            Err(SqlError::new(SqlState::SyntaxError, message))
        };
        if def.identity.is_some() {
            return conflict("multiple identity specifications");
        }
        if def.default.is_some() || table.sequences.iter().any(|s| s.column == column) {
            return conflict("both default and identity");
        }
        if !matches!(def.ty, SqlType::Int2 | SqlType::Int4 | SqlType::Int8) {
            let message = "identity column type must be smallint, integer, or bigint";
            return Err(SqlError::new(SqlState::InvalidParameterValue, message));
        }
        def.identity = Some(identity);
        def.nullable = false;
        sequence.options.ty = Some(def.ty);
        table.sequences.push(sequence);
        Ok(())
    }
}

/// Returns the underlying integer type of `serial`, `bigserial` or `smallserial`, or `None` for any
/// other type.
pub(super) fn serial_type(ty: &TypeName) -> Option<SqlType> {
    if ty.name.schema.is_some() || ty.is_array || !ty.modifiers.is_empty() {
        return None;
    }
    match ty.name.name.as_str() {
        "serial" | "serial4" => Some(SqlType::Int4),
        "bigserial" | "serial8" => Some(SqlType::Int8),
        "smallserial" | "serial2" => Some(SqlType::Int2),
        _ => None,
    }
}

fn sequence_options(stmt: &SequenceStmt) -> SqlResult<SequenceOptions> {
    let ty = match &stmt.data_type {
        Some(ty) => Some(type_names::resolve(ty)?.0),
        None => None,
    };
    Ok(SequenceOptions { ty, ..stmt.options.clone() })
}
