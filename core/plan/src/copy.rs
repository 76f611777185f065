//! Plans for `COPY`, which the session executes by issuing ordinary SQL statements.

use basalt_base::TableId;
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
    pub ty: SqlType,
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
    /// The paginated form of the query, for a table that is too large for one result.
    pub pages: Option<CopyPages>,
    /// The columns whose non-NULL values are always quoted.
    pub force_quote: ForceQuote,
    pub format: CopyFormat,
}

/// The SQL fragments for reading a table in pages, in primary key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyPages {
    /// `SELECT … FROM …`, with the key columns after the copied columns.
    pub select: String,
    /// The primary key columns as SQL text.
    pub key: Vec<String>,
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

impl CopyPages {
    /// Returns the `SELECT` that reads one page of at most `rows` rows in primary key order.
    /// Without `is_continuation`, it reads the first page and ignores `end`. Otherwise it resumes
    /// after the key passed in its parameters, and `end` is an optional inclusive upper bound on
    /// the first key column.
    pub fn statement(&self, is_continuation: bool, end: Option<i64>, rows: u64) -> String {
        let CopyPages { select, key } = self;
        let order = key.join(", ");
        let condition = match (is_continuation, key.first()) {
            (true, Some(first)) => {
                format!(" WHERE {first} >= $1 AND {}", self.after_key_condition(0))
            }
            _ => String::new(),
        };
        let end = match (is_continuation, key.first(), end) {
            (true, Some(first), Some(end)) => format!(" AND {first} <= {end}"),
            _ => String::new(),
        };
        format!("{select}{condition}{end} ORDER BY {order} LIMIT {rows}")
    }

    /// Returns the SQL text of a condition that selects the rows after the key passed as
    /// parameters, equivalent to `(a, b) > ($1, $2)`. Only the key columns from position `at` on
    /// are compared.
    fn after_key_condition(&self, at: usize) -> String {
        let (column, number) = (&self.key[at], at + 1);
        if number == self.key.len() {
            return format!("{column} > ${number}");
        }
        let rest = self.after_key_condition(at + 1);
        format!("({column} > ${number} OR {column} = ${number} AND {rest})")
    }
}
