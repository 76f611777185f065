//! Vectorized execution: processes batches of stored rows one column at a time.
//!
//! ```text
//!   Reader::scan ──► ScannedRows ──► Batch ──select──► Batch ──eval──► Vector
//!                    borrowed from   all rows          rows that       one value
//!                    storage                           pass a filter   per row
//! ```
//!
//! Row-at-a-time execution builds a `Datum` and walks the expression tree for every row. A batch
//! amortizes those costs over about a thousand rows. If evaluating a batch fails, the caller falls
//! back to row-at-a-time execution to find the offending row.

mod batch;
mod eval;
pub mod key_filter;
mod vector;

pub use batch::{BATCH_ROWS_MIN, Batch, JoinedRows, RowCopies, ScannedRows, try_vectorized};
pub use eval::{cannot_fail, condition_holds, eval, project, select};
pub use vector::{NO_ROW, Values, Vector, filter_values, is_integral, true_positions};
