//! `CREATE SEQUENCE`, `ALTER SEQUENCE`, and the sequences of `SERIAL` and identity columns.
//!
//! A sequence is a single-row relation, advanced by the leader of the shard that owns the row. Its
//! definition is altered and dropped like that of any other relation. `RESTART` deletes the row and
//! records the next start value in the definition.

use std::sync::Arc;

use basalt_ast::{Definition, Expr, Function, QualifiedName};
use basalt_base::{IndexId, SqlError, SqlResult, SqlState, TableId, UserId};
use basalt_types::SqlType;
use basalt_types::schema::{
    ColumnDef, Constraints, Distribution, Engine, RelationKind, TableDef, TableRef,
};
use basalt_types::sequence::{SequenceDef, SequenceOwner};
use basalt_types::stored_tree::{Dependency, StoredTree};

use super::relation_names::NameAllocator;
use super::{
    AlterSequenceRequest, ColumnSequence, CreateSequenceRequest, ObjectName, OwnedBy, Resolver,
    SchemaOp,
};
use crate::stored_tree;

/// The columns of a sequence relation: the three that PostgreSQL has, and a hidden key that
/// distributes sequences across buckets.
const COLUMNS: [(&str, SqlType); 4] = [
    ("last_value", SqlType::Int8),
    ("log_cnt", SqlType::Int8),
    ("is_called", SqlType::Bool),
    ("_sequence", SqlType::Oid),
];

/// Returns a column default that takes the next value of `sequence`, which it
/// refers to by OID. For an `identity` column, the expression requires no privilege on the
/// sequence.
fn nextval_default(sequence: TableId, identity: bool) -> StoredTree {
    // An identity column needs only the privilege to insert into its table, and none on the
    // sequence.
    let function = if identity { "nextval_internal" } else { "nextval" };
    let argument = stored_tree::constant(&sequence.to_string(), "regclass");
    let call = Function::new(QualifiedName::plain(function), vec![argument]);
    let default = Definition::Expr(Expr::Function(Box::new(call)));
    stored_tree::encode(&default, vec![Dependency::Object(sequence)])
}

