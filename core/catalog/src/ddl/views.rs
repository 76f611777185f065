//! `CREATE VIEW`, and the restrictions that views place on altering the relations that they read.

use std::sync::Arc;

use basalt_base::{IndexId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::schema::{
    ColumnDef, Constraints, Distribution, Engine, RelationKind, TableDef, TableRef, ViewDef,
};

use super::names::Names;
use super::resolve::{add_hidden_key, check_columns, check_relation_name};
use super::table_builder::Draft;
use super::{CreateTableRequest, CreateViewRequest, Resolver, SchemaOp, ViewAfter};
use crate::catalog::Access;

impl Resolver<'_> {
    pub(super) fn create_view(
        &mut self,
        request: &CreateViewRequest,
    ) -> SqlResult<Option<SchemaOp>> {
        let CreateViewRequest { schema, name, or_replace, columns, view, .. } = request;
        // The owner is the requesting user, because the request's owner may come from a plan that
        // was cached for another user.
        let owner = self.by;
        let catalog = self.catalog;
        let own_schema = self.new_temporary_schema(schema, owner);
        if own_schema.is_none() {
            catalog.check(self.by, Access::CreateIn(catalog.namespaces.require(schema)?))?;
        }
        check_relation_name(name)?;
        check_columns(columns)?;
        let kind = RelationKind::View(view.clone());
        if *or_replace && catalog.tables.relation(schema, name).is_some() {
            let known = self.table_to_alter(schema, name)?;
            check_replaceable(&known, columns)?;
            let mut columns = columns.clone();
            let key = add_hidden_key(&mut columns)?;
            let primary_key = vec![key];
            let distribution =
                Distribution::Sharded { columns: primary_key.clone(), tier: self.tier(None)? };
            let view = TableDef { kind, columns, primary_key, distribution, ..known };
            return Ok(Some(SchemaOp::AlterTable(Arc::new(view))));
        }
        self.check_owner(owner)?;
        let name = Names::new(&catalog.tables, schema).take(name)?;
        let mut columns = columns.clone();
        for column in &mut columns {
            self.renew_type(column)?;
        }
        let primary_key = vec![add_hidden_key(&mut columns)?];
        let view = TableDef {
            id: TableId(self.draw_oid()),
            schema: schema.clone(),
            primary_key_name: format!("{name}_pkey"),
            name,
            owner,
            kind,
            columns,
            primary_key: primary_key.clone(),
            primary_key_id: IndexId(self.draw_oid()),
            distribution: Distribution::Sharded { columns: primary_key, tier: self.tier(None)? },
            engine: Engine::Memtx,
            unlogged: false,
            indexes: Vec::new(),
            constraints: Constraints::default(),
            version: self.version,
            operable: true,
        };
        let own_schema = own_schema.map(SchemaOp::PutNamespace).into_iter();
        Ok(SchemaOp::of(own_schema.chain([SchemaOp::CreateTable(Arc::new(view))]).collect()))
    }

    /// Resolves `CREATE MATERIALIZED VIEW`. The view is an ordinary table whose `kind` holds the
    /// query.
    pub(super) fn create_materialized_view(
        &mut self,
        table: &CreateTableRequest,
        view: &ViewDef,
        is_populated: bool,
    ) -> SqlResult<Option<SchemaOp>> {
        let ops = self.create_table(table)?.into_iter().flat_map(|op| op.each().to_vec());
        let with_query = |op: SchemaOp| match op {
            SchemaOp::CreateTable(created) => {
                let kind = RelationKind::MaterializedView { view: view.clone(), is_populated };
                SchemaOp::CreateTable(Arc::new(TableDef { kind, ..TableDef::clone(&created) }))
            }
            other => other,
        };
        Ok(SchemaOp::of(ops.map(with_query).collect()))
    }

    /// Returns the views whose queries reference a relation.
    pub(super) fn views_of(&self, table: TableId) -> impl Iterator<Item = &TableRef> {
        self.catalog.tables.views_of(table)
    }

    /// Fails if the table has a dependent view that was created or changed after the statement was
    /// planned. `planned` lists the views that the planner saw.
    pub(super) fn check_views(&self, table: &TableDef, known: &[ViewAfter]) -> SqlResult<()> {
        let is_known = |view: &TableRef| {
            known.iter().any(|known| known.id == view.id && known.version == view.version)
        };
        if self.views_of(table.id).all(is_known) {
            return Ok(());
        }
        Err(SqlError::table_changed().with_table(&table.schema, &table.name))
    }

    /// Updates the queries of dependent views after a table or column is renamed. Fails with 0A000
    /// if a query cannot be rewritten for the new name.
    pub(super) fn rename_in_views(&self, draft: &mut Draft) -> SqlResult<()> {
        for ViewAfter { id, query, .. } in draft.views.clone() {
            let Some(view) = self.catalog.tables.get(id) else { continue };
            let Some(query) = query else {
                let what =
                    format_args!("this rename of an object that view \"{}\" references", view.name);
                return Err(SqlError::unsupported(what)
                    .with_hint("Drop the view and recreate it afterward."));
            };
            let mut view = TableDef { version: self.version, ..TableDef::clone(view) };
            if let Some(def) = view.kind.query_mut() {
                def.query = query;
            }
            draft.change_other(Some(view));
        }
        Ok(())
    }

    /// Fails with 0A000 if a view references `table`. `operation` describes the attempted rename
    /// for the error message.
    pub(super) fn check_no_view(&self, table: TableId, what: &str) -> SqlResult<()> {
        let Some(view) = self.views_of(table).next() else { return Ok(()) };
        Err(SqlError::unsupported(format_args!("{what} that view \"{}\" reads", view.name))
            .with_hint("Drop the view and recreate it afterward."))
    }
}

/// Checks that `CREATE OR REPLACE VIEW` targets a view and keeps its existing columns. New columns
/// may only be appended.
fn check_replaceable(known: &TableDef, columns: &[ColumnDef]) -> SqlResult<()> {
    if known.view().is_none() {
        let message = format!("\"{}\" is not a view", known.name);
        return Err(SqlError::new(SqlState::WrongObjectType, message));
    }
    let invalid = |message: String| Err(SqlError::new(SqlState::InvalidTableDefinition, message));
    let shown: Vec<&ColumnDef> = known.columns.iter().filter(|c| !c.hidden).collect();
    if columns.len() < shown.len() {
        return invalid("cannot drop columns from view".into());
    }
    for (old, new) in shown.into_iter().zip(columns) {
        let (name, to) = (&old.name, &new.name);
        if name != to {
            return invalid(format!("cannot change name of view column \"{name}\" to \"{to}\""));
        }
        if (old.ty, old.typmod) != (new.ty, new.typmod) {
            let (from, to) = (old.ty.info().sql_name, new.ty.info().sql_name);
            return invalid(format!(
                "cannot change data type of view column \"{name}\" from {from} to {to}"
            ));
        }
    }
    Ok(())
}
