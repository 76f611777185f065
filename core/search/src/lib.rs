//! Full-text search as PostgreSQL 15 defines it (manual, chapter 12), and the algorithms of the
//! extensions `pg_trgm`, `hstore` and `unaccent`.
//!
//! ```text
//!   "The fat rats" ─ parser ─► tokens ─ dictionary ─► lexemes ─► 'fat':2 'rat':3    tsvector
//!   "fat & rats"   ─ query syntax, and the same two steps ─────► 'fat' & 'rat'      tsquery
//! ```
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`vector`], [`query`] | the types `tsvector` and `tsquery`, with their formats |
//! | [`parser`], [`dictionary`] | the default parser, and the built-in dictionaries and configurations |
//! | [`analyze`] | conversion of text to vectors and queries |
//! | [`matching`], [`rank`], [`headline`] | the `@@` operator, ranking and highlighting |
//! | [`trigram`], [`hstore`], [`unaccent`] | the extensions |
//!
//! # Invariants
//!
//! - Lexemes and trigrams are stored in rows and indexes, so the result for a given text must not
//!   change. The stemmers and the stop words are therefore pinned to exact versions.
//! - No input causes a panic or deep recursion, and work that can grow faster than the input is
//!   charged to a [`Budget`].
//!
//! # Boundaries
//!
//! This crate depends on no other crate of Basalt. It knows neither SQL values nor indexes.

pub mod analyze;
mod characters;
pub mod dictionary;
mod error;
pub mod headline;
mod headline_options;
pub mod hstore;
mod literal;
pub mod matching;
pub mod parser;
pub mod query;
pub mod rank;
pub mod trigram;
pub mod unaccent;
pub mod vector;
mod wire;

#[cfg(test)]
mod tests;

pub use characters::{is_combining_mark, lowercase, lowercase_char, uppercase_char};
pub use error::{Budget, Error, Result};
