//! Typed expressions, and the tables of built-in operators, functions, casts and aggregates.
//!
//! The binder turns parsed SQL into an [`Expr`] through [`ExprBuilder`]. The builder resolves names
//! by PostgreSQL's type conversion rules (chapter 10 of its manual), inserts implicit casts, and
//! infers the types of untyped literals and parameters. The resulting tree is fully typed, so
//! [`Expr::eval`] evaluates it over a row without any further resolution.
//!
//! ```text
//!   price * 2 > $1          price is numeric, $1 untyped
//!
//!   Compare Gt numeric
//!   ├── Call numeric_mul
//!   │   ├── Column 3 : numeric
//!   │   └── Constant 2 : numeric      the literal 2 was integer; the cast is folded
//!   └── Param 0 : numeric             $1 took the type of the other side
//! ```
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`tree`], `table_entry` | [`Expr`], its type, tree traversal, and the functions that it calls |
//! | [`typecheck`], [`overload`] | type checking with [`ExprBuilder`], and overload resolution |
//! | [`function`], `functions`, [`operator`], [`cast`] | `pg_proc`, `pg_operator` and `pg_cast` |
//! | [`foreign_key_types`] | the type in which a foreign key compares two columns |
//! | [`aggregate`], `statistics`, `polymorphic_aggregates`, [`window`] | aggregate and window functions |
//! | [`hidden_key`] | the keys of rows in tables without a primary key |
//! | [`index_expression`] | the values of index expressions in rows older than their index |
//! | [`like`], [`regex`], `query_cache` | pattern matching, and parsed text search queries |
//! | [`context`] | the inputs of evaluation: [`EvalContext`] and [`ColumnSource`] |
//! | [`eval`], [`step_budget`] | evaluation, and the step budget that bounds it |
//! | [`fold`], `volatility` | constant folding and volatility analysis |
//! | [`codec`], [`deparse`], [`expansion`] | binary encoding, and conversion back to SQL text |
//!
//! # Invariants
//!
//! - Every expression is fully typed when it is built.
//! - Evaluation is deterministic: the time, the user and all randomness come from the context.
//! - The depth of an expression and the work of one evaluation are bounded.
//!
//! # Boundaries
//!
//! This crate must not know about syntax trees, plans or where a row comes from. Functions reach
//! the catalog and the session only through the traits in [`context`].

pub mod aggregate;
mod array_search;
pub mod cast;
pub mod changed_results;
pub mod codec;
pub mod context;
pub mod deparse;
pub mod eval;
pub mod expansion;
pub mod fold;
pub mod foreign_key_types;
pub mod function;
mod functions;
pub mod held_values;
pub mod hidden_key;
pub mod index_expression;
pub mod like;
pub mod operator;
pub mod overload;
mod polymorphic_aggregates;
mod query_cache;
pub mod regex;
mod session_use;
mod statistical_aggregates;
pub mod step_budget;
mod style_changes;
mod table_entry;
pub mod tree;
pub mod typecheck;
pub mod user_function;
mod volatility;
pub mod window;

pub use functions::later_versions::{IS_VALID_INPUT, SORT_ARRAY};
pub use functions::record_sets::row_type;

pub use aggregate::Aggregate;
pub use aggregate::accumulator::Accumulator;
pub use cast::CastContext;
pub use context::{CatalogFunctions, ColumnSource, EvalContext, ParamFailure, SessionValues};
pub use function::{Function, Volatility};
pub use functions::collated_case::CaseRules;
pub use functions::domain::{DOMAIN_CHECK, violation as domain_violation};
pub use functions::extensions::strategies as extension_strategies;
pub use functions::hash::{is_partition_hashable, partition_hash};
pub use functions::json::standard::{DATETIME_VARIABLE, options as json_query_options};
pub use functions::system_columns::{HIDDEN_KEY, ROW_IDENTIFIER};
pub use operator::Operator;
pub use session_use::{SessionUse, reads_connection};
pub use style_changes::StyleChanges;
pub use table_entry::Entry;
pub use tree::{CaseArm, CompareOp, Expr};
pub use typecheck::{ExprBuilder, ParamTypes};

/// The name of the function that constructs a value of a user-defined range type. Its arguments are
/// a NULL of that type, followed by those of the constructor.
pub const RANGE_CONSTRUCTOR: &str = "basalt_range";
