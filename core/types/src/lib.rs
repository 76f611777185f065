//! SQL types and values, with their text, binary, row and key formats, and the definitions of
//! schema objects.
//!
//! # Modules
//!
//! | module | contents |
//! |---|---|
//! | [`sql_type`], [`typmod`], [`datum`] | SQL types, type modifiers and in-memory values |
//! | [`numeric`], [`float`], [`datetime`], [`inet`] | numbers, dates, times and addresses |
//! | [`byte_codec`], [`bit_string`], [`lsn`], [`macaddr`], [`money`], [`point`] | other built-in types, whose values are byte strings |
//! | [`array`], [`array_text`], [`range`], [`range_format`], [`json`] | arrays, ranges and JSON |
//! | [`text_search`], [`extension`] | the types and settings of text search, and the extensions |
//! | [`user_type`], [`enum_type`], [`composite`], [`record`] | user-defined types and row values |
//! | [`interned`] | the lifetimes of the definitions to which those types refer |
//! | [`collation`] | the sort order of strings |
//! | [`text_format`], [`binary_format`], [`format_settings`] | input and output formats |
//! | [`compare`], [`memcomparable`] | value ordering and order-preserving keys |
//! | [`row`], [`row_write`], `datum_codec` | the encodings of rows, row writes and single values |
//! | [`write_block`] | lists of row writes that are read in place |
//! | [`key_decoder`] | the reconstruction of rows from index keys |
//! | [`byte_arena`] | shared allocations for the keys and rows of many writes |
//! | [`bucket`] | the hash that maps a row to its bucket |
//! | [`schema`], `schema_codec` | table definitions and their encoding |
//! | [`inverted`] | the terms and queries of inverted indexes |
//! | [`global_index`] | the hidden tables that enforce and search keys across buckets |
//! | [`stored_key`] | the key of a table whose primary key lacks a distribution column |
//! | [`sequence`], [`function_def`], [`object_kind`] | other schema objects |
//! | [`tid`] | the identifiers of rows |
//! | [`stored_name`] | references to objects in generated SQL text |
//! | [`stored_tree`] | the encoded syntax tree of a view, default or condition, with its dependencies |
//! | [`identifier`], [`lock_tag`] | SQL quoting, and the tags of advisory and table locks |
//!
//! # Invariants
//!
//! - Encoded keys sort bytewise in the same order as their values, and equal values have equal
//!   keys.
//! - The bucket hash determines where rows are stored, so it must never change.
//! - Formats do not depend on the machine. The time zone database and the collation data are
//!   compiled in, and session settings are passed as arguments.
//!
//! # Boundaries
//!
//! This crate must not know about expression trees, the catalog, or where rows are stored.

pub mod array;
pub mod array_text;
pub mod binary_format;
pub mod bit_string;
pub mod bucket;
pub mod byte_arena;
pub mod byte_codec;
pub mod collation;
pub mod compare;
pub mod composite;
pub mod datetime;
pub mod datum;
mod datum_codec;
pub mod enum_type;
pub mod exclusion;
pub mod extension;
pub mod float;
pub mod format_settings;
pub mod function_def;
mod gist_classes;
pub mod global_index;
pub mod identifier;
pub mod index_options;
pub mod inet;
pub mod interned;
pub mod inverted;
pub mod json;
pub mod key_decoder;
pub mod lock_tag;
pub mod lsn;
pub mod macaddr;
pub mod memcomparable;
pub mod money;
pub mod numeric;
pub mod object_kind;
pub mod partition;
pub mod point;
pub mod policy;
pub mod privilege;
pub mod quoted_tokens;
pub mod range;
pub mod range_format;
pub mod range_type;
pub mod record;
pub mod replica_identity;
pub mod row;
pub mod row_write;
pub mod schema;
mod schema_codec;
pub mod sequence;
pub mod sql_type;
pub mod stored_key;
pub mod stored_name;
pub mod stored_tree;
pub mod text_format;
pub mod text_search;
pub mod tid;
pub mod transaction_snapshot;
pub mod trigger;
pub mod typmod;
pub mod user_type;
pub mod write_block;
mod xml;

pub use array::Array;
pub use datum::{Datum, Numeric};
pub use format_settings::{FormatSettings, TextContext};
pub use identifier::{quote_identifier, quote_literal};
pub use memcomparable::KeyOrder;
pub use record::Record;
pub use row::parts::{RowBytes, RowParts};
pub use row::shared::SharedRow;
pub use row::{ColumnReader, RowLayout, RowRef};
pub use row_write::RowWrite;
pub use sql_type::SqlType;
