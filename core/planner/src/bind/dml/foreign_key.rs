//! Plans the foreign key checks and referential actions that a DML statement needs.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, TableId};
use basalt_catalog::ddl::partition_bounds::same_column;
use basalt_expr::foreign_key_types::has_unique_match;
use basalt_expr::{CompareOp, Expr};
use basalt_plan::foreign_key::{
    FkAction, FkConstraint, FkTable, ForeignKeyPlan, ReferencedPartitions,
};
use basalt_plan::logical::Scan;
use basalt_plan::partition::Routing;
use basalt_plan::physical::Access;
use basalt_plan::{Logical, Physical, RowCheckStep, layout_of, lower};
use basalt_types::schema::{ColumnIndex, Deferral, ForeignKeyDef, ReferentialAction, TableRef};

use super::DmlKind;
use crate::bind::Binder;

impl Binder<'_> {
    /// Plans the foreign keys affected by the statement's modifications, following referential
    /// actions transitively. Returns `None` if no foreign key is affected.
    pub fn plan_foreign_keys(&mut self) -> SqlResult<Option<Arc<ForeignKeyPlan>>> {
        for (table, change) in
            self.changes.clone().iter().filter(|(table, _)| table.is_partitioned())
        {
            let of_leaves = self.leaf_changes(table, change);
            self.changes.extend(of_leaves);
        }
        if self.context.catalog.is_replica_session() {
            return Ok(None);
        }
        let mut found = ForeignKeyPlan {
            tables: Vec::new(),
            keys: Vec::new(),
            moves_children: false,
            omits_rechecks: false,
        };
        let mut worklist: Vec<(usize, DmlKind)> = Vec::new();
        for (table, change) in self.changes.clone() {
            let has_keys = !table.constraints.foreign_keys.is_empty()
                || !table.referencing_tables().is_empty();
            if has_keys && !table.is_partitioned() {
                worklist.push((self.add_fk_table(&table, &mut found)?, change));
            }
        }
        let mut visited = BTreeSet::new();
        while let Some((at, change)) = worklist.pop() {
            if !visited.insert((at, change.clone())) {
                continue;
            }
            let table = found.tables[at].table.clone();
            self.changes.push((table.clone(), change.clone()));
            // A trigger can change any column.
            let change = match change {
                DmlKind::Update(_) if super::trigger::may_change_any_column(&table) => {
                    DmlKind::Update((0..table.columns.len() as ColumnIndex).collect())
                }
                change => change,
            };
            // A row with a pending check must be tracked when its primary key changes, even if its
            // referencing columns do not. See `FkConstraint::rechecks_moved_children`.
            let may_be_pending = |key: &ForeignKeyDef| {
                (key.is_validated || key.deferral != Deferral::NotDeferrable)
                    && change.writes_any(&table.primary_key)
            };
            found.moves_children |= matches!(change, DmlKind::Update(_))
                && table.constraints.foreign_keys.iter().any(may_be_pending);
            let is_affected =
                |key: &&ForeignKeyDef| change.writes_any(&key.columns) || may_be_pending(key);
            for key in table.constraints.foreign_keys.iter().filter(is_affected) {
                let parent = self.table_by_id(key.references)?;
                let parent = self.add_fk_table(&parent, &mut found)?;
                self.add_fk_constraint(key, at, parent, false, &mut found)?;
            }
            // The leaves of a partitioned child have copies of its keys.
            let children = table
                .referencing_tables()
                .into_iter()
                .filter_map(|id| self.context.catalog.table(id));
            for child in children.filter(|child| !child.is_partitioned()).collect::<Vec<_>>() {
                for key in
                    child.constraints.foreign_keys.iter().filter(|key| table.is_referenced_by(key))
                {
                    let parent = self.table_by_id(key.references)?;
                    let referenced =
                        key.referenced.iter().map(|at| same_column(&parent, *at, &table));
                    if !change.removes_any(&referenced.collect::<Vec<_>>()) {
                        continue;
                    }
                    let (child, parent) = (
                        self.add_fk_table(&child, &mut found)?,
                        self.add_fk_table(&parent, &mut found)?,
                    );
                    self.add_fk_constraint(key, child, parent, true, &mut found)?;
                    let columns = || key.columns.iter().copied().collect();
                    let action = match change {
                        DmlKind::Delete => key.on_delete,
                        _ => key.on_update,
                    };
                    let cascaded = match action {
                        ReferentialAction::NoAction | ReferentialAction::Restrict => continue,
                        ReferentialAction::Cascade if change == DmlKind::Delete => DmlKind::Delete,
                        _ => DmlKind::Update(columns()),
                    };
                    if cascaded != DmlKind::Delete {
                        let sets_default = action == ReferentialAction::SetDefault;
                        let defaults = if sets_default { &key.columns[..] } else { &[] };
                        self.require_referential_update(&found.tables[child], defaults)?;
                    }
                    worklist.extend(self.plan_routed_action(key, child, &cascaded, &mut found)?);
                    self.access.write_indirectly(found.tables[child].table.id);
                    worklist.push((child, cascaded));
                }
            }
        }
        found.keys.sort_unstable_by_key(|key| key.oid);
        found.moves_children &= found.keys.iter().any(FkConstraint::rechecks_moved_children);
        found.omits_rechecks = found.moves_children;
        Ok((!found.keys.is_empty()).then(|| Arc::new(found)))
    }

    /// Returns the ancestor from which `table` has inherited `key`, or `table` if the key is its
    /// own.
    fn declaring_table(&self, key: &ForeignKeyDef, table: &TableRef) -> SqlResult<TableRef> {
        let (mut root, mut oid) = (table.clone(), key.id.0);
        while let (Some(from), Some(parent)) =
            (root.partitioning.source_of(oid), root.partitioning.parent())
        {
            (root, oid) = (self.table_by_id(parent)?, from);
        }
        Ok(root)
    }

    /// Prepares for an action of `key` to make a change of this `kind` to the table at position
    /// `child` in `found`. The action goes through the partitioned table that declares the key if
    /// that has statement triggers, or if a row can move to another partition. Returns the further
    /// changes of tables in `found` that it can then make.
    fn plan_routed_action(
        &mut self,
        key: &ForeignKeyDef,
        child: usize,
        kind: &DmlKind,
        found: &mut ForeignKeyPlan,
    ) -> SqlResult<Vec<(usize, DmlKind)>> {
        let leaf = found.tables[child].table.clone();
        let root = self.declaring_table(key, &leaf)?;
        let columns: BTreeSet<ColumnIndex> =
            key.columns.iter().map(|at| same_column(&leaf, *at, &root)).collect();
        let is_update = *kind != DmlKind::Delete;
        let has_statement_triggers =
            root.is_partitioned() && root.constraints.triggers.iter().any(|def| !def.is_per_row);
        if !(has_statement_triggers || is_update && self.assigns_partition_key(&root, &columns)) {
            return Ok(Vec::new());
        }
        let planned = found.keys.iter_mut().filter(|of| of.child == child && of.name == key.name);
        planned.for_each(|planned| planned.child_root = Some(root.clone()));
        let change = (root, if is_update { DmlKind::Update(columns) } else { DmlKind::Delete });
        if self.changes.iter().any(|(table, kind)| table.id == change.0.id && *kind == change.1) {
            return Ok(Vec::new());
        }
        let of_leaves = self.leaf_changes(&change.0, &change.1);
        self.changes.push(change);
        of_leaves
            .into_iter()
            .map(|(leaf, kind)| Ok((self.add_fk_table(&leaf, found)?, kind)))
            .collect()
    }

    /// Adds the leaves of the table at position `parent` in `found`, which `key` references.
    /// Returns `None` if it is not partitioned.
    fn referenced_partitions(
        &mut self,
        key: &ForeignKeyDef,
        parent: usize,
        found: &mut ForeignKeyPlan,
    ) -> SqlResult<Option<Arc<ReferencedPartitions>>> {
        let is_same =
            |other: &&FkConstraint| (other.parent, &other.referenced) == (parent, &key.referenced);
        if let Some(other) = found.keys.iter().find(is_same) {
            return Ok(other.partitions.clone());
        }
        let Some(routing) = Routing::of(&found.tables[parent].table, self.context.catalog)? else {
            return Ok(None);
        };
        let mut leaves = Vec::with_capacity(routing.leaves.len());
        for leaf in &routing.leaves {
            leaves.push((
                self.add_fk_table(&leaf.table, found)?,
                leaf.own_columns(key.referenced.iter().copied()),
            ));
        }
        Ok(Some(Arc::new(ReferencedPartitions { routing, leaves })))
    }

    fn table_by_id(&self, id: TableId) -> SqlResult<TableRef> {
        let found = self.context.catalog.table(id);
        found
            .ok_or_else(|| SqlError::internal(format!("foreign key references missing table {id}")))
    }

    /// Returns the index of `table` among the tables of `found`, the foreign key plan being built.
    /// On first use, adds the table and records the statement's dependency on it.
    fn add_fk_table(&mut self, table: &TableRef, found: &mut ForeignKeyPlan) -> SqlResult<usize> {
        if let Some(at) = found.tables.iter().position(|existing| existing.table.id == table.id) {
            return Ok(at);
        }
        self.access.read_indirectly(table.id);
        self.access.relations.definitions.push(table.version);
        let (layout, checks) = (layout_of(table), RowCheckStep::for_table(table)?);
        found.tables.push(FkTable { table: table.clone(), layout, checks });
        Ok(found.tables.len() - 1)
    }

    fn add_fk_constraint(
        &mut self,
        key: &ForeignKeyDef,
        child: usize,
        parent: usize,
        may_lose_parents: bool,
        found: &mut ForeignKeyPlan,
    ) -> SqlResult<()> {
        let is_same = |other: &&mut FkConstraint| (other.child, &other.name) == (child, &key.name);
        if let Some(existing) = found.keys.iter_mut().find(is_same) {
            existing.may_lose_parents |= may_lose_parents;
            return Ok(());
        }
        let partitions = self.referenced_partitions(key, parent, found)?;
        let table = found.tables[child].table.clone();
        let referenced = &found.tables[parent].table;
        let arbiter = FkConstraint::arbiter_of(key, referenced);
        let (children, finds_by_key) = child_scan(&table, key, referenced);
        found.keys.push(FkConstraint {
            oid: key.id.0,
            name: key.name.clone(),
            child,
            parent,
            columns: key.columns.clone(),
            referenced: key.referenced.clone(),
            arbiter,
            match_full: key.match_full,
            deferral: key.deferral,
            is_validated: key.is_validated,
            may_lose_parents,
            on_delete: self.fk_action(key, key.on_delete, &key.columns_set_on_delete(), &table)?,
            on_update: self.fk_action(key, key.on_update, &key.columns, &table)?,
            children,
            finds_by_key,
            partitions,
            child_root: None,
        });
        Ok(())
    }

    fn fk_action(
        &mut self,
        key: &ForeignKeyDef,
        action: ReferentialAction,
        columns: &[ColumnIndex],
        table: &TableRef,
    ) -> SqlResult<FkAction> {
        let mut set = Vec::with_capacity(columns.len());
        // A partition gets the defaults of the table that declares the key.
        let root = self.declaring_table(key, table)?;
        for at in columns {
            let position = if root.id == table.id { *at } else { same_column(table, *at, &root) };
            let column = &root.columns[usize::from(position)];
            set.push((
                *at,
                match action {
                    ReferentialAction::NoAction => return Ok(FkAction::NoAction),
                    ReferentialAction::Restrict => return Ok(FkAction::Restrict),
                    ReferentialAction::Cascade => return Ok(FkAction::Cascade),
                    ReferentialAction::SetNull => Expr::null(column.ty),
                    ReferentialAction::SetDefault => {
                        self.without_requirements(|b| b.standalone_default(column, "SET DEFAULT"))?
                    }
                },
            ));
        }
        Ok(FkAction::Set(set))
    }
}

