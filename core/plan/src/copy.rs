//! `COPY`, as the session carries it out: with statements of its own.

use basalt_base::TableId;
use basalt_types::SqlType;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Copy {
    In(CopyIn),
    Out(CopyOut),
}

/// `COPY … FROM STDIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyIn {
    pub table: TableId,
    /// As errors name the table.
    pub relation: String,
    /// The table in SQL text, with its schema.
    pub target: String,
    /// The columns that get values, in the order in which they come.
    pub columns: Vec<CopyColumn>,
    /// SQL text of the condition that a row has to satisfy.
    pub condition: Option<String>,
    pub format: CopyFormat,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyColumn {
    pub name: String,
    pub ty: SqlType,
    pub typmod: i32,
    /// What looks like NULL is a text.
    pub force_not_null: bool,
    /// What looks like NULL is NULL, also in quotes.
    pub force_null: bool,
}

/// `COPY … TO STDOUT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyOut {
    /// `None` for a query, and for a catalog.
    pub table: Option<TableId>,
    /// The statement whose rows are sent.
    pub query: String,
    /// For a table that is too much for one result.
    pub pages: Option<CopyPages>,
    /// Columns whose values are always in quotes.
    pub force_quote: ForceQuote,
    pub format: CopyFormat,
}

/// How to read a table in the order of its primary key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyPages {
    /// `SELECT … FROM …`, with the columns of the key behind the others.
    pub select: String,
    /// The columns of the key, in SQL text.
    pub key: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ForceQuote {
    #[default]
    None,
    All,
    Columns(Vec<String>),
}

/// How rows are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyFormat {
    pub kind: CopyKind,
    pub delimiter: u8,
    /// What stands for NULL.
    pub null: String,
    pub header: CopyHeader,
    pub quote: u8,
    /// Stands before a quote in quotes, and before itself.
    pub escape: u8,
    /// The encoding in the place of the client's, as PostgreSQL names it.
    pub encoding: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyKind {
    Text,
    Csv,
    Binary,
}

/// Whether the first line names the columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyHeader {
    None,
    Names,
    /// It has to name those that are copied.
    Match,
}

impl CopyPages {
    /// Returns the query for the next `rows` rows. Except on the first page, the parameters hold
    /// the last key sent, and `end` optionally bounds the first key column.
    pub fn statement(&self, is_behind: bool, end: Option<i64>, rows: u64) -> String {
        let CopyPages { select, key } = self;
        let order = key.join(", ");
        let condition = match (is_behind, key.first()) {
            (true, Some(first)) => format!(" WHERE {first} >= $1 AND {}", self.behind(0)),
            _ => String::new(),
        };
        let end = match (is_behind, key.first(), end) {
            (true, Some(first), Some(end)) => format!(" AND {first} <= {end}"),
            _ => String::new(),
        };
        format!("{select}{condition}{end} ORDER BY {order} LIMIT {rows}")
    }

    /// Returns a condition equivalent to `(a, b) > ($1, $2)` for the key columns starting at `at`.
    fn behind(&self, at: usize) -> String {
        let (column, number) = (&self.key[at], at + 1);
        if number == self.key.len() {
            return format!("{column} > ${number}");
        }
        let rest = self.behind(at + 1);
        format!("({column} > ${number} OR {column} = ${number} AND {rest})")
    }
}
