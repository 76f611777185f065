//! `tsquery`: a tree of operators over lexemes.
//!
//! | module | contents |
//! |---|---|
//! | `tree` | the tree and its text output |
//! | `syntax` | the parsers of the standard and the web search syntax |
//! | `codec` | the stored and the binary format |
//! | `rewrite` | `ts_rewrite` |

mod codec;
mod rewrite;
mod syntax;
mod tree;

pub use codec::sort_key;
pub use rewrite::rewrite;
pub(crate) use syntax::{Operand, parse_standard, parse_web_search};
pub use tree::{Binary, DISTANCE_MAX, Node, Operator, Query, Term};
