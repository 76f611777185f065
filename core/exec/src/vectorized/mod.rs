//! Batches of stored rows, a column at a time.
//!
//! ```text
//!   Reader::scan ──► FoundRows ──► Batch ──select──► Batch ──eval──► Vector
//!                    where they    all of them       those that      one value
//!                    are stored                      a filter keeps  for each row
//! ```
//! To go through rows one by one costs a value and a walk over the expression for each; here both are shared by a
//! thousand rows. Whoever uses this goes back to rows where a batch fails, and finds out which row it was.

mod batch;
mod eval;
#[cfg(test)]
mod tests;
mod vector;

pub use batch::{Batch, FoundRows, JoinedRows, RowCopies, try_vectorized};
pub use eval::{cannot_fail, condition_holds, eval, select};
pub use vector::{NO_ROW, Values, Vector, is_integral};
