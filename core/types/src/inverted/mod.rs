//! Inverted (GIN) indexes, which list each row under several terms.
//!
//! ```text
//!   row 7: 'fat':2 'rat':3      terms  fat → 7        @@ 'rat & !dog'  →  rat        →  7, 9
//!   row 9: 'rat':1                     rat → 7, 9     @@ 'fat | cat'   →  fat or cat →  7
//! ```
//!
//! An [`OperatorClass`] converts a stored value to its terms, and a search condition to a
//! [`TermQuery`]. The query selects every row that satisfies the condition, but may select others
//! too, so the caller must recheck the condition unless the query [is exact](Strategy::is_exact).

mod class;
mod codes;
mod json_path;
mod query;
mod search;
mod term;
mod tokens;

#[cfg(test)]
mod tests;

pub use class::{COLUMNS_MAX, InvertedIndex, InvertedMethod, OperatorClass};
pub use codes::{CODE_TERM, split_code};
pub use query::{TermQuery, TermSearch};
pub use search::Strategy;
pub use term::split_key;
pub use tokens::InvertedColumn;
pub(crate) use tokens::{key_token, tagged};
