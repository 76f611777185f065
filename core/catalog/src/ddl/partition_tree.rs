//! Propagates a schema change through the partition trees that it touches.
//!
//! No statement has to recurse on its own. Its resolved change is applied to a scratch copy of the
//! catalog, and each partition of a changed table is then compared with its parent:
//!
//! | change of the parent | change of a partition |
//! |---|---|
//! | an action on a column | the same action, which the planner has bound for the partition |
//! | an index, constraint or row trigger comes or goes | so does its [copy](super::partition_objects) |
//! | a partition is added | it gets all copies, and its rows are checked against its bound |
//! | | the rows of the default partition are checked against its narrower bound |
//! | a partition is detached | its copies become its own, except for triggers |
//!
//! A changed partition is in turn the parent of others. In the end, each table has one change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use basalt_base::{ConstraintId, SqlError, SqlResult, SqlState, TableId};
use basalt_types::partition::{Partition, PartitionBound};
use basalt_types::schema::{TableDef, TableRef};

use super::partition_bounds::{constraint_for, translate_columns};
use super::partition_objects::{ParentChange, has_object, inherited_object_error};
use super::partition_request::PartitionAlterations;
use super::partitions::check_keys;
use super::table_builder::TableBuilder;
use super::{DdlRequest, Resolver, SchemaOp};
use crate::catalog::{Access, Catalog};
use crate::roles::ADMIN;

/// The maximum number of ancestors of a partition. Planning recurses once for each.
const DEPTH_MAX: usize = 32;

/// The state of propagating one statement.
struct Propagation<'r> {
    /// The catalog with all of `ops` applied.
    catalog: Catalog,
    /// The changes so far, at most one for each relation.
    ops: Vec<SchemaOp>,
    /// The partitioned tables whose partitions may be out of date.
    pending: VecDeque<TableId>,
    /// The definition of each table that its partitions last followed, if not the original one.
    followed: BTreeMap<TableId, TableRef>,
    /// The partitions whose constraints have become stricter.
    narrowed: BTreeSet<TableId>,
    /// The actions on columns that have not been applied yet.
    alterations: BTreeMap<TableId, &'r PartitionAlterations>,
}

