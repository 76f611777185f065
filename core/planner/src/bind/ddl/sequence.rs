//! Binding of sequence DDL, serial and identity columns, and calls to sequence functions such as
//! `nextval`.

use basalt_ast::{QualifiedName, TypeName};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::ddl::{
    AlterSequenceRequest, ColumnSequence, CreateSequenceRequest, CreateTableRequest, DdlRequest,
    ObjectName, OwnedBy, TableAlteration,
};
use basalt_expr::{CastContext, Expr};
use basalt_parser::{ColumnName, OnCommit, SequenceChange, SequenceStmt, parse_name};
use basalt_plan::catalog::Relation;
use basalt_plan::{Ddl, Logical};
use basalt_types::schema::{ColumnDef, ColumnIndex, Identity, RelationKind, TableRef};
use basalt_types::sequence::SequenceOptions;
use basalt_types::{Datum, SqlType};

use super::alter::alter_request;
use crate::bind::{Binder, type_names};

/// The functions whose first argument is a sequence.
pub(in crate::bind) const FUNCTIONS: [&str; 4] =
    ["nextval", "nextval_internal", "setval", "currval"];

impl Binder<'_> {
    /// Returns the rows of `pg_sequences` from its `scan`, whose last column holds a sequence's OID
    /// in place of its last value.
    pub(in crate::bind) fn with_last_values(&mut self, scan: Logical) -> SqlResult<Logical> {
        const FUNCTION: &str = "pg_sequence_last_value";
        let columns = scan.types().into_iter().enumerate().map(|(at, ty)| Expr::column(at, ty));
        let mut exprs: Vec<Expr> = columns.collect();
        let oid = exprs.pop().expect("pg_sequences has columns");
        let oid = self.exprs.coerce(oid, SqlType::Oid, -1, CastContext::Explicit)?;
        self.record_call_effects(FUNCTION);
        exprs.push(self.exprs.call(FUNCTION, vec![oid])?);
        Ok(Logical::Project { input: Box::new(scan), exprs })
    }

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

    /// Records that the statement uses sequences if `function` is a sequence function, and replaces
    /// a literal sequence name in its first argument with the sequence's OID.
    ///
    /// # Errors
    /// `42809` if the named relation is not a sequence.
    pub(in crate::bind) fn sequence_arguments(
        &mut self,
        function: &str,
        args: &mut [Expr],
    ) -> SqlResult<()> {
        if function != "lastval" && !FUNCTIONS.contains(&function) {
            return Ok(());
        }
        self.require_built_in(function);
        self.access.effects.uses_sequences = true;
        let Some(first) = args.first_mut() else { return Ok(()) };
        let Some(text) = literal(first) else { return Ok(()) };
        let relation = match text.parse() {
            Ok(oid) => {
                let known = self.context.catalog.table(TableId(oid));
                self.access.relations.definitions.extend(known.as_ref().map(|table| table.version));
                known
            }
            // PostgreSQL dumps a name that it resolves at run time without its schema.
            Err(_) if self.is_restoring() && self.find_relation(&parse_name(&text)?).is_none() => {
                return Ok(());
            }
            Err(_) => match self.relation(&parse_name(&text)?)? {
                Relation::Table(table) => Some(table),
                Relation::Virtual(_) => None,
            },
        };
        let Some(relation) = relation.filter(|relation| relation.sequence().is_some()) else {
            let message = format!("\"{text}\" is not a sequence");
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        if function != "currval" && !self.access.effects.advanced_sequences.contains(&relation.id) {
            self.access.effects.advanced_sequences.push(relation.id);
        }
        *first = Expr::constant(Datum::Oid(relation.id.0), SqlType::Oid);
        Ok(())
    }
}

/// Rejects an explicit value (`428C9`) for a `GENERATED ALWAYS` identity column.
pub(in crate::bind) fn check_not_identity(column: &ColumnDef) -> SqlResult<()> {
    if column.identity != Some(Identity::Always) {
        return Ok(());
    }
    let name = &column.name;
    let message = format!("cannot insert a non-DEFAULT value into column \"{name}\"");
    Err(SqlError::new(SqlState::GeneratedAlways, message)
        .with_detail(format!(
            "Column \"{name}\" is an identity column defined as GENERATED ALWAYS."
        ))
        .with_hint("Use OVERRIDING SYSTEM VALUE to override."))
}

/// Rejects DML on a sequence (`42809`) or directly on a view (`0A000`).
pub(in crate::bind) fn check_writable(table: &TableRef) -> SqlResult<()> {
    match table.kind {
        // `REFRESH` modifies a materialized view with ordinary DML. User DML is rejected later,
        // based on `Relations::changes_view`.
        RelationKind::Table | RelationKind::MaterializedView { .. } => Ok(()),
        RelationKind::IndexTable { .. } => {
            Err(SqlError::internal("statement names an index table"))
        }
        RelationKind::Sequence(_) => {
            let message = format!("cannot change sequence \"{}\"", table.name);
            Err(SqlError::new(SqlState::WrongObjectType, message))
        }
        RelationKind::View(_) => {
            let message = format!("changing the rows of view \"{}\"", table.name);
            Err(SqlError::unsupported(message).with_hint("Modify the view's base tables instead."))
        }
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

/// Returns the text of a bound literal argument, `'s'` or `'s'::regclass`, or `None` for any other
/// expression.
fn literal(arg: &Expr) -> Option<String> {
    match arg {
        Expr::Constant { value: Datum::Text(text), .. } => Some(text.to_string()),
        Expr::Call { function, args } if function.name == "regclassin" => {
            args.first().and_then(literal)
        }
        _ => None,
    }
}
