//! Plans for enforcing the foreign keys that a DML statement affects, including through cascades.
//!
//! ```text
//!   DELETE FROM customer    order.customer_id → customer  ON DELETE CASCADE     deletes orders
//!                           line.order_id     → order     ON DELETE NO ACTION   no line may remain
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use super::catalog::Catalog;
use super::partition::Routing;
use super::{Arbiter, Physical, RowCheckStep, RowLock, layout_of};
use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_expr::Expr;
use basalt_types::Datum;
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, Deferral, ForeignKeyDef, TableDef, TableRef};

/// The foreign keys that a statement can affect, each listed once, and their tables.
#[derive(Clone, Debug)]
pub struct ForeignKeyPlan {
    /// The tables that the statement modifies, followed by those reached through foreign keys.
    pub tables: Vec<FkTable>,
    /// The keys, in the order of their creation.
    pub keys: Vec<FkConstraint>,
    /// Whether the statement can change the primary key of a child that may have a pending check.
    /// If its transaction has any, it must run on the coordinator, which keeps them.
    pub moves_children: bool,
    /// Whether every instance follows that rule, so that a child is [checked
    /// again](FkConstraint::rechecks_moved_children) only if it has a pending check.
    pub omits_rechecks: bool,
}

/// A table that foreign key enforcement reads or modifies.
#[derive(Clone, Debug)]
pub struct FkTable {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    pub checks: Vec<RowCheckStep>,
}

/// One foreign key. `child` and `parent` are positions in [`ForeignKeyPlan::tables`].
#[derive(Clone, Debug)]
pub struct FkConstraint {
    pub oid: u32,
    pub name: String,
    pub child: usize,
    pub parent: usize,
    /// The referencing columns of the child.
    pub columns: Vec<ColumnIndex>,
    /// The referenced columns of the parent, one for each of `columns`.
    pub referenced: Vec<ColumnIndex>,
    /// The parent's unique key on the referenced columns.
    pub arbiter: Arbiter,
    pub match_full: bool,
    pub deferral: Deferral,
    /// False if the key is `NOT VALID`, so that existing children may lack a parent.
    pub is_validated: bool,
    /// Whether the statement can delete parent rows or change their keys.
    pub may_lose_parents: bool,
    pub on_delete: FkAction,
    pub on_update: FkAction,
    /// A plan that returns complete child rows. If `finds_by_key` is set, it returns only the rows
    /// whose referencing columns equal the parameters.
    pub children: Physical,
    pub finds_by_key: bool,
    /// The leaves of the parent, if it is partitioned.
    pub partitions: Option<Arc<ReferencedPartitions>>,
    /// The partitioned table through which an action changes the child, because it has statement
    /// triggers or because a row can move to another partition.
    pub child_root: Option<TableRef>,
}

/// The leaves of a partitioned table that a foreign key references.
#[derive(Debug)]
pub struct ReferencedPartitions {
    pub routing: Arc<Routing>,
    /// For each leaf of `routing`, its position in [`ForeignKeyPlan::tables`] and its own positions
    /// of the referenced columns.
    pub leaves: Vec<(usize, Vec<ColumnIndex>)>,
}

/// The referential action applied to child rows when their parent is deleted or its key changes.
#[derive(Clone, Debug)]
pub enum FkAction {
    /// Fails if a child has no parent at the end of the statement.
    NoAction,
    /// Fails immediately if a child exists.
    Restrict,
    /// Deletes the children, or updates them to the new key.
    Cascade,
    /// `SET NULL` or `SET DEFAULT`, as row-independent assignments.
    Set(Vec<(ColumnIndex, Expr)>),
}

/// A search that enforces foreign keys for many changed rows. Keys are given by their positions in
/// [`ForeignKeyPlan::keys`].
#[derive(Debug)]
pub enum KeyTask {
    /// Checks and locks the parents of written children, which are grouped by key.
    FindParents(Vec<(usize, Vec<NewReference>)>),
    /// Finds the rows that reference any `removed` value through `key`.
    FindChildren { key: usize, removed: Arc<RemovedKeys>, purpose: ChildUse },
}

/// The treatment of the rows that [`KeyTask::FindChildren`] finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildUse {
    /// Each is returned for a change that needs this lock.
    Action(RowLock),
    /// The first is an error.
    Restrict,
    /// Each must have another parent.
    NoAction,
    /// Each must have a parent. The keys are those of new children without one, which user code has
    /// since deleted or moved.
    Orphans,
}

/// The values that a statement has written to the referencing columns of a child.
#[derive(Debug)]
pub struct NewReference {
    /// The child's bucket and encoded primary key.
    pub child: (BucketId, Vec<u8>),
    pub values: Vec<Datum>,
}

/// The values that a statement has removed from the referenced columns of a parent.
#[derive(Clone, Debug)]
pub struct RemovedKey {
    pub values: Vec<Datum>,
    /// The parent's new values, or `None` if it was deleted.
    pub new_values: Option<Vec<Datum>>,
}

