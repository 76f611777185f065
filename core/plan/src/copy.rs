//! Plans for `COPY`, which the session executes by issuing ordinary SQL statements.

use basalt_base::{TableId, TierBuckets};
use basalt_types::SqlType;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copy {
    In(CopyIn),
    Out(CopyOut),
}

/// The plan of `COPY … FROM STDIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyIn {
    pub table: TableId,
    /// The table name to use in error messages.
    pub relation: String,
    /// The schema-qualified table name as SQL text.
    pub target: String,
    /// The target columns, in input order.
    pub columns: Vec<CopyColumn>,
    /// The WHERE condition as SQL text, if any.
    pub condition: Option<String>,
    pub format: CopyFormat,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyColumn {
    pub name: String,
    /// The type as which the input is parsed.
    pub ty: SqlType,
    /// The column's type, if the input is an object name that must be looked up in the catalog.
    pub named_type: Option<SqlType>,
    pub typmod: i32,
    /// `FORCE_NOT_NULL`: the null string is read as ordinary text.
    pub force_not_null: bool,
    /// `FORCE_NULL`: the null string is read as NULL even if it is quoted.
    pub force_null: bool,
}

/// The plan of `COPY … TO STDOUT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOut {
    /// The source table, or `None` for a query or a system catalog.
    pub table: Option<TableId>,
    /// The SQL text of the statement whose rows are sent.
    pub query: String,
    /// The buckets of the source table, by which a large table is divided into pages. It is empty
    /// unless the table is sharded.
    pub buckets: TierBuckets,
    /// The columns whose non-NULL values are always quoted.
    pub force_quote: ForceQuote,
    pub format: CopyFormat,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ForceQuote {
    #[default]
    None,
    All,
    Columns(Vec<String>),
}

/// The data format options of `COPY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyFormat {
    pub kind: CopyKind,
    pub delimiter: u8,
    /// The string that represents NULL.
    pub null: String,
    pub header: CopyHeader,
    pub quote: u8,
    /// The character that escapes a quote, or itself, inside a quoted value.
    pub escape: u8,
    /// The PostgreSQL name of an encoding that overrides the client encoding.
    pub encoding: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyKind {
    Text,
    Csv,
    Binary,
}

/// The `HEADER` option: whether the first line contains the column names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyHeader {
    None,
    Names,
    /// The header must match the names of the copied columns.
    Match,
}
