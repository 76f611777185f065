//! The SQL front end, which turns statement text into a plan.
//!
//! 1. The parser produces a syntax tree, using sqlparser and our own grammar extensions.
//! 2. The binder resolves names and types against the catalog and produces a logical plan.
//! 3. The optimizer rewrites it into a cheaper, equivalent logical plan.
//! 4. Lowering produces a physical plan, or a `PointPlan` for a single-row lookup by primary key.
//!
//! [`prepare()`] performs steps 2 to 4, and the plan cache stores its result. The executor runs the
//! plan, and the `explain` module formats it.

pub mod bind;
pub mod cache;
mod optimizer;
mod prepare;
mod system_relation;

pub use bind::BindContext;
pub use prepare::prepare;
pub use system_relation::built_in_relation;
