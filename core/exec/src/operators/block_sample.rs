//! `TABLESAMPLE SYSTEM`, which selects blocks of consecutive rows. The rows in between are only
//! counted, which takes one step for each leaf of a B+tree.

use basalt_base::SqlResult;
use basalt_expr::Expr;
use basalt_expr::context::NoRow;
use basalt_plan::physical::{Access, TableScan};
use basalt_plan::selectivity::SAMPLE_BLOCKS;
use basalt_types::Datum;

use crate::ExecContext;

/// The number of rows in a block, which is about that of a page in PostgreSQL.
const BLOCK_ROWS: usize = 64;
/// The number of skipped rows that are charged as one that is read.
pub const SKIPPED_PER_ROW: usize = 32;
/// The number of rows that one batch skips at most.
const GAP_ROWS_MAX: usize = 256 * BLOCK_ROWS;

/// The state of a scan that reads a sample of its table's blocks.
pub struct BlockSample {
    /// The probability that a block is read.
    fraction: f64,
    /// The number of rows of the current block that remain to be read.
    pub unread: usize,
}

impl BlockSample {
    /// Returns the sample that `plan` asks for, and the rest of its filter. Returns `None` if it
    /// asks for none, or if the filter must select single rows because the scan cannot skip any.
    pub fn of(
        plan: &TableScan,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<(BlockSample, Expr)>> {
        let conditions = match &plan.filter {
            Some(Expr::And(conditions)) => &conditions[..],
            filter => filter.as_slice(),
        };
        let (Access::Full, [Expr::Call { function, args }, rest @ ..]) = (&plan.access, conditions)
        else {
            return Ok(None);
        };
        let (SAMPLE_BLOCKS, [percent]) = (&*function.name, &args[..]) else { return Ok(None) };
        if !percent.is_row_independent()
            || plan.claim_mode.is_some()
            || !context.reader.counts_exactly(&plan.table)
        {
            return Ok(None);
        }
        let Datum::Float8(percent) = percent.eval(&NoRow, &context.eval)? else { return Ok(None) };
        let sample = BlockSample { fraction: percent / 100.0, unread: 0 };
        Ok(Some((sample, Expr::and(rest.iter().cloned()))))
    }

    /// Draws the blocks after the current one, and returns the number of rows to skip. The next
    /// block is [unread](BlockSample::unread) if one of them was selected.
    pub fn next_gap(&mut self, context: &ExecContext<'_>) -> usize {
        let mut rng = context.eval.rng.borrow_mut();
        let is_selected = |_: &usize| (rng.next_u64() as f64) < self.fraction * u64::MAX as f64;
        let gap = (0..GAP_ROWS_MAX).step_by(BLOCK_ROWS).find(is_selected);
        self.unread = gap.map_or(0, |_| BLOCK_ROWS);
        gap.unwrap_or(GAP_ROWS_MAX)
    }
}
