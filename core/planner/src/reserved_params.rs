//! The ranges of parameter indexes that the binder reserves.

/// The first parameter index reserved during binding for the results of uncorrelated subqueries.
/// The statement's own parameters have lower indexes. The planner later renumbers the reserved ones
/// to follow them.
pub const SUBQUERY_PARAM: usize = 1 << 20;

/// The first parameter index reserved for correlated parameters, which pass an outer column into a
/// subquery. This range follows that of [`SUBQUERY_PARAM`].
pub const OUTER_PARAM: usize = 1 << 21;
