//! `CREATE VIEW`, and the restrictions that views place on altering the relations that they read.

use std::sync::Arc;

use basalt_base::{IndexId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::function_def::FunctionDef;
use basalt_types::schema::ViewOptions;
use basalt_types::schema::{
    ColumnDef, Constraints, Distribution, Engine, RelationKind, TableDef, TableRef, ViewDef,
};

use super::relation_names::NameAllocator;
use super::resolve::{add_hidden_key, check_columns, check_relation_name};
use super::table_builder::TableBuilder;
use super::{CreateTableRequest, CreateViewRequest, DependentView, Resolver, SchemaOp};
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
            indexes: Vec::new(),
            constraints: Constraints::default(),
            security: Default::default(),
            partitioning: Default::default(),
            version: self.version,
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

    /// Fails if the table has a dependent view or function that was created or changed after the statement was
    /// planned. `planned` lists the views that the planner saw.
    pub(super) fn check_views(&self, table: &TableDef, planned: &[DependentView]) -> SqlResult<()> {
        let views = self.dependent_views(table.id).map(|view| (view.id, view.version));
        let functions = self.catalog.functions.depending_on(table.id.0);
        let mut current = views.chain(functions.map(|def| (TableId(def.oid), def.version)));
        if current.all(|found| planned.iter().any(|known| (known.id, known.version) == found)) {
            return Ok(());
        }
        Err(SqlError::table_changed().with_table(&table.schema, &table.name))
    }

    /// Updates the dependent views, functions and policies after a table or column is renamed. Fails with 0A000
    /// if a query cannot be rewritten for the new name.
    pub(super) fn rename_in_views(&self, builder: &mut TableBuilder) -> SqlResult<()> {
        for DependentView { id, query, .. } in builder.views.clone() {
            if let Some(def) = self.catalog.functions.by_oid(id.0) {
                let Some(query) = query else {
                    let function = def.signature();
                    let operation = format_args!(
                        "this rename of an object that function {function} references"
                    );
                    return Err(SqlError::unsupported(operation)
                        .with_hint("Drop the function and recreate it afterward."));
                };
                let def = FunctionDef { query, version: self.version, ..FunctionDef::clone(def) };
                builder.related_ops.push(SchemaOp::PutFunction(def.into()));
                continue;
            }
            let Some(view) = self.catalog.tables.get(id) else { continue };
            let Some(query) = query else {
                let operation =
                    format_args!("this rename of an object that view \"{}\" references", view.name);
                return Err(SqlError::unsupported(operation)
                    .with_hint("Drop the view and recreate it afterward."));
            };
            let mut view = TableDef { version: self.version, ..TableDef::clone(view) };
            if let Some(def) = view.kind.query_mut() {
                def.query = query;
            }
            builder.alter_related_table(Some(view));
        }
        self.rename_in_policies(builder)
    }

    /// Fails with 0A000 if a view or policy names `table`. `operation` describes the attempted rename
    /// for the error message.
    pub(super) fn check_no_dependent_view(&self, table: TableId, operation: &str) -> SqlResult<()> {
        let mut policies = self.catalog.tables.dependent_policies(table);
        if let Some((_, policy)) = policies.find(|(_, of)| of.sources().any(|id| id == table)) {
            let operation = format!("{operation} that policy \"{}\" reads", policy.name);
            return Err(SqlError::unsupported(operation)
                .with_hint("Drop the policy and recreate it afterward."));
        }
        let Some(view) = self.dependent_views(table).next() else { return Ok(()) };
        Err(SqlError::unsupported(format_args!("{operation} that view \"{}\" reads", view.name))
            .with_hint("Drop the view and recreate it afterward."))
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
        if (old.ty, old.typmod, domain(old)) != (new.ty, new.typmod, domain(new)) {
            let [from, to] = [old, new].map(|column| match &column.domain {
                Some(domain) => domain.name.clone(),
                None => column.ty.info().sql_name.to_owned(),
            });
            return invalid(format!(
                "cannot change data type of view column \"{name}\" from {from} to {to}"
            ));
        }
    }
    Ok(())
}
