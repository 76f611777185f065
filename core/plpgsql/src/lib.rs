//! PL/pgSQL, PostgreSQL's procedural language (PostgreSQL manual, chapter 43).
//!
//! A routine's body is parsed once into a [`Program`], which is a tree of statements over numbered
//! variables. Embedded SQL stays text until it first runs, because it may depend on the schema
//! changes of earlier statements and on the fields of records. It is then planned with its
//! variables as parameters:
//!
//! ```text
//!   UPDATE account SET balance = balance - amount WHERE id = r.id
//!   USING VARIABLES f (amount, "r.id") CONFLICT ERROR UPDATE account SET …       $1, $2
//! ```
//!
//! An expression that reads no table is evaluated directly, without running a statement. SQL
//! functions that cannot be inlined into their callers become programs too.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | `parser`, `ast` | from the text of a body to a [`Program`] |
//! | `interpreter`, `value`, `large_values` | running a program, and the memory of its variables |
//! | `sql_runner`, `trace` | the database as a program sees it, and the call stack of errors |
//! | `conditions` | the names of SQLSTATEs |
//!
//! # Invariants
//!
//! - A program holds no execution state, so sessions and recursive calls share it.
//! - Every statement and every iteration of a loop is charged to the SQL runner, which can suspend
//!   or cancel the routine.
//! - The parser limits nesting, which bounds the interpreter's recursion within one call.
//!
//! # Boundaries
//!
//! This crate must not know how statements are planned, where they run, or how transactions commit.

mod ast;
mod conditions;
mod interpreter;
mod large_values;
mod parser;
mod sql_runner;
mod trace;
mod value;

pub use ast::Program;
pub use interpreter::{FunctionCall, Returned};
pub use sql_runner::{
    BatchOutcome, BatchedRows, Fetched, OpenCursor, RoutineRunner, TransactionEnd,
};
pub use trace::Trace;
