//! Plans for point queries, which read one row by its full primary key.
//!
//! `SELECT a, b FROM t WHERE id = $1` needs no operators. The executor encodes the key, computes
//! the bucket, fetches the row, and sends columns `a` and `b` from the stored encoding.

use std::sync::Arc;

use basalt_expr::Expr;
use basalt_types::row::RowLayout;
use basalt_types::schema::{ColumnIndex, TableRef};
use basalt_types::{Datum, SqlType};

use super::physical::{Access, Physical, TableScan};

/// The plan of a query that reads one row by primary key.
#[derive(Clone, Debug, PartialEq)]
pub struct PointPlan {
    pub table: TableRef,
    pub layout: Arc<RowLayout>,
    /// The source of each primary key column's value.
    pub key: Vec<KeySlot>,
    /// The position in `key` of each distribution column. Empty for a global table.
    pub distribution_slots: Vec<usize>,
    /// The table columns to output.
    pub columns: Vec<ColumnIndex>,
}

/// The source and type of one key column's value.
#[derive(Clone, Debug, PartialEq)]
pub struct KeySlot {
    pub source: SlotSource,
    /// The type of the key column.
    pub ty: SqlType,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SlotSource {
    /// A statement parameter, where `$1` is 0. Subquery results are not available to point plans.
    Param(usize),
    Constant(Datum),
}

impl PointPlan {
    /// Returns a point plan if `plan` is an unfiltered lookup of one key made of constants and
    /// statement parameters. `params` is the number of statement parameters. Higher numbers refer
    /// to subquery results.
    pub fn from_physical(plan: &Physical, params: usize) -> Option<PointPlan> {
        let Physical::Scan(scan) = plan else { return None };
        let TableScan { access: Access::Get { keys }, filter: None, .. } = scan else {
            return None;
        };
        let [key] = keys.as_slice() else { return None };
        let types = scan.table.primary_key.iter().map(|c| scan.table.columns[usize::from(*c)].ty);
        let slots: Option<Vec<KeySlot>> =
            key.iter().zip(types).map(|(expr, ty)| slot(expr, ty, params)).collect();
        let position = |column| scan.table.primary_key.iter().position(|key| key == column);
        let distribution_slots =
            scan.table.distribution_columns().iter().map(position).collect::<Option<_>>()?;
        Some(PointPlan {
            table: scan.table.clone(),
            layout: scan.layout.clone(),
            key: slots?,
            distribution_slots,
            columns: scan.columns.clone(),
        })
    }
}

fn slot(expr: &Expr, ty: SqlType, params: usize) -> Option<KeySlot> {
    if expr.ty().element().is_some() && ty.element().is_none() {
        // An array stands for several keys.
        return None;
    }
    let source = match expr {
        Expr::Param { index, .. } if *index < params => SlotSource::Param(*index),
        Expr::Constant { value, .. } => SlotSource::Constant(value.clone()),
        _ => return None,
    };
    Some(KeySlot { source, ty })
}
