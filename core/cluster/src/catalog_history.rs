//! Committed changes of the catalog, from which a reader of the change feed derives the table
//! definitions that were in effect at each stamp.

use std::sync::Arc;

use basalt_base::{CatalogVersion, DatabaseId, Timestamp, TransactionId, wire_struct};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::SchemaOp;

use crate::draft_registry::{DraftCommit, DraftStatement, ResolvedChange};

/// Applies one statement's change to `catalog`, in time that does not depend on the catalog's size
/// unless that is shared.
pub(crate) fn apply_change(catalog: &mut Catalog, change: &ResolvedChange) {
    let next_oid = catalog.next_oid;
    match change {
        ResolvedChange::Schema(op) => catalog.apply(op),
        ResolvedChange::Import(import) => return catalog.import(import),
        ResolvedChange::Access(ops) => {
            ops.iter().for_each(|op| catalog.apply_access_op(op));
            catalog.version.0 += 1;
        }
    }
    catalog.next_oid = next_oid;
}

/// The changes that one transaction has made to the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogChange {
    /// The transaction's position in the change feed. Stamps never decrease in version order.
    pub stamp: Timestamp,
    /// The version of the resulting catalog.
    pub version: CatalogVersion,
    /// The transaction, or `None` if the change is [discarded](CatalogChange::discarded).
    pub transaction: Option<TransactionId>,
    next_oid: u32,
    /// The database in whose view `changes` were applied, or `None` for the whole catalog.
    scope: Option<DatabaseId>,
    changes: Vec<ResolvedChange>,
    statements: Vec<DraftStatement>,
}

impl CatalogChange {
    pub(crate) fn new(stamp: Timestamp, result: &Catalog, commit: &DraftCommit) -> Self {
        CatalogChange {
            stamp,
            transaction: Some(commit.transaction),
            scope: Some(commit.database),
            changes: commit.changes.clone(),
            statements: commit.statements.clone(),
            ..CatalogChange::discarded(result)
        }
    }

    /// Returns a change that stands for discarded ones, which concerned no rows and led to
    /// `result`. It is to be applied to `result` itself.
    pub fn discarded(result: &Catalog) -> CatalogChange {
        let (version, next_oid) = (result.version, result.next_oid);
        let (stamp, transaction, scope, changes, statements) = Default::default();
        CatalogChange { stamp, version, transaction, next_oid, scope, changes, statements }
    }

    /// Returns the schema operations, in order.
    pub fn ops(&self) -> impl Iterator<Item = &SchemaOp> {
        self.changes.iter().flat_map(ResolvedChange::ops)
    }

    /// Returns whether the transaction has made only schema changes, all of which `is_match`
    /// accepts.
    pub fn has_only(&self, is_match: impl Fn(&SchemaOp) -> bool) -> bool {
        !self.changes.is_empty()
            && self.changes.iter().all(|change| matches!(change, ResolvedChange::Schema(_)))
            && self.ops().all(is_match)
    }

    /// Applies the changes to `catalog`, which must be the one that they were committed on.
    pub fn apply_to(&self, catalog: &mut Arc<Catalog>) {
        (0..self.changes.len()).for_each(|at| self.apply_statement(at, catalog));
        self.finish(catalog);
    }

    /// Returns the statement at position `at` with its effect, or `None` after the last one.
    pub fn statement(&self, at: usize) -> Option<(DraftStatement, &ResolvedChange)> {
        Some((self.statements.get(at).copied().unwrap_or_default(), self.changes.get(at)?))
    }

    /// Applies the statement at position `at` to `catalog`, which must have all earlier ones.
    /// [`CatalogChange::finish`] must follow the last one.
    pub fn apply_statement(&self, at: usize, catalog: &mut Arc<Catalog>) {
        let catalog = Arc::make_mut(catalog);
        catalog.set_scope(self.scope);
        apply_change(catalog, &self.changes[at]);
        catalog.set_scope(None);
    }

    /// Gives `catalog`, to which all statements have been applied, the version of the commit.
    pub fn finish(&self, catalog: &mut Arc<Catalog>) {
        let catalog = Arc::make_mut(catalog);
        (catalog.version, catalog.next_oid) = (self.version, self.next_oid);
    }
}

wire_struct!(CatalogChange { stamp, version, transaction, next_oid, scope, changes, statements });