/// Removed keys by an encoding that is the same for a parent and its children.
pub type RemovedKeys = BTreeMap<Vec<u8>, RemovedKey>;

impl ForeignKeyPlan {
    /// Returns whether `catalog` has the definitions for which the tables were planned.
    pub fn is_current(&self, catalog: &dyn Catalog) -> bool {
        self.tables.iter().all(|FkTable { table, .. }| {
            catalog.table(table.id).is_some_and(|current| current.version == table.version)
        })
    }

    /// Returns a plan with only the foreign key at the position `key`, for the definitions in
    /// `catalog`. It can look up the parents of children, but cannot change or search for children.
    ///
    /// # Errors
    /// [`SqlError::table_changed`] if the key was dropped, or if a child may no longer be at the
    /// location that it had in this plan.
    pub fn for_current_parents(
        &self,
        key: usize,
        catalog: &dyn Catalog,
    ) -> SqlResult<ForeignKeyPlan> {
        let old = &self.keys[key];
        let current =
            |at: usize| catalog.table(self.tables[at].table.id).ok_or_else(SqlError::table_changed);
        let (child, parent) = (current(old.child)?, current(old.parent)?);
        let def = child.constraints.foreign_keys.iter().find(|def| def.id.0 == old.oid);
        let def = def.filter(|_| locates_rows_alike(&self.tables[old.child].table, &child));
        let def = def.ok_or_else(SqlError::table_changed)?;

        let mut tables: Vec<FkTable> = Vec::new();
        let mut add = |table: &TableRef| {
            tables.iter().position(|known| known.table.id == table.id).unwrap_or_else(|| {
                let (table, layout) = (table.clone(), layout_of(table));
                tables.push(FkTable { table, layout, checks: Vec::new() });
                tables.len() - 1
            })
        };
        let (child_at, parent_at) = (add(&child), add(&parent));
        let partitions = Routing::of(&parent, catalog)?.map(|routing| {
            let leaves = routing.leaves.iter();
            let leaves = leaves
                .map(|leaf| (add(&leaf.table), leaf.own_columns(def.referenced.iter().copied())))
                .collect();
            Arc::new(ReferencedPartitions { routing, leaves })
        });
        let constraint = FkConstraint {
            name: def.name.clone(),
            child: child_at,
            parent: parent_at,
            columns: def.columns.clone(),
            referenced: def.referenced.clone(),
            arbiter: FkConstraint::arbiter_of(def, &parent),
            partitions,
            ..old.clone()
        };
        Ok(ForeignKeyPlan {
            tables,
            keys: vec![constraint],
            moves_children: false,
            omits_rechecks: false,
        })
    }
}

/// Returns whether a row has the same bucket and encoded key under two definitions of its table.
fn locates_rows_alike(old: &TableDef, new: &TableDef) -> bool {
    let key = |table: &TableDef| -> Vec<_> {
        let ids = Vec::from_iter(table.column_ids());
        let positions = table.primary_key.iter().map(|at| usize::from(*at));
        positions.map(|at| (ids[at], table.columns[at].ty)).collect()
    };
    key(old) == key(new) && old.distribution == new.distribution
}

impl FkConstraint {
    /// Returns the unique key of `parent` that the foreign key `def` references.
    pub fn arbiter_of(def: &ForeignKeyDef, parent: &TableDef) -> Arbiter {
        let index = parent.indexes.iter().position(|index| index.id == def.index);
        index.map_or(Arbiter::PrimaryKey, Arbiter::Index)
    }

    /// Returns the referenced columns in the plan's table at position `table`, or `None` if that
    /// table has no parent rows of this key.
    pub fn referenced_in(&self, table: usize) -> Option<&[ColumnIndex]> {
        let Some(partitions) = &self.partitions else {
            return (table == self.parent).then_some(&self.referenced[..]);
        };
        partitions.leaves.iter().find(|(leaf, _)| *leaf == table).map(|(_, columns)| &columns[..])
    }

    /// Returns whether `DISABLE TRIGGER ALL` has exempted the changes of `table` from this key.
    pub fn is_disabled_on(&self, table: &TableDef) -> bool {
        table.constraints.disabled_keys.iter().any(|id| id.0 == self.oid)
    }

    /// Returns the action for the children of the `removed` key.
    pub fn action_for(&self, removed: &RemovedKey) -> &FkAction {
        if removed.new_values.is_some() { &self.on_update } else { &self.on_delete }
    }

    /// Returns whether a child is checked again when its primary key changes, because its
    /// old location may have a check that waits for the commit or for the end of a `COPY`.
    pub fn rechecks_moved_children(&self) -> bool {
        self.deferral != Deferral::NotDeferrable
            || self.is_validated && self.referenced_in(self.child).is_some()
    }

    /// Returns whether a referential action may change child rows during the statement.
    pub fn has_actions(&self) -> bool {
        let changes = |action: &FkAction| matches!(action, FkAction::Cascade | FkAction::Set(_));
        self.may_lose_parents && (changes(&self.on_delete) || changes(&self.on_update))
    }
}
