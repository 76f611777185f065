//! Online schema changes: table rewrites and new unique or global indexes that let writers
//! continue.
//!
//! Such a change derives *copies* from the rows of a table: the rewritten table, and index tables.
//! They are private storage of the change's draft, as in a transaction block, so a failure at any
//! step leaves nothing behind. Writers know nothing of them, and pay only for the recording of the
//! keys that they write. The change follows those keys, as a bucket migration does:
//!
//! ```text
//!   copying       scan a batch of rows, store it, and catch up     writers continue
//!   catching up   replace the rows that have changed, repeatedly   writers continue
//!   waiting       for the open writers, while catching up          writers continue
//!   switching     lock, catch up once more, commit                 writers wait
//! ```
//!
//! Writers could maintain the copies instead. Each batch of the fill would then need a serializable
//! transaction, which takes about ten times the CPU time of a rewrite.
//!
//! | role | modules |
//! |---|---|
//! | the session's instance | [`table_copy`], [`copier`], [`local_key`], [`room`], [`switch`] |
//! | its recovery after a failover | [`participants`], [`patch_log`] |
//! | a replica set's leader | [`leader`], [`patch_admission`], [`basalt_shard::table_capture`] |

mod copier;
pub(super) mod leader;
mod local_key;
mod participants;
pub(super) mod patch_admission;
mod patch_log;
mod room;
mod source;
mod switch;
mod table_copy;
mod unique_keys;

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::format::FormatVersion;
use basalt_base::{IndexId, SqlError, SqlResult, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::{BackfillSpec, SchemaOp, lacking_column};
use basalt_exec::constraints::constraint_queries::{Constraint, ConstraintKind};
use basalt_exec::write::table_rewrite::TableRewrite;
use basalt_expr::function::Body;
use basalt_expr::index_expression::is_computable;
use basalt_expr::{Entry, Expr, Function, Volatility};
use basalt_plan::{Plan, Prepared};
use basalt_session::Call;
use basalt_types::function_def::FunctionVolatility;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::{IndexDef, TableDef, TableRef};

use self::copier::Copier;
use self::participants::{Participants, Storage};
use self::source::read_source;
pub use self::source::{Change, Switch};
use self::table_copy::TableCopy;
use super::message::SourceRequest;
use crate::context::state::InstanceHandle;
use crate::transactions::txn::locks::table_owners::Owners;

/// The first format in which replica sets serve the requests of an online change.
const FORMAT: FormatVersion = FormatVersion(5);

/// The work that an online change has done.
#[derive(Default)]
pub struct CopiedTables {
    /// The tables whose new storage and index tables are complete.
    pub tables: BTreeSet<TableId>,
    /// The unique indexes that all rows are known to satisfy.
    unique_indexes: BTreeSet<IndexId>,
    pub warnings: Vec<SqlError>,
}

impl CopiedTables {
    /// Returns whether `key` needs no further validation.
    pub fn has_checked(&self, key: &Constraint) -> bool {
        let ConstraintKind::Unique(index) = &key.kind else { return false };
        self.unique_indexes.contains(&index.id)
    }
}

/// Returns whether all replica sets serve the requests of an online change.
pub fn is_supported(instance: &InstanceHandle) -> bool {
    instance.borrow().replicas.cluster_format() >= FORMAT
}

/// Returns whether the statement `prepared`, whose `ops` change `catalog`, has work on existing
/// rows and can do it online.
pub fn is_possible(prepared: &Prepared, catalog: &Catalog, ops: &[SchemaOp]) -> bool {
    let Plan::Ddl(ddl, options) = &prepared.plan else { return false };
    // A plain `REINDEX` needs no room for a second copy, so an upgrade can always run it.
    if ddl.tag == "REINDEX" && !options.is_concurrent {
        return false;
    }
    let mut copied = BTreeSet::new();
    for op in ops {
        let old = op.relation().and_then(|id| catalog.databases.table(id));
        match (op, old) {
            (SchemaOp::Backfill(spec), Some(old)) if spec.copy.is_some() => {
                if !is_repeatable(catalog, old, spec) {
                    return false;
                }
                copied.insert(old.id);
            }
            // The rows are only checked for errors in the expressions of new indexes.
            (SchemaOp::Backfill(spec), Some(old)) if added_indexes(old, &spec.table).is_some() => {
                copied.insert(old.id);
            }
            (SchemaOp::Backfill(_), _) => return false,
            (SchemaOp::AlterTable(new), Some(old)) if only_needs_entries(old, new) => {
                copied.insert(old.id);
            }
            _ => {}
        }
    }
    let changes = ops.iter().filter(|op| op.relation().is_some_and(|id| copied.contains(&id)));
    !copied.is_empty() && changes.count() == copied.len()
}

/// Returns whether converting a row of `old` by `spec` always gives the same result. The rows to
/// delete from a copy are found by converting their old versions again.
fn is_repeatable(catalog: &Catalog, old: &TableRef, spec: &BackfillSpec) -> bool {
    // An expression treats every function of a user as volatile, whatever its declaration.
    let mut mark_immutable = |part: &mut Expr| {
        if let Expr::Call { function, .. } = part
            && matches!(function.body, Body::User(_))
            && let Some(def) = catalog.functions.by_oid(function.oid)
            && def.volatility == FunctionVolatility::Immutable
        {
            let marked =
                Function { volatility: Volatility::Immutable, ..Function::clone(function) };
            *function = Entry::Made(Arc::new(marked));
        }
    };
    let mut columns = Vec::new();
    for encoded in &spec.columns {
        let Ok(mut value) = Expr::from_bytes(encoded.clone()) else { return false };
        value.rewrite(&mut mark_immutable);
        columns.push(value);
    }
    let rewrite = TableRewrite::new(old, spec.table.clone(), columns, &spec.converted);
    spec.sequences.is_empty() && rewrite.is_ok_and(|rewrite| rewrite.is_repeatable())
}

/// Returns whether an event trigger has written to one of the tables of `locks` in the transaction
/// of `owners`. The copies would lack those rows, which are not committed.
pub async fn has_written_to(
    owners: Owners<'_>,
    locks: &[(TableRef, TableLockMode)],
) -> SqlResult<bool> {
    for (group, _) in owners.transaction.participants().into_iter().filter(|(_, wrote)| *wrote) {
        let tables = locks.iter().map(|(table, _)| table.id).collect();
        owners.transaction.next_attempt();
        if read_source(owners, group, SourceRequest::OwnWrites { tables }).await?.changed_keys > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the rows of `old` stay as they are in `new`, but need new index entries.
fn only_needs_entries(old: &TableDef, new: &TableDef) -> bool {
    added_indexes(old, new).is_some_and(|added| added.iter().any(IndexDef::has_entries))
        || only_makes_index_global(old, new)
}

/// Returns whether `new` differs from `old` only in that an existing index has become global.
fn only_makes_index_global(old: &TableDef, new: &TableDef) -> bool {
    let (indexes, global_indexes) = (old.indexes.clone(), old.global_indexes.clone());
    new.global_indexes.len() > old.global_indexes.len()
        && new.indexes.iter().map(|index| index.id).eq(old.indexes.iter().map(|index| index.id))
        && new.indexes.iter().all(|index| !index.is_invalid)
        && *old == TableDef { version: old.version, indexes, global_indexes, ..new.clone() }
}

/// Returns the new indexes of `new`, if it differs from `old` only in those and their expressions,
/// and storage can build them all.
fn added_indexes<'t>(old: &TableDef, new: &'t TableDef) -> Option<&'t [IndexDef]> {
    let added = new.indexes.strip_prefix(&old.indexes[..])?;
    let is_built_by_storage =
        |index: &IndexDef| index.exclusion.is_none() && lacking_column(old, new, index).is_none();
    let mut rest = TableDef {
        version: old.version,
        indexes: old.indexes.clone(),
        global_indexes: old.global_indexes.clone(),
        expression_format: old.expression_format,
        ..new.clone()
    };
    rest.columns.truncate(old.columns.len());
    let is_possible = !added.is_empty()
        && rest == *old
        && added.iter().all(is_built_by_storage)
        && new.columns[old.columns.len()..].iter().all(is_computable);
    is_possible.then_some(added)
}

/// Fills the copies that `change` needs, and returns with the locks of `switch`, which keep them
/// current until the commit.
///
/// # Errors
/// `53200` if there is no room for the copies, `23505` for a duplicate key, the first error that a
/// row causes, `55P03` after `lock_timeout`, or `40001` if the change must start over.
pub async fn run(
    owners: Owners<'_>,
    call: &Call<'_>,
    change: Change<'_>,
    switch: &Switch,
) -> SqlResult<CopiedTables> {
    basalt_runtime::sometimes!("schema: a table is copied while writers continue");
    let (mut copies, mut converted) = (Vec::new(), BTreeSet::new());
    for op in change.ops {
        let Some(old) = op.relation().and_then(|id| change.old_tables.get(&id)) else { continue };
        let is_copied = match op {
            SchemaOp::AlterTable(new) => only_needs_entries(old, new),
            _ => matches!(op, SchemaOp::Backfill(_)),
        };
        if let SchemaOp::Backfill(spec) = op
            && spec.converted.iter().any(|at| !spec.table.is_expression(*at))
        {
            converted.insert(old.id);
        }
        if is_copied {
            copies.push(TableCopy::plan(owners, change, old, op)?);
        }
    }
    let rows_total = room::check(owners, &copies).await?;
    let mut storage = Storage::default();
    for copy in &copies {
        copy.add_storage(&mut storage);
    }
    let participants = Participants::new(owners, call, switch, storage);
    let mut copier = Copier::new(participants, copies, rows_total);
    copier.copy_rows().await?;
    loop {
        switch::lock(&mut copier, &converted).await?;
        if copier.finish().await? {
            break;
        }
    }
    let mut copied = CopiedTables::default();
    for copy in copier.into_copies() {
        copied.tables.insert(copy.old.id);
        copied.unique_indexes.extend(copy.index_ids());
        copied.warnings.extend(copy.skew_warning());
    }
    Ok(copied)
}
