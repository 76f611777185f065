//! The functions and operators of text search (PostgreSQL manual, "Text Search Functions and
//! Operators"). A function without a `regconfig` argument uses `default_text_search_config`.

pub(super) mod arguments;
pub(super) mod documents;
pub(crate) mod inspection;
pub(crate) mod queries;
pub(crate) mod vectors;
