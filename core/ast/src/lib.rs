//! The syntax tree of queries, DML statements, expressions and type names.
//!
//! ```text
//!   text ── parser ──► tree ── binder ──► plan
//!     ▲                 │
//!     └──── Display ────┘
//! ```
//!
//! The tree has only PostgreSQL's syntax, and one form for spellings with the same meaning. For
//! example, `CAST('1' AS int)`, `'1'::integer` and `int '1'` give the same tree, as do `LIMIT 1`
//! and `FETCH FIRST ROW ONLY`. Parentheses are kept, because they can change the meaning of a name,
//! as in `(a).b`. The model is the raw parse tree of PostgreSQL (`gram.y` and `parsenodes.h`).
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | `name` | identifiers, qualified names and their positions in the text |
//! | `tree` | the nodes |
//! | `json` | the methods and the text of the SQL/JSON nodes |
//! | `print`, `writer` | conversion of a node to SQL text, and the layout of that text |
//! | `walk` | traversal of a tree |
//! | `stored` | the encoding of a [`Definition`], and the traversal that changes one |
//!
//! # Invariants
//!
//! - Printing a parsed tree and parsing the text gives an equal tree. The parser's tests check
//!   this.
//! - A parsed tree nests at most [`DEPTH_MAX`] levels, so recursive code can traverse, clone and
//!   drop it.
//! - A decoded tree has a bounded depth too, and the shape that the parser guarantees.
//! - A name is either as written or resolved: see [`QualifiedName::oid`] and [`Referent`].
//! - Names are case-folded and truncated, as the catalog stores them.
//!
//! # Boundaries
//!
//! This crate must not know about the parser or the catalog.

mod balanced;
mod json;
mod name;
mod print;
mod stored;
mod tree;
mod walk;
mod writer;

pub use balanced::balanced;
pub use name::{CATALOG_SCHEMA, Ident, QualifiedName, Referent, Span};
pub use stored::{Definition, NodeMut, Visit};
pub use tree::*;
pub use walk::Node;
