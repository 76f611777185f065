//! The values of index expressions in rows that are older than their index.
//!
//! An index expression or predicate is a hidden generated column, which every write stores.
//! Existing rows are not rewritten for a new index. They lack the column, and compute it whenever
//! it is read, with the same result on every replica.
//!
//! Storage cannot run user code, so an expression that calls a function which is not inlined is not
//! [computable](is_computable) there. Its index becomes valid only once every row stores it. Until
//! then it reads as NULL in the other rows.

use std::cell::Cell;
use std::sync::{Arc, OnceLock};

use basalt_base::SqlResult;
use basalt_types::interned::TypePins;
use basalt_types::row::ColumnGenerator;
use basalt_types::schema::{ColumnDef, ColumnIndex, IndexDef, TableDef};
use basalt_types::{Datum, RowLayout, RowRef};
use bytes::Bytes;

use crate::cast;
use crate::context::with_detached_context;
use crate::fold::is_immutable_operation;
use crate::operator::OperatorAction;
use crate::step_budget::STEPS_MAX;
use crate::tree::Expr;

/// The functions that are common in indexes and accept all arguments.
const TOTAL_FUNCTIONS: [&str; 6] =
    ["lower", "upper", "btrim", "md5", "jsonb_object_field", "jsonb_object_field_text"];

/// The evaluation steps that take about as long as adding a row to an index.
const STEPS_PER_ROW: u64 = 300;

thread_local! {
    /// The steps of all expressions that rows have computed on this thread. It wraps around.
    static GENERATED_STEPS: Cell<u64> = const { Cell::new(0) };
}

/// A measurement of the work of the expressions that rows compute. A loop over stored rows must add
/// it to their number, because one expression can cost as much as a million rows. The meter must
/// not be kept across a yield.
#[derive(Debug)]
pub struct ExpressionMeter {
    steps_at_start: u64,
}

impl ExpressionMeter {
    pub fn start() -> ExpressionMeter {
        ExpressionMeter { steps_at_start: GENERATED_STEPS.get() }
    }

    /// Returns the work since the start, as the number of rows that take equally long to index.
    pub fn rows(&self) -> usize {
        (GENERATED_STEPS.get().wrapping_sub(self.steps_at_start) / STEPS_PER_ROW) as usize
    }
}

/// Returns the layout of stored rows that have `columns` and the schema `version`.
pub fn row_layout(columns: &[ColumnDef], version: u16) -> RowLayout {
    let mut layout = RowLayout::new(columns, version);
    for (at, column) in columns.iter().enumerate().filter(|(_, column)| column.hidden) {
        if let Some(encoded) = column.generated.clone() {
            layout
                .set_generator(at, Arc::new(IndexExpression { encoded, decoded: OnceLock::new() }));
        }
    }
    layout
}

/// Returns whether rows may lack the hidden `column` while its index is valid.
pub fn is_computable(column: &ColumnDef) -> bool {
    column.hidden && column.generated.clone().and_then(decode_computable).is_some()
}

/// Returns a column of `index` that some rows of `table` may lack although it is not
/// [computable](is_computable), or `None` if there is none.
pub fn unfilled_column(table: &TableDef, index: &IndexDef) -> Option<ColumnIndex> {
    index.columns.iter().map(|key| key.column).find(|at| {
        table.is_unchecked_expression(*at) && !is_computable(&table.columns[usize::from(*at)])
    })
}

/// Decodes an expression, unless it needs a session or user code. The body of an inlined function
/// is part of the expression, so it needs neither. The binder admits only the casts that PostgreSQL
/// declares immutable. Those that settings affect all the same use the default settings here.
fn decode_computable(encoded: Bytes) -> Option<Expr> {
    let value = Expr::from_bytes(encoded).ok()?;
    let mut is_computable = true;
    value.walk(&mut |node| {
        is_computable &= is_immutable_operation(node)
            || matches!(
                node,
                Expr::Constant { .. }
                    | Expr::Column { .. }
                    | Expr::CaseOperand { .. }
                    | Expr::Cast { .. }
            );
    });
    is_computable.then_some(value)
}

/// Returns whether the hidden `column` [is computable](is_computable) without an error in any row.
/// Rows then need no check, including those that are written without the column while it is added.
pub fn is_always_computable(column: &ColumnDef) -> bool {
    let value = column.generated.clone().and_then(|encoded| Expr::from_bytes(encoded).ok());
    let Some(value) = value.filter(|_| is_computable(column)) else { return false };
    let mut is_total = true;
    value.fold().walk(&mut |node| {
        is_total &= match node {
            Expr::Constant { .. }
            | Expr::Column { .. }
            | Expr::Compare { .. }
            | Expr::And(_)
            | Expr::Or(_)
            | Expr::Not(_)
            | Expr::IsNull { .. }
            | Expr::IsTruth { .. }
            | Expr::IsDistinct { .. }
            | Expr::InList { .. }
            | Expr::Coalesce { .. }
            | Expr::Collate { .. }
            | Expr::AnyArray { op: OperatorAction::Compare(_), .. } => true,
            Expr::Cast { input, ty, typmod: -1, .. } => cast::is_relabel(input.ty(), *ty),
            Expr::Call { function, .. } => TOTAL_FUNCTIONS.contains(&&*function.name),
            _ => false,
        };
    });
    is_total
}

/// An expression that is decoded when a row first lacks its value, and is `None` if it is not
/// computable. A replica may evaluate it after the catalog has lost the types that it mentions.
#[derive(Debug)]
struct IndexExpression {
    encoded: Bytes,
    decoded: OnceLock<Option<(Expr, TypePins)>>,
}

impl ColumnGenerator for IndexExpression {
    fn generate(&self, row: RowRef<'_>) -> SqlResult<Datum> {
        basalt_runtime::sometimes!("row: an index expression is computed on read");
        let decode = || {
            let (value, mut pins) = (decode_computable(self.encoded.clone())?, TypePins::default());
            value.walk(&mut |part| pins.pin_type(part.ty()));
            Some((value.fold(), pins))
        };
        let Some((value, _)) = self.decoded.get_or_init(decode) else { return Ok(Datum::Null) };
        with_detached_context(STEPS_MAX, |context| {
            let result = value.eval(&row, context);
            GENERATED_STEPS.set(GENERATED_STEPS.get().wrapping_add(context.budget.spent()));
            result
        })
    }
}
