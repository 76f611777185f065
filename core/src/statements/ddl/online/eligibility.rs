//! The choice between an online change and one that blocks writers.

use std::collections::BTreeSet;

use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{SchemaOp, lacking_column};
use basalt_expr::index_expression::is_computable;
use basalt_plan::{Plan, Prepared};
use basalt_types::schema::{ColumnDef, IndexDef, TableDef};

/// The work that the change of one table has with its existing rows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RowWork {
    /// A rewrite, a new type or an index, which makes the statement run online.
    Online,
    /// The check of a new constraint, which runs online if the rest of the statement does.
    Check,
    /// Work that cannot follow concurrent writes, such as the check of a partition's bound.
    Blocking,
}

/// Returns whether the statement `prepared`, whose `ops` change `catalog`, has work on existing
/// rows and can do it online.
pub fn is_possible(prepared: &Prepared, catalog: &Catalog, ops: &[SchemaOp]) -> bool {
    let Plan::Ddl(ddl, options) = &prepared.plan else { return false };
    // A plain `REINDEX` needs no room for a second copy, so an upgrade can always run it.
    if ddl.tag == "REINDEX" && !options.is_concurrent {
        return false;
    }
    let (mut copied, mut is_wanted) = (BTreeSet::new(), false);
    for op in ops {
        let Some(old) = op.relation().and_then(|id| catalog.databases.table(id)) else { continue };
        match row_work(old, op) {
            None => {}
            Some(RowWork::Blocking) => return false,
            Some(work) => {
                is_wanted |= work == RowWork::Online;
                copied.insert(old.id);
            }
        }
    }
    let changes = ops.iter().filter(|op| op.relation().is_some_and(|id| copied.contains(&id)));
    is_wanted && changes.count() == copied.len()
}

/// Returns the work of `op` with the rows of the table `old`, or `None` if it leaves them alone.
pub fn row_work(old: &TableDef, op: &SchemaOp) -> Option<RowWork> {
    let (new, checks_rows) = match op {
        SchemaOp::Backfill(spec) if spec.copy.is_some() => return Some(RowWork::Online),
        SchemaOp::Backfill(spec) => (&*spec.table, true),
        SchemaOp::AlterTable(new) => (&**new, false),
        _ => return None,
    };
    // The rows are checked for errors in the expressions of any new index.
    let needs_rows =
        |index: &IndexDef| checks_rows || index.has_entries() || index.exclusion.is_some();
    let builds_index = added_indexes(old, new).any(needs_rows) || only_makes_index_global(old, new);
    if !checks_rows && !builds_index {
        None
    } else if !can_extend(old, new) {
        Some(RowWork::Blocking)
    } else if builds_index || has_new_type(old, new) {
        Some(RowWork::Online)
    } else {
        Some(RowWork::Check)
    }
}

/// Returns the indexes that `new` has and `old` lacks.
pub fn added_indexes<'t>(
    old: &'t TableDef,
    new: &'t TableDef,
) -> impl Iterator<Item = &'t IndexDef> {
    new.indexes.iter().filter(|index| !old.has_index(index.id))
}

/// Returns whether `new` differs from `old` only in that an existing index has become global.
fn only_makes_index_global(old: &TableDef, new: &TableDef) -> bool {
    let (indexes, global_indexes) = (old.indexes.clone(), old.global_indexes.clone());
    new.global_indexes.len() > old.global_indexes.len()
        && new.indexes.iter().map(|index| index.id).eq(old.indexes.iter().map(|index| index.id))
        && new.indexes.iter().all(|index| !index.is_invalid)
        && *old == TableDef { version: old.version, indexes, global_indexes, ..new.clone() }
}

/// Returns whether a column of `old` has another type or domain in `new`.
fn has_new_type(old: &TableDef, new: &TableDef) -> bool {
    let type_of = |def: &ColumnDef| (def.ty, def.typmod, def.domain.as_ref().map(|of| of.oid));
    let mut pairs = old.columns.iter().zip(&new.columns);
    pairs.any(|(before, after)| !after.is_dropped && type_of(before) != type_of(after))
}

/// Returns whether storage can add the new columns and indexes of `new` to `old`, under which
/// writers continue.
fn can_extend(old: &TableDef, new: &TableDef) -> bool {
    let Some(added) = new.columns.get(old.columns.len()..) else { return false };
    let has_same_values = |at: usize| {
        let after = &new.columns[at];
        old.columns
            .get(at)
            .is_none_or(|def| (def.ty, &def.generated) == (after.ty, &after.generated))
    };
    let is_built_by_storage = |index: &IndexDef| {
        lacking_column(old, new, index).is_none()
            && index.columns.iter().all(|key| has_same_values(key.column.into()))
    };
    new.partitioning.ancestors == old.partitioning.ancestors
        && new.partitioning.constraint == old.partitioning.constraint
        && added.iter().all(|column| column.generated.is_none() || is_computable(column))
        && added_indexes(old, new).all(is_built_by_storage)
}