/// Plans the scan that finds the referencing rows of a foreign key.
///
/// If an index or the primary key helps, returns a lookup of the rows whose referencing columns
/// equal the parameters, and true. Otherwise returns an unfiltered full scan, and false.
fn child_scan(table: &TableRef, key: &ForeignKeyDef, parent: &TableRef) -> (Physical, bool) {
    let scan = |conditions| lower(Logical::Scan(Scan { conditions, ..Scan::of_table(table) }));
    let type_of = |table: &TableRef, column: &ColumnIndex| table.columns[usize::from(*column)].ty;
    let mut pairs = key.columns.iter().zip(&key.referenced);
    if !pairs.all(|(own, other)| has_unique_match(type_of(table, own), type_of(parent, other))) {
        return (scan(Vec::new()), false);
    }
    let equal = key.columns.iter().enumerate().map(|(index, column)| {
        let at = usize::from(*column);
        let ty = table.columns[at].ty;
        let (left, right) = (Expr::column(at, ty), Expr::Param { index, ty });
        Expr::Compare { op: CompareOp::Eq, left: Box::new(left), right: Box::new(right) }
    });
    match scan(equal.collect()) {
        Physical::Scan(found) if found.access != Access::Full => (Physical::Scan(found), true),
        _ => (scan(Vec::new()), false),
    }
}
