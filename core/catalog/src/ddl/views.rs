//! `CREATE VIEW` and `CREATE MATERIALIZED VIEW`.

use std::sync::Arc;

use basalt_base::{IndexId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::schema::ViewOptions;
use basalt_types::schema::{
    ColumnDef, Constraints, Distribution, Engine, RelationKind, TableDef, TableRef, ViewDef,
};

use super::relation_names::NameAllocator;
use super::resolve::{add_hidden_key, check_columns, check_relation_name};
use super::{CreateTableRequest, CreateViewRequest, Resolver, SchemaOp};
use crate::catalog::Access;

impl Resolver<'_> {
    pub(super) fn create_view(
        &mut self,
        request: &CreateViewRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let CreateViewRequest { schema, name, or_replace, columns, view, .. } = request;
        // The owner is the requesting user, because the request's owner may come from a plan that
        // was cached for another user.
        let owner = self.requester;
        let catalog = self.catalog;
        let temp_schema = self.prepare_schema(schema)?;
        check_relation_name(name)?;
        check_columns(columns)?;
        let kind = RelationKind::View(view.clone());
        if *or_replace && catalog.tables.relation(schema, name).is_some() {
            let planned = self.table_to_alter(schema, name)?;
            // The privilege to alter a view is not enough, because its query runs as its owner.
            catalog.check(self.requester, Access::OwnTable(&planned))?;
            check_replaceable(&planned, columns)?;
            let mut columns = columns.clone();
            for column in &mut columns {
                self.refresh_column_type(column)?;
            }
            let key = add_hidden_key(&mut columns)?;
            let primary_key = vec![key];
            let distribution = Distribution::Sharded {
                columns: primary_key.clone(),
                tier: self.placement(&[], None)?,
            };
            let view = TableDef { kind, columns, primary_key, distribution, ..planned };
            return Ok(Some(SchemaOp::AlterTable(Arc::new(view))));
        }
        self.check_owner(owner)?;
        let name = NameAllocator::new(&catalog.tables, schema).claim(name)?;
        let mut columns = columns.clone();
        for column in &mut columns {
            self.refresh_column_type(column)?;
        }
        let primary_key = vec![add_hidden_key(&mut columns)?];
        let view = TableDef {
            id: TableId(self.allocate_oid()),
            schema: schema.clone(),
            primary_key_name: format!("{name}_pkey"),
            name,
            owner,
            kind,
            columns,
            primary_key: primary_key.clone(),
            primary_key_id: IndexId(self.allocate_oid()),
            distribution: Distribution::Sharded {
                columns: primary_key,
                tier: self.placement(&[], None)?,
            },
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
            expression_format: basalt_expr::changed_results::recorded_format(self.format),
            type_pins: Default::default(),
        };
        let temp_schema = temp_schema.map(SchemaOp::PutNamespace).into_iter();
        Ok(SchemaOp::batch(temp_schema.chain([SchemaOp::CreateTable(Arc::new(view))]).collect()))
    }

    /// Returns the schema change that implements `CREATE MATERIALIZED VIEW`: it creates `table` as
    /// an ordinary table that also records the query of `view`. `is_populated` tells whether the
    /// view starts out readable.
    pub(super) fn create_materialized_view(
        &mut self,
        table: &CreateTableRequest,
        view: &ViewDef,
        is_populated: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        let ops = self.create_table(table)?.into_iter().flat_map(|op| op.ops().to_vec());
        let with_query = |op: SchemaOp| match op {
            SchemaOp::CreateTable(created) => {
                let kind = RelationKind::MaterializedView { view: view.clone(), is_populated };
                SchemaOp::CreateTable(Arc::new(TableDef { kind, ..TableDef::clone(&created) }))
            }
            other => other,
        };
        Ok(SchemaOp::batch(ops.map(with_query).collect()))
    }

    /// Returns the views whose queries reference a relation.
    pub(super) fn dependent_views(&self, table: TableId) -> impl Iterator<Item = &TableRef> {
        self.catalog.tables.dependent_views(table)
    }
}

/// Sets, or resets, those `options` of `view` that are not `None`.
pub(super) fn set_options(
    view: &mut TableDef,
    options: ViewOptions,
    is_reset: bool,
) -> SqlResult<()> {
    let Some(def) = view.kind.query_mut() else { return Ok(()) };
    let old = &mut def.options;
    let change = |old, new: Option<bool>| new.map_or(old, |new| (!is_reset).then_some(new));
    old.security_barrier = change(old.security_barrier, options.security_barrier);
    old.security_invoker = change(old.security_invoker, options.security_invoker);
    if options.check_option.is_some() {
        old.check_option = options.check_option.filter(|_| !is_reset);
    }
    def.validate_check_option()
}

/// Checks that `CREATE OR REPLACE VIEW` may replace the existing relation `planned` with a view
/// that has `columns`. The relation must be a view, and new columns may only be appended to its
/// existing ones.
fn check_replaceable(planned: &TableDef, columns: &[ColumnDef]) -> SqlResult<()> {
    if planned.view().is_none() {
        let message = format!("\"{}\" is not a view", planned.name);
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    }
    let invalid = |message: String| Err(SqlError::new(SqlState::InvalidTableDefinition, message));
    let visible: Vec<&ColumnDef> = planned.columns.iter().filter(|c| !c.hidden).collect();
    if columns.len() < visible.len() {
        return invalid("cannot drop columns from view".into());
    }
    for (old, new) in visible.into_iter().zip(columns) {
        let (name, to) = (&old.name, &new.name);
        if name != to {
            return invalid(format!("cannot change name of view column \"{name}\" to \"{to}\""));
        }
        let domain = |column: &ColumnDef| column.domain.as_ref().map(|domain| domain.type_oid());
        // A computed string has the default collation although its type does not name it.
        let ty = |column: &ColumnDef| column.ty.with_collation(column.ty.declared_collation());
        if (ty(old), old.typmod, domain(old)) != (ty(new), new.typmod, domain(new)) {
            let [from, to] = [old, new].map(|column| match &column.domain {
                Some(domain) => domain.name.clone(),
                None => column.ty.sql_name().into_owned(),
            });
            return invalid(format!(
                "cannot change data type of view column \"{name}\" from {from} to {to}"
            ));
        }
    }
    Ok(())
}
