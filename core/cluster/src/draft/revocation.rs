//! The classification of catalog changes by the instances that could still act on what they take
//! away.
//!
//! An instance that misses an addition, such as a new table or a `GRANT`, only refuses more than it
//! has to. One that misses a *revocation* uses a role, a privilege or a definition that is gone.

use basalt_base::TableId;
use basalt_catalog::access::AccessChange;
use basalt_catalog::catalog::Catalog;
use basalt_catalog::databases::DatabaseDef;
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::ddl::namespaces::TEMPORARY_PREFIX;
use basalt_types::schema::TableRef;

use super::{AppliedStep, Change, Draft, Resolution};

/// The instances that could act on a role, a privilege or a definition that a change removes or
/// replaces. The variants ascend by their number of instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RevocationScope {
    /// None, because the change only adds something, or concerns only its own session.
    Nothing,
    /// The replica sets that store the changed tables. Any other instance must ask one of them for
    /// rows, and each access checks the version of the table's definition.
    Participants,
    Cluster,
}

impl Draft {
    /// Returns the widest scope among the changes of the draft.
    pub fn revocation_scope(&self) -> RevocationScope {
        let scope_of_step = |AppliedStep { step, effect, .. }: &AppliedStep| match &step.change {
            Change::Schema { .. } => {
                effect.ops().iter().map(|op| scope_of(op, &self.base.catalog)).max()
            }
            change => revokes_access(change).then_some(RevocationScope::Cluster),
        };
        self.steps.iter().filter_map(scope_of_step).max().unwrap_or(RevocationScope::Nothing)
    }
}

impl Resolution {
    /// Returns whether the statement alters or drops a role or revokes a privilege, even if the
    /// catalog already has that change.
    pub fn revokes_access(&self) -> bool {
        revokes_access(&self.step.change)
    }
}

fn revokes_access(change: &Change) -> bool {
    let Change::Access(request) = change else { return false };
    match &request.change {
        // Default privileges apply to new objects, whose creation needs the current catalog.
        AccessChange::CreateRole(_) | AccessChange::DefaultPrivileges(_) => false,
        AccessChange::Membership(change) => change.action.is_revoke,
        AccessChange::Privileges(change) => change.grant.action.is_revoke,
        AccessChange::AlterRole(_)
        | AccessChange::DropRoles(_)
        | AccessChange::DropOwnedPrivileges(_)
        | AccessChange::SessionDefault(_) => true,
    }
}

/// Returns the scope of `op`, where `old` is the committed catalog.
fn scope_of(op: &SchemaOp, old: &Catalog) -> RevocationScope {
    let function = |oid| old.functions.by_oid(oid).is_some_and(|def| is_shared(&def.schema));
    let user_type = |oid| old.types.by_oid(oid).is_some_and(|def| is_shared(&def.schema));
    let namespace = |id| old.namespaces.by_id(id).is_some_and(|def| is_shared(&def.name));
    let database = |id| old.databases.get(id).is_some_and(DatabaseDef::is_open);
    let is_revocation = match op {
        SchemaOp::DropTable(id) => return scope_of_relation(old, *id, None),
        SchemaOp::AlterTable(table) | SchemaOp::Truncate { table, .. } => {
            return scope_of_relation(old, table.id, Some(table));
        }
        SchemaOp::Backfill(spec) => {
            return scope_of_relation(old, spec.table.id, Some(&spec.table));
        }
        SchemaOp::Batch(_) => unreachable!("batches are never nested"),
        SchemaOp::PutNamespace(def) => namespace(def.id),
        SchemaOp::DropNamespace(id) => namespace(*id),
        SchemaOp::PutType(def) => user_type(def.oid()),
        SchemaOp::DropType(oid) => user_type(*oid),
        SchemaOp::PutFunction(def) => function(def.oid),
        SchemaOp::DropFunction(oid) => function(*oid),
        SchemaOp::AlterDatabase(def) => database(def.id),
        SchemaOp::DropDatabase(id) => database(*id),
        SchemaOp::DropExtension(_) => true,
        SchemaOp::CreateTable(_)
        | SchemaOp::CreateDatabase(_)
        | SchemaOp::PutExtension(_)
        | SchemaOp::PutComment(_) => false,
        // These are used only by work that needs the ring, or that has a protocol of its own.
        SchemaOp::PutEventTrigger(_)
        | SchemaOp::DropEventTrigger(_)
        | SchemaOp::ChangeReplication(_)
        | SchemaOp::ChangePlugin(_) => false,
    };
    if is_revocation { RevocationScope::Cluster } else { RevocationScope::Nothing }
}

/// Returns the scope of replacing the relation `id` of `catalog` with `new`, or of dropping it.
fn scope_of_relation(catalog: &Catalog, id: TableId, new: Option<&TableRef>) -> RevocationScope {
    let Some(old) = catalog.databases.table(id).filter(|old| is_shared(&old.schema)) else {
        return RevocationScope::Nothing;
    };
    let keeps_rights = new.is_none_or(|new| new.owner == old.owner && new.security == old.security);
    if old.has_storage() && keeps_rights {
        RevocationScope::Participants
    } else {
        RevocationScope::Cluster
    }
}

/// Returns whether other sessions than their creator's can use the objects in `schema`.
fn is_shared(schema: &str) -> bool {
    !schema.starts_with(TEMPORARY_PREFIX)
}
