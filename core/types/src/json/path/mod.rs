//! Paths of SQL/JSON, the type `jsonpath`: what `$.items[*] ? (@.price > 10).name` is made of.
//!
//! A value of the type is its canonical text, which PostgreSQL shows, too:
//!
//! ```text
//!   $.items[*]?(@.price>10).name         $."items"[*]?(@."price" > 10)."name"
//!   │└─┬──┘└┬┘└─────┬─────┘└─┬─┘
//!   Root, Key, AnyElement, Filter, Key   the item, and the steps behind it
//! ```
//!
//! Left out, and refused by name (0A000): `.datetime()`, `.keyvalue()`, the flag `x` of `like_regex`.

mod parse;
mod tree;

use basalt_base::SqlResult;

pub use parse::parse;
pub use tree::{Arithmetic, Comparison, Item, LEAVES, Method, Node, Path, Pattern, Step};

/// The canonical text of a path. Errors: 42601, 0A000, 54001.
pub fn canonical(text: &str) -> SqlResult<String> {
    Ok(parse(text)?.to_string())
}
