//! Copies the objects of a template for `CREATE DATABASE`, and those of a
//! [restored](super::restore) database.
//!
//! As in PostgreSQL, an object has the same OID in the copy. Tables and indexes are the exception,
//! because replica sets store them by ID. To update the references to them, the objects are encoded
//! and then decoded with a [`Relocation`], which sees every `TableId`, `IndexId` and SQL text,
//! whichever kind of object has it. Encoded expressions and trees are updated afterward.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use basalt_base::codec::{CodecError, CodecResult, Reader, Relocation};
use basalt_base::format;
use basalt_base::limits::WRITE_BYTES_MAX;
use basalt_base::{DatabaseId, SqlError, SqlResult, SqlState, TableId, UserId, Wire};
use basalt_expr::Expr;
use basalt_types::object_kind::ObjectKind;
use basalt_types::schema::{CheckDef, TableDef, TableRef};
use basalt_types::user_type::{DomainDef, TypeDef, TypeKind};
use basalt_types::{Datum, SqlType, stored_name};
use bytes::Bytes;

use super::import::{is_local_schema, redefined};
use super::{DdlRequest, DropRequest, NewDatabase, ObjectName, PG_SUBSCRIPTION, Resolver};
use crate::catalog::Catalog;
use crate::databases::{DatabaseDef, DatabaseObjects};
use crate::roles::ADMIN;
use crate::stored_tree;

/// The maximum encoded size of a template's objects, which must fit in one log entry.
const TEMPLATE_BYTES_MAX: usize = WRITE_BYTES_MAX / 2;

/// The OIDs that differ in the copy.
#[derive(Debug)]
struct NewOids {
    /// The new OID of each table and index.
    relations: BTreeMap<u32, u32>,
    /// The counterpart, if any, of each role of another cluster, and whether the role has been met.
    roles: BTreeMap<UserId, (Option<UserId>, AtomicBool)>,
}

impl Relocation for NewOids {
    fn oid(&self, oid: u32) -> u32 {
        self.relations.get(&oid).copied().unwrap_or(oid)
    }

    fn role(&self, oid: u32) -> u32 {
        let Some((new, is_used)) = self.roles.get(&UserId(oid)) else { return oid };
        is_used.store(true, Ordering::Relaxed);
        new.map_or(oid, |role| role.0)
    }

    fn text(&self, text: String) -> String {
        stored_name::with_oids(&text, |oid| self.oid(oid))
    }
}

impl Resolver<'_> {
    /// Returns the database `def` with copies of the objects of `template`, except temporary ones.
    ///
    /// # Errors
    /// `53400` if the cluster would have too many tables, or `54000` if the template is too large.
    pub(super) fn copy_template(
        &mut self,
        template: DatabaseId,
        def: DatabaseDef,
    ) -> SqlResult<NewDatabase> {
        let source = self.without_temporary_schemas(template)?;
        let (mut objects, copier) = self.copy_objects(&source, &BTreeMap::new())?;
        let new_id = |table: &TableRef| TableId(copier.0.oid(table.id.0));
        let sources = source.tables.stored().map(|table| (new_id(table), table.id)).collect();
        for table in Vec::from_iter(objects.tables.iter().filter(|of| of.is_at_home()).cloned()) {
            let moved = redefined(&table, table.version, Some(&self.home(def.id)?));
            objects.tables.put(Arc::new(moved));
        }
        let access = Vec::from_iter(super::cron::pause_copied_jobs(&objects, def.id));
        Ok(NewDatabase { def, objects: Arc::new(objects), sources, access })
    }

    /// Returns copies of the objects of the database that `source` is the view of, in which `roles`
    /// are replaced. Fails like [`Resolver::copy_template`].
    pub(super) fn copy_objects(
        &mut self,
        source: &Catalog,
        roles: &BTreeMap<UserId, Option<UserId>>,
    ) -> SqlResult<(DatabaseObjects, Copier)> {
        self.check_table_count(source.tables.len())?;
        let encoded = format::frame(|w| DatabaseObjects::write(source, w));
        if encoded.len() > TEMPLATE_BYTES_MAX {
            let message = format!("database \"{}\" has too many objects", source.database_name());
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message).with_detail(
                format!(
                    "The definitions in a copied database can take at most {} MB.",
                    TEMPLATE_BYTES_MAX >> 20
                ),
            ));
        }
        let mut old: Vec<u32> = source.tables.iter().flat_map(|table| oids_of(table)).collect();
        // Keep the order of creation, which determines the order of checks and of catalog rows.
        old.sort_unstable();
        let relations = old.into_iter().map(|old| (old, self.allocate_oid())).collect();
        let roles = roles.iter().map(|(old, new)| (*old, (*new, AtomicBool::new(false)))).collect();
        let copier = Copier(Arc::new(NewOids { relations, roles }));
        let mut objects = copier.objects(encoded).map_err(undecodable)?;
        let new_oid = |oid| copier.0.oid(oid);
        objects.replace_trees(&mut |_, tree| stored_tree::with_oids(tree, &new_oid))?;
        Ok((objects, copier))
    }

    /// Returns the view of `database` after its temporary schemas and the progress tables of its
    /// subscriptions have been dropped.
    pub(super) fn without_temporary_schemas(&self, database: DatabaseId) -> SqlResult<Catalog> {
        let mut view = self.catalog.in_database(database);
        let request = drop_local_schemas(&view);
        let mut resolver =
            Resolver { catalog: &view, requester: ADMIN, notices: Vec::new(), ..*self };
        if let Some(op) = resolver.resolve(&request)? {
            view.apply(&op);
        }
        Ok(view)
    }
}

