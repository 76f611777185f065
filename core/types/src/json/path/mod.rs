//! The `jsonpath` type: parsing and formatting of SQL/JSON paths such as
//! `$.items[*] ? (@.price > 10).name`.
//!
//! A value is stored as its canonical text, which matches PostgreSQL's output:
//!
//! ```text
//!   $.items[*]?(@.price>10).name         $."items"[*]?(@."price" > 10)."name"
//!   │└─┬──┘└┬┘└─────┬─────┘└─┬─┘
//!   Root, Key, AnyElement, Filter, Key   an item followed by its steps
//! ```
//!
//! The `x` flag of `like_regex` is not supported (0A000).

mod parse;
mod tree;

use basalt_base::SqlResult;

pub use parse::parse;
pub use tree::{Arithmetic, Comparison, Item, LAST_LEVEL, Method, Node, Path, Pattern, Step};

/// Parses a `jsonpath` expression and returns its canonical text. Fails with the error from
/// [`parse()`] if the path is invalid, unsupported or too large.
pub fn canonical(text: &str) -> SqlResult<String> {
    Ok(parse(text)?.to_string())
}
