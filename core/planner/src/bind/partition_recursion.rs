//! Extends statements on a partitioned table to its partitions.

use std::collections::BTreeSet;
use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_catalog::ddl::descendants;
use basalt_catalog::ddl::partition_bounds::{
    partition_constraint, partition_keys, same_column, translate_columns,
};
use basalt_expr::Expr;
use basalt_expr::tree::CaseArm;
use basalt_plan::Logical;
use basalt_plan::partition::Routing;
use basalt_types::schema::{ColumnIndex, TableDef, TableRef};
use basalt_types::{Datum, SqlType};

use super::Binder;
use super::dml::DmlKind;
use super::dml::trigger::may_change_any_column;

impl Binder<'_> {
    /// Returns all partitions below `table`, each before its own partitions.
    pub(super) fn descendants(&self, table: &TableDef) -> Vec<TableRef> {
        descendants(table, &|id| self.context.catalog.table(id))
    }

    /// Returns the partitions below `table` that store rows.
    pub(super) fn leaves(&self, table: &TableDef) -> Vec<TableRef> {
        let mut all = self.descendants(table);
        all.retain(|partition| !partition.is_partitioned());
        all
    }

    /// Returns the routings of the partitioned tables whose rows the statement changes.
    pub fn routings(&self) -> SqlResult<Vec<Arc<Routing>>> {
        let mut routings: Vec<Arc<Routing>> = Vec::new();
        for (table, _) in &self.changes {
            if routings.iter().all(|known| known.table().id != table.id) {
                routings.extend(Routing::of(table, self.context.catalog)?);
            }
        }
        Ok(routings)
    }

    /// Returns the changes of the leaves of `table` that make up its `change`. An update that can
    /// move a row also deletes and inserts.
    pub(super) fn leaf_changes(
        &mut self,
        table: &TableDef,
        change: &DmlKind,
    ) -> Vec<(TableRef, DmlKind)> {
        let (leaves, mut changes) = (self.leaves(table), Vec::new());
        let may_move = match change {
            DmlKind::Update(columns) => {
                self.assigns_partition_key(table, columns)
                    || leaves.iter().any(|of| may_change_any_column(of))
            }
            DmlKind::Truncate => return changes,
            DmlKind::Insert | DmlKind::Delete => false,
        };
        for leaf in leaves {
            self.access.relations.definitions.push(leaf.version);
            let own = match change {
                DmlKind::Update(columns) => {
                    let visible =
                        columns.iter().filter(|at| !table.columns[usize::from(**at)].hidden);
                    let assigned = visible.map(|at| same_column(table, *at, &leaf));
                    DmlKind::Update(
                        assigned.chain(super::dml::update::generated_columns(&leaf)).collect(),
                    )
                }
                other => other.clone(),
            };
            let moves = [DmlKind::Insert, DmlKind::Delete].into_iter().filter(|_| may_move);
            changes.extend([own].into_iter().chain(moves).map(|kind| (leaf.clone(), kind)));
        }
        changes
    }

    /// Returns whether a partition key of `table`, or of a partition below it, reads one of
    /// `columns`.
    pub(super) fn assigns_partition_key(
        &self,
        table: &TableDef,
        columns: &BTreeSet<ColumnIndex>,
    ) -> bool {
        let reads = |level: &TableDef| {
            let keys = partition_keys(level).unwrap_or_default();
            let mut read = keys.iter().flat_map(Expr::columns);
            read.any(|at| columns.contains(&same_column(level, at as ColumnIndex, table)))
        };
        reads(table) || self.descendants(table).iter().any(|level| reads(level))
    }

    /// Returns the `tableoid` of a row of the partitioned `table`, over its columns. The row's key
    /// determines it, so scans need no column for it.
    pub(super) fn leaf_oid(&self, table: &TableDef) -> SqlResult<Expr> {
        let mut arms = Vec::new();
        for leaf in self.leaves(table) {
            let when = partition_constraint(&leaf)?.map(|own| translate_columns(own, &leaf, table));
            let then = Expr::constant(Datum::Oid(leaf.id.0), SqlType::Oid);
            arms.extend(when.map(|when| CaseArm { when, then }));
        }
        let case = |arms| Expr::Case { operand: None, arms, otherwise: None, ty: SqlType::Oid };
        Ok(if arms.is_empty() { Expr::null(SqlType::Oid) } else { case(arms) })
    }
}

/// Returns `rows`, a scan of `table`, or none of its rows if `ONLY` excludes its partitions.
pub(super) fn own_rows(rows: Logical, table: &TableDef, is_only: bool) -> Logical {
    match is_only && table.is_partitioned() {
        true => Logical::Filter { input: Box::new(rows), conditions: vec![Expr::bool(false)] },
        false => rows,
    }
}