/// Returns the request that drops the temporary schemas and the progress tables in `view`.
pub(super) fn drop_local_schemas(view: &Catalog) -> DdlRequest {
    let names =
        view.namespaces.iter().map(|schema| &schema.name).filter(|name| is_local_schema(name));
    let names = names.map(|name| ObjectName { schema: String::new(), name: name.clone() });
    let (kind, names) = (ObjectKind::Schema, names.collect());
    DdlRequest::Drop(DropRequest { kind, names, if_exists: false, cascade: true })
}

fn undecodable(error: CodecError) -> SqlError {
    SqlError::internal(error.to_string())
}

/// Returns the OIDs of a relation, its indexes and its index tables.
fn oids_of(table: &TableDef) -> impl Iterator<Item = u32> {
    let indexes = table.declared_indexes().iter().map(|index| index.id.0);
    let index_tables = table.index_tables().map(|hidden| hidden.id.0);
    [table.id.0, table.primary_key_id.0].into_iter().chain(indexes).chain(index_tables)
}

/// Decodes definitions with new OIDs.
pub(super) struct Copier(Arc<NewOids>);

impl Copier {
    /// Returns the new OID of each table and index.
    pub(super) fn relations(&self) -> &BTreeMap<u32, u32> {
        &self.0.relations
    }

    /// Iterates over the roles that the copied values refer to, and that have no counterpart.
    pub(super) fn missing_roles(&self) -> impl Iterator<Item = UserId> {
        let roles = self.0.roles.iter();
        let missing =
            roles.filter(|(_, (new, is_used))| new.is_none() && is_used.load(Ordering::Relaxed));
        missing.map(|(old, _)| *old)
    }

    /// Returns `value` with new OIDs. It must have no encoded expressions.
    pub(super) fn copy<T: Wire>(&self, value: &T) -> SqlResult<T> {
        let reader = format::open(format::encode(value), "template").map_err(undecodable)?;
        T::read(&mut reader.with_relocation(self.0.clone())).map_err(undecodable)
    }

    fn objects(&self, encoded: Bytes) -> CodecResult<DatabaseObjects> {
        let mut reader = format::open(encoded, "template")?.with_relocation(self.0.clone());
        let mut copy = DatabaseObjects::read(&mut reader)?;
        // The pattern is exhaustive, so that each new kind of object is considered. A kind needs
        // work here only if it must not be copied, or if it has encoded expressions.
        let DatabaseObjects {
            tables,
            types,
            namespaces: _,
            functions: _,
            comments,
            acls: _,
            extensions: _,
            event_triggers: _,
            replication,
        } = &mut copy;
        for oid in std::mem::take(&mut replication.subscriptions).into_keys() {
            comments.remove(PG_SUBSCRIPTION, oid);
        }
        for publication in replication.publications.values_mut() {
            let published = Arc::make_mut(publication).tables.values_mut();
            published
                .flat_map(|table| &mut table.filter)
                .try_for_each(|row| self.expression(row))?;
        }
        for mut table in Vec::from_iter(tables.iter().map(|table| TableDef::clone(table))) {
            self.table(&mut table)?;
            tables.put(Arc::new(table));
        }
        let domains = types.iter().filter(|def| def.domain().is_some());
        for mut def in Vec::from_iter(domains.map(|def| TypeDef::clone(def))) {
            if let TypeKind::Domain(domain) = &mut def.kind {
                self.domain(domain)?;
            }
            types.put(Arc::new(def));
        }
        Ok(copy)
    }

    fn table(&self, table: &mut TableDef) -> CodecResult<()> {
        for column in &mut table.columns {
            column.generated.iter_mut().try_for_each(|value| self.expression(value))?;
            column.domain.iter_mut().try_for_each(|domain| self.domain(domain))?;
        }
        table.partitioning.constraint.iter_mut().try_for_each(|bound| self.expression(bound))?;
        self.checks(&mut table.constraints.checks)
    }

    fn domain(&self, domain: &mut Arc<DomainDef>) -> CodecResult<()> {
        self.checks(&mut Arc::make_mut(domain).checks)
    }

    fn checks(&self, checks: &mut [CheckDef]) -> CodecResult<()> {
        checks.iter_mut().try_for_each(|check| self.expression(&mut check.condition))
    }

    /// Updates the row types and the `regclass` constants of an encoded expression.
    fn expression(&self, encoded: &mut Bytes) -> CodecResult<()> {
        let reader = Reader::new(encoded.clone(), "template");
        let mut expr = Expr::decode(&mut reader.with_relocation(self.0.clone()))?;
        expr.rewrite(&mut |node| {
            if let Some(oid) = node.object_literal()
                && let Expr::Call { args, .. } = node
            {
                args[0] = Expr::constant(Datum::text(self.0.oid(oid).to_string()), SqlType::Text);
            }
            if let Expr::Constant { value: Datum::Object { oid, .. } | Datum::Oid(oid), ty } = node
                && ty.is_oid_alias()
            {
                *oid = self.0.oid(*oid);
            }
        });
        *encoded = expr.to_bytes();
        Ok(())
    }
}
