//! Foundation types shared by all layers: identifiers, SQL types and values, row and key encodings,
//! errors and limits.

pub mod array;
pub mod array_text;
pub mod binary_format;
pub mod bucket;
pub mod compare;
pub mod composite;
pub mod datetime;
pub mod datum;
mod datum_codec;
pub mod enum_type;
pub mod float;
pub mod format_settings;
pub mod function_def;
pub mod identifier;
pub mod inet;
pub mod json;
pub mod lock_tag;
pub mod memcomparable;
pub mod numeric;
pub mod object_kind;
pub mod range;
pub mod row;
pub mod row_write;
pub mod schema;
mod schema_codec;
pub mod sequence;
pub mod text_format;
pub mod types;
pub mod typmod;
pub mod user_type;

pub use array::Array;
pub use datum::{Datum, Numeric};
pub use format_settings::{FormatSettings, TextContext};
pub use identifier::{quote_identifier, quote_literal};
pub use memcomparable::KeyOrder;
pub use row::{ColumnReader, RowLayout, RowRef};
pub use row_write::RowWrite;
pub use types::SqlType;
