//! The columns that `UPDATE`, `DELETE` and `MERGE` need from their source.
//!
//! The binder gives the source all columns of the target and of the joined relations, including the
//! hidden columns of index expressions. A row that is older than such an index computes the
//! expression whenever its column is read. Replacing the unused columns with NULL lets the
//! optimizer prune them from the scans, and keeps the positions of the others.

use basalt_expr::Expr;
use basalt_plan::{Logical, MergeAction};
use basalt_types::schema::{IndexDef, TableDef};

use crate::bind::{BoundDelete, BoundMerge, BoundUpdate, Returning};

/// Removes the unused columns of the `FROM` clause from the source of `update`.
pub fn prune_update(update: &mut BoundUpdate) {
    let values = update.assignments.iter().flat_map(|(_, value)| value.columns());
    let used = values.chain(returned_columns(&update.returning));
    retain(&mut update.source, (0..update.table.columns.len()).chain(used));
}

/// Removes the unused columns from the source of `delete`. A procedural statement needs the whole
/// target row, which it compares with the stored one.
pub fn prune_delete(delete: &mut BoundDelete, is_procedural: bool) {
    let table = &*delete.table;
    // The executor reads a plain scan in encoded form, and then decodes only the keys.
    let needs_all = is_procedural || table.is_partitioned() || is_plain_scan(&delete.source);
    let target = (0..table.columns.len()).filter(|at| needs_all || is_needed_to_delete(table, *at));
    retain(&mut delete.source, target.chain(returned_columns(&delete.returning)));
}

/// Removes the unused columns of the `USING` clause from the source of `merge`.
pub fn prune_merge(merge: &mut BoundMerge) {
    let width = merge.table.columns.len();
    let mut used = Vec::from_iter(merge.target_offset..merge.target_offset + width);
    for clause in &merge.clauses {
        used.extend(clause.condition.iter().flat_map(Expr::columns));
        match &clause.action {
            MergeAction::Update(assignments) => {
                used.extend(assignments.iter().flat_map(|(_, value)| value.columns()));
            }
            MergeAction::Insert(values) => used.extend(values.iter().flat_map(Expr::columns)),
            MergeAction::Nothing | MergeAction::Delete => {}
        }
    }
    // In the input of `RETURNING`, the `USING` row follows the action and three target rows.
    used.extend(returned_columns(&merge.returning).filter_map(|at| at.checked_sub(1 + 3 * width)));
    retain(&mut merge.source, used);
}

fn returned_columns(returning: &Returning) -> impl Iterator<Item = usize> {
    returning.iter().flat_map(|clause| &clause.exprs).flat_map(Expr::columns)
}

fn is_plain_scan(plan: &Logical) -> bool {
    match plan {
        Logical::Filter { input, .. } | Logical::Project { input, .. } => is_plain_scan(input),
        plan => matches!(plan, Logical::Scan(_)),
    }
}

/// Returns whether the deletion of a row needs its column `at`. Storage finds the entries of local
/// indexes itself, so an index expression matters only in a unique or global index.
fn is_needed_to_delete(table: &TableDef, at: usize) -> bool {
    let entries = table.indexes.iter().flat_map(IndexDef::entry_columns);
    let mut keys = entries.chain(table.primary_key.iter().copied());
    let column = &table.columns[at];
    !column.hidden || column.generated.is_none() || keys.any(|key| usize::from(key) == at)
}

/// Replaces the columns of `source` that are not `used` with NULL.
fn retain(source: &mut Logical, used: impl IntoIterator<Item = usize>) {
    let types = source.types();
    let mut is_used = vec![false; types.len()];
    for at in used {
        is_used[at] = true;
    }
    if !is_used.contains(&false) {
        return;
    }
    let value = |at: usize| {
        if is_used[at] { Expr::column(at, types[at]) } else { Expr::null(types[at]) }
    };
    let input = Box::new(std::mem::replace(source, Logical::one_row()));
    *source = Logical::Project { input, exprs: (0..types.len()).map(value).collect() };
}
