//! The SQL front end, which turns statement text into a plan.
//!
//! 1. The parser produces a [syntax tree](basalt_ast).
//! 2. The binder resolves names and types against the catalog and produces a logical plan.
//! 3. The optimizer rewrites it into a cheaper, equivalent logical plan.
//! 4. Lowering produces a physical plan, or a `PointPlan` for a single-row lookup by primary key.
//!
//! [`prepare()`] performs steps 2 to 4, and the plan cache stores its result. The executor runs the
//! plan, and the `explain` module formats it.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`bind`], `system_relation` | name and type resolution |
//! | `optimizer` | rewrites of logical plans, and the search by cost |
//! | `prepare` | the entry point, which binds, optimizes and lowers a statement |
//! | `write_source` | the columns that a write needs from its source |
//! | `parts`, `lazy`, `lifting` | the division of statements that run user code, and of the queries of cursors |
//! | [`cache`] | the per-instance plan cache |
//!
//! # Invariants
//!
//! - Planning is deterministic and changes neither rows nor the catalog.
//! - Every optimizer rule preserves the result of the statement.
//! - A plan records the tables that it accesses, so that privileges can be checked when a cached
//!   plan is executed.
//!
//! # Boundaries
//!
//! This crate must not know about the executor, storage or which replica set owns a bucket. It sees
//! the schema and statistics only through [`basalt_plan::catalog`].

pub mod bind;
pub mod cache;
mod lazy;
mod lifting;
mod optimizer;
mod parts;
mod prepare;
mod reserved_params;
pub mod row_identifier;
mod system_relation;
mod trigger_use;
mod write_source;

pub use bind::BindContext;
pub use optimizer::join_order::pairs::connected_pairs;
pub use prepare::{prepare, prepare_oversized, with_canonical_literals};
pub use system_relation::built_in_relation;