impl Resolver<'_> {
    /// Returns the changes that create the sequences of a new table's `SERIAL` and identity
    /// columns, and sets those columns' defaults. The sequence names are reserved in `names`.
    pub(super) fn column_sequences(
        &mut self,
        table: &mut TableDef,
        requests: &[ColumnSequence],
        names: &mut NameAllocator<'_>,
    ) -> SqlResult<Vec<SchemaOp>> {
        let mut ops = Vec::with_capacity(requests.len());
        for sequence in requests {
            let relation = self.column_sequence(table, sequence, names)?;
            ops.push(SchemaOp::CreateTable(Arc::new(relation)));
        }
        Ok(ops)
    }

    /// Returns the definition of a new sequence owned by a column of `table`, and sets the column's
    /// default to use it. The sequence's name is reserved in `names`.
    pub(super) fn column_sequence(
        &mut self,
        table: &mut TableDef,
        ColumnSequence { column, name, options }: &ColumnSequence,
        names: &mut NameAllocator<'_>,
    ) -> SqlResult<TableDef> {
        let Some(def) = table.columns.get_mut(usize::from(*column)) else {
            return Err(SqlError::internal(format!(
                "sequence requested for nonexistent column {column}"
            )));
        };
        let name = match name {
            Some(name) => names.claim(name)?,
            None => names.choose(&table.name, &def.name, "seq"),
        };
        let identity = def.identity.is_some();
        let owner = SequenceOwner { table: table.id, column: *column, identity };
        let sequence = SequenceDef { owner: Some(owner), ..options.apply(None)? };
        let relation = self.sequence_relation(&table.schema, name, table.owner, sequence)?;
        def.default = Some(nextval_default(relation.id, identity));
        Ok(relation)
    }

    fn sequence_relation(
        &mut self,
        schema: &str,
        name: String,
        owner: UserId,
        sequence: SequenceDef,
    ) -> SqlResult<TableDef> {
        let column = |(name, ty): (&str, SqlType)| ColumnDef {
            nullable: false,
            hidden: ty == SqlType::Oid,
            ..ColumnDef::plain(name, ty, -1)
        };
        let key = vec![3];
        Ok(TableDef {
            id: TableId(self.allocate_oid()),
            schema: schema.into(),
            primary_key_name: format!("{name}_pkey"),
            name,
            owner,
            kind: RelationKind::Sequence(sequence),
            columns: COLUMNS.into_iter().map(column).collect(),
            primary_key: key.clone(),
            primary_key_id: IndexId(self.allocate_oid()),
            distribution: Distribution::Sharded { columns: key, tier: self.placement(&[], None)? },
            has_default_distribution_key: true,
            replica_identity: Default::default(),
            global_indexes: Vec::new(),
            engine: Engine::Memtx,
            unlogged: false,
            options: Vec::new(),
            indexes: Vec::new(),
            constraints: Constraints::default(),
            security: Default::default(),
            partitioning: Default::default(),
            version: self.version,
            expression_format: Default::default(),
            type_pins: Default::default(),
        })
    }

    pub(super) fn create_sequence(
        &mut self,
        request: &CreateSequenceRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let CreateSequenceRequest { schema, name, if_not_exists, owner, options, owned_by } =
            request;
        let catalog = self.catalog;
        let temp_schema = self.prepare_schema(schema)?.map(SchemaOp::PutNamespace);
        if catalog.tables.relation(schema, name).is_some() {
            return self.handle_duplicate_relation(name, *if_not_exists);
        }
        self.check_owner(*owner)?;
        let name = NameAllocator::new(&catalog.tables, schema).claim(name)?;
        let sequence = options.apply(None)?;
        let mut relation = self.sequence_relation(schema, name, *owner, sequence)?;
        if let Some(owned_by) = owned_by {
            self.set_owned_by(&mut relation, owned_by)?;
        }
        let ops = temp_schema.into_iter().chain([SchemaOp::CreateTable(Arc::new(relation))]);
        Ok(SchemaOp::batch(ops.collect()))
    }

    pub(super) fn alter_sequence(
        &mut self,
        request: &AlterSequenceRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let mut relation = self.table_to_alter(&request.schema, &request.name)?;
        let Some(existing) = relation.sequence() else {
            let message = format!("\"{}\" is not a sequence", request.name);
            return Err(SqlError::new(SqlState::WrongObjectType, message));
        };
        relation.kind = RelationKind::Sequence(request.options.apply(Some(existing))?);
        if let Some(owned_by) = &request.owned_by {
            self.set_owned_by(&mut relation, owned_by)?;
        }
        Ok(Some(match request.options.restart {
            Some(_) => self.with_empty_storage(relation.into()),
            None => SchemaOp::AlterTable(relation.into()),
        }))
    }

    fn set_owned_by(&self, relation: &mut TableDef, owned_by: &OwnedBy) -> SqlResult<()> {
        let owner = match owned_by {
            OwnedBy::None => None,
            OwnedBy::Column { table: ObjectName { schema, name }, column } => {
                let table = self.table(schema, name)?;
                let wrong = |requirement: &str| {
                    let message = format!("sequence must {requirement} as table it is linked to");
                    Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
                };
                if table.owner != relation.owner {
                    return wrong("have same owner");
                }
                if table.schema != relation.schema {
                    return wrong("be in same schema");
                }
                let column = table.column(column).ok_or_else(|| {
                    let message =
                        format!("column \"{column}\" of relation \"{name}\" does not exist");
                    SqlError::new(SqlState::UndefinedColumn, message)
                })?;
                Some(SequenceOwner { table: table.id, column, identity: false })
            }
        };
        let RelationKind::Sequence(sequence) = &mut relation.kind else { return Ok(()) };
        if sequence.owner.is_some_and(|owner| owner.identity) {
            let message = "cannot change ownership of identity sequence";
            return Err(SqlError::new(SqlState::FeatureNotSupported, message));
        }
        sequence.owner = owner;
        Ok(())
    }

    /// Returns the sequences owned by a table's columns.
    pub(super) fn owned_sequences(&self, table: TableId) -> impl Iterator<Item = &TableRef> {
        let is_owned = move |relation: &&TableRef| {
            let owner = relation.sequence().and_then(|sequence| sequence.owner);
            owner.is_some_and(|owner| owner.table == table)
        };
        self.catalog.tables.referrers([table.0]).filter(is_owned)
    }

    /// Returns the changes that reset a table's owned sequences, for `TRUNCATE … RESTART IDENTITY`.
    pub(super) fn restart_sequences(&mut self, table: TableId) -> Vec<SchemaOp> {
        let restarted = |relation: &TableRef| {
            let sequence = relation.sequence().expect("an owned relation is a sequence");
            let sequence = SequenceDef { first: sequence.start, ..sequence.clone() };
            let kind = RelationKind::Sequence(sequence);
            Arc::new(TableDef { kind, ..TableDef::clone(relation) })
        };
        let restarted: Vec<TableRef> = self.owned_sequences(table).map(restarted).collect();
        restarted.into_iter().map(|sequence| self.with_empty_storage(sequence)).collect()
    }
}
