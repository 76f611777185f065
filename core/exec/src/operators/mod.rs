//! The implementations of the [operator interface](crate::operator): scans, joins, aggregation,
//! sorting, windows, subqueries and row locking.

pub(super) mod adaptive_sort;
pub(super) mod aggregate;
pub(super) mod append;
pub(super) mod apply;
mod block_sample;
pub(super) mod count_star;
pub(super) mod cte;
pub(super) mod cursor_locks;
pub(super) mod distinct;
pub(super) mod gate;
pub mod hash_table;
pub(super) mod interleaving;
pub(super) mod join;
mod key_ranges;
pub(super) mod lock_rows;
pub(super) mod mark_join;
pub mod nearest;
pub(super) mod ordered;
pub(super) mod project_set;
pub(super) mod recursive_cte;
mod row_input;
pub(super) mod scan;
pub(super) mod series_scan;
pub(super) mod set_op;
pub(super) mod simple;
pub(super) mod sort;
pub(super) mod subplan;
pub(super) mod subquery;
pub(super) mod vectorized_plan;
pub(super) mod virtual_scan;
pub(super) mod window;