impl Resolver<'_> {
    /// Returns `change`, the result of `request`, together with the changes of partitions that it
    /// implies.
    pub(super) fn with_partitions(
        &mut self,
        request: &DdlRequest,
        change: SchemaOp,
    ) -> SqlResult<SchemaOp> {
        let is_in_tree = |table: &TableRef| table.is_partitioned() || table.is_partition();
        let original = |op: &SchemaOp| self.catalog.tables.get(op.relation()?);
        if !change
            .ops()
            .iter()
            .any(|op| op.new_definition().or(original(op)).is_some_and(is_in_tree))
        {
            return Ok(change);
        }
        let mut state = Propagation {
            catalog: self.catalog.clone(),
            ops: Vec::new(),
            pending: VecDeque::new(),
            followed: BTreeMap::new(),
            narrowed: BTreeSet::new(),
            alterations: self.checked_alterations(request)?,
        };
        state.apply(&change)?;
        if let (Some(named), true) = (change.ops()[0].new_definition(), is_only(request)) {
            state.followed.insert(named.id, without_propagation(self.catalog, named));
        }
        self.remove_dropped_partitions(&change, &mut state)?;
        while let Some(id) = state.pending.pop_front() {
            self.update_partitions(id, &mut state)?;
        }
        self.check_copies_remain(&state)?;
        Ok(SchemaOp::batch(state.ops).unwrap_or(change))
    }

    /// Returns the actions of `request` on partitions, after checking that the user may take them
    /// and that they were planned for the current definitions.
    fn checked_alterations<'r>(
        &self,
        request: &'r DdlRequest,
    ) -> SqlResult<BTreeMap<TableId, &'r PartitionAlterations>> {
        let DdlRequest::AlterTable(request) = request else { return Ok(BTreeMap::new()) };
        for planned in &request.partitions {
            let table =
                self.catalog.tables.get(planned.table).filter(|of| of.version == planned.version);
            let table = table.ok_or_else(|| {
                SqlError::table_changed().with_table(&request.schema, &request.name)
            })?;
            self.catalog.check(self.requester, Access::AlterTable(table))?;
        }
        Ok(request.partitions.iter().map(|planned| (planned.table, planned)).collect())
    }

    fn remove_dropped_partitions(
        &self,
        change: &SchemaOp,
        state: &mut Propagation<'_>,
    ) -> SqlResult<()> {
        for op in change.ops() {
            let SchemaOp::DropTable(id) = op else { continue };
            let parent = self.catalog.tables.get(*id).and_then(|table| table.partitioning.parent());
            if let Some(mut parent) = parent.and_then(|id| state.catalog.tables.get(id)).cloned() {
                Arc::make_mut(&mut parent).partitioning.partitions.retain(|of| of.table != *id);
                state.apply(&SchemaOp::AlterTable(parent))?;
            }
        }
        Ok(())
    }

    /// Brings the direct partitions of the table `id` up to date with it.
    fn update_partitions(&mut self, id: TableId, state: &mut Propagation<'_>) -> SqlResult<()> {
        let Some(new) = state.catalog.tables.get(id).cloned() else { return Ok(()) };
        let old = state.followed.insert(id, new.clone()).or(self.catalog.tables.get(id).cloned());
        check_keys(&new)?;
        let ids = |table: &TableDef| -> BTreeSet<TableId> {
            table.partitioning.partitions.iter().map(|partition| partition.table).collect()
        };
        let (before, now) = (old.as_deref().map(ids).unwrap_or_default(), ids(&new));
        let referencing_keys = referencing_keys(&state.catalog, &new);
        for Partition { table, bound } in &new.partitioning.partitions {
            let is_added = !before.contains(table);
            let has_lost_keys = *bound == PartitionBound::Default && !now.is_subset(&before);
            let is_narrowed = is_added || has_lost_keys || state.narrowed.contains(&id);
            state.narrowed.extend(is_narrowed.then_some(*table));
            let is_attach = is_added && self.catalog.tables.get(*table).is_some();
            let change =
                ParentChange { old: old.as_deref().filter(|_| !is_added), new: &new, is_attach };
            // A new constraint runs the requester's code on the rows of the partition.
            if !is_added
                && new.constraints.checks.iter().any(|check| change.adds(check.id.0))
                && let Some(partition) = self.catalog.tables.get(*table)
            {
                self.catalog.check(self.requester, Access::AlterTable(partition))?;
            }
            let alterations = state.alterations.remove(table);
            self.change_table(*table, state, |resolver, builder| {
                builder.needs_validation = is_narrowed;
                builder.table.partitioning.referencing_keys.clone_from(&referencing_keys);
                if let Some(planned) = alterations {
                    resolver.apply_all(builder, &planned.alterations)?;
                }
                resolver.inherit_objects(builder, change)?;
                super::expiry::inherit(&mut builder.table, &new)?;
                set_place(&mut builder.table, &new, bound)
            })?;
        }
        for detached in before.difference(&now) {
            self.change_table(*detached, state, |_, builder| {
                release(&mut builder.table);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Applies `edit` to the table `id`, unless it has been dropped.
    fn change_table(
        &mut self,
        id: TableId,
        state: &mut Propagation<'_>,
        edit: impl FnOnce(&mut Resolver<'_>, &mut TableBuilder) -> SqlResult<()>,
    ) -> SqlResult<()> {
        let Some(table) = state.catalog.tables.get(id) else { return Ok(()) };
        // The privileges on the parent cover its partitions and their schemas.
        let (catalog, notices) = (&state.catalog, Vec::new());
        let mut resolver = Resolver { catalog, notices, requester: ADMIN, ..*self };
        let mut builder = TableBuilder::new(TableDef::clone(table));
        edit(&mut resolver, &mut builder)?;
        let op = builder.finish(&mut resolver)?;
        self.next_oid = resolver.next_oid;
        self.notices.append(&mut resolver.notices);
        match &op {
            SchemaOp::AlterTable(same) if same == table => Ok(()),
            op => state.apply(op),
        }
    }

    /// Checks that the statement has dropped no copy whose original remains.
    fn check_copies_remain(&self, state: &Propagation<'_>) -> SqlResult<()> {
        for table in state.ops.iter().filter_map(SchemaOp::new_definition) {
            let parent = table.partitioning.parent().and_then(|id| state.catalog.tables.get(id));
            let lost =
                table.partitioning.inherited.iter().find(|link| !has_object(table, link.oid));
            if let (Some(link), Some(parent), Some(before)) =
                (lost, parent, self.catalog.tables.get(table.id))
            {
                return Err(inherited_object_error(parent, before, *link));
            }
        }
        Ok(())
    }
}

impl Propagation<'_> {
    fn apply(&mut self, change: &SchemaOp) -> SqlResult<()> {
        self.catalog.check_names(change)?;
        self.catalog.apply(change);
        for op in change.ops() {
            let partitioned = op.new_definition().filter(|table| table.is_partitioned());
            let id = partitioned.map(|table| table.id).filter(|id| !self.pending.contains(id));
            self.pending.extend(id);
            let is_same = |earlier: &&mut SchemaOp| {
                op.relation().is_some() && earlier.relation() == op.relation()
            };
            match self.ops.iter_mut().find(is_same) {
                Some(earlier) => merge(earlier, op)?,
                None => self.ops.push(op.clone()),
            }
        }
        Ok(())
    }
}

/// Makes `earlier` also have the effect of `later`, a change of the same relation.
fn merge(earlier: &mut SchemaOp, later: &SchemaOp) -> SqlResult<()> {
    let is_new = matches!(earlier, SchemaOp::CreateTable(_));
    match (later.new_definition(), earlier.new_storage(), later.new_storage()) {
        (Some(_), Some(_), Some(_)) => {
            Err(SqlError::unsupported("a statement that rewrites a partition twice"))
        }
        (Some(table), storage, _)
            if is_new || storage.is_some() || matches!(later, SchemaOp::AlterTable(_)) =>
        {
            earlier.change_definitions(&|definition| *definition = table.clone());
            Ok(())
        }
        _ => {
            *earlier = later.clone();
            Ok(())
        }
    }
}

fn is_only(request: &DdlRequest) -> bool {
    match request {
        DdlRequest::AlterTable(request) => request.is_only,
        DdlRequest::CreateIndex(request) => request.is_only,
        _ => false,
    }
}

/// Returns the definition that makes the partitions of `new` ignore the indexes that a statement
/// with `ONLY` has added to it, and the triggers that it has enabled or disabled.
fn without_propagation(catalog: &Catalog, new: &TableRef) -> TableRef {
    let mut followed = TableDef::clone(new);
    if let Some(old) = catalog.tables.get(new.id) {
        followed.constraints.checks.clone_from(&old.constraints.checks);
        followed.constraints.foreign_keys.clone_from(&old.constraints.foreign_keys);
    }
    Arc::new(followed)
}

/// Returns the foreign keys that reference the rows of the partitions of `parent`.
fn referencing_keys(catalog: &Catalog, parent: &TableDef) -> Vec<(TableId, ConstraintId)> {
    let tables = parent.referencing_tables().into_iter().filter_map(|id| catalog.tables.get(id));
    let keys =
        tables.flat_map(|of| of.constraints.foreign_keys.iter().map(move |key| (of.id, key)));
    keys.filter(|(_, key)| parent.is_referenced_by(key))
        .map(|(table, key)| (table, key.id))
        .collect()
}

/// Records in `table` that it is the partition of `parent` for `bound`.
fn set_place(table: &mut TableDef, parent: &TableDef, bound: &PartitionBound) -> SqlResult<()> {
    if parent.partitioning.ancestors.len() >= DEPTH_MAX {
        let message = format!("partitions can be nested at most {DEPTH_MAX} levels deep");
        return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
    }
    let constraint = translate_columns(constraint_for(parent, bound)?, parent, table);
    table.partitioning.constraint = Some(constraint.to_bytes());
    table.partitioning.ancestors = [&[parent.id], &parent.partitioning.ancestors[..]].concat();
    Ok(())
}

/// Turns a detached partition into a table of its own.
fn release(table: &mut TableDef) {
    let place = &mut table.partitioning;
    table.constraints.triggers.retain(|trigger| place.source_of(trigger.oid).is_none());
    table.constraints.expiry.take_if(|expiry| expiry.is_inherited);
    (place.ancestors, place.constraint) = (Vec::new(), None);
    (place.inherited, place.referencing_keys) = (Vec::new(), Vec::new());
}
