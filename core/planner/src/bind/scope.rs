//! Name resolution scopes: the tables and columns that an expression can reference, and their
//! positions in its input row.

use basalt_ast::{Ident, Span};
use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::access::Required;
use basalt_fiber::preemption::charge;
use basalt_types::SqlType;

/// The maximum number of columns in a `FROM` clause, which is PostgreSQL's limit for a join. Many
/// steps of planning take time in proportion to it.
const COLUMNS_MAX: usize = 32_767;

/// A column in scope. Its index in [`Scope::columns`] is its index in the input row.
#[derive(Clone, Debug, PartialEq)]
pub struct ScopeColumn {
    pub name: String,
    pub ty: SqlType,
    pub typmod: i32,
    pub origin: Option<(TableId, i16)>,
    /// The OID of the column's domain, if it has one. `ty` is then its base type.
    pub domain: Option<u32>,
    /// Whether the column is invisible to unqualified names and `*`. This applies to hidden columns
    /// and to join columns that `USING` has merged into another.
    pub qualified_only: bool,
    /// The privilege that a reference to the column needs, if any.
    pub required: Option<Required>,
    /// The `n` of the name `col_n`, which Picodata gives to a subquery's expression without an
    /// alias.
    pub expression_number: Option<u16>,
}

impl ScopeColumn {
    /// Creates a column that belongs to no table, and that neither `*` nor its name alone refers
    /// to.
    pub fn hidden(name: &str, ty: SqlType) -> ScopeColumn {
        ScopeColumn {
            name: name.to_owned(),
            ty,
            typmod: -1,
            origin: None,
            domain: None,
            qualified_only: true,
            required: None,
            expression_number: None,
        }
    }
}

/// A table, subquery or function in scope. Its columns are the `count` scope columns starting at
/// index `first`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScopeTable {
    /// The alias if there is one, otherwise the relation's name.
    pub name: String,
    /// The relation's schema, or `None` if the table has an alias.
    pub schema: Option<String>,
    pub first: usize,
    pub count: usize,
    /// The id of the underlying relation. `None` if there is none or its columns have been renamed.
    pub relation: Option<TableId>,
    /// The relation whose row type a whole-row reference has, regardless of column aliases.
    pub row_type: Option<TableId>,
    /// The scope indexes of the primary key columns. Empty if there is no primary key.
    pub key: Vec<usize>,
    /// Whether this is a scalar function such as `unnest(a) AS x`, where a whole-row reference `x`
    /// means the value rather than a record.
    pub is_scalar: bool,
    /// Whether the table is on the nullable side of an outer join.
    pub is_nullable_side: bool,
    /// The scope index of a column that is NULL only where an outer join has found no row of this
    /// table. See [`BindChoices::marks_nullable_sides`](super::BindChoices).
    pub presence: Option<usize>,
    /// The columns that `table.*` expands to, as offsets from `first`. Empty means the table's own
    /// column order.
    pub star_order: Vec<usize>,
    /// Whether this is the row that a policy tests, which is always called by its table's name.
    pub is_policy_row: bool,
    /// Whether this is the relation that the statement changes.
    pub is_target: bool,
}

/// The tables and columns visible to an expression, in input row order.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scope {
    pub columns: Vec<ScopeColumn>,
    pub tables: Vec<ScopeTable>,
    /// The indexes of the columns that `*` expands to, in output order.
    pub star: Vec<usize>,
}

/// The result of looking up a column name in a scope.
#[derive(Debug, PartialEq)]
pub enum ColumnLookup {
    Column(usize),
    NotFound,
    Ambiguous,
}

impl Scope {
    /// Adds a table and appends its columns to the scope. `table.key` is given relative to the
    /// table's own columns.
    ///
    /// # Errors
    /// `42712` if a table of that name is already in scope.
    pub fn add(&mut self, mut table: ScopeTable, columns: Vec<ScopeColumn>) -> SqlResult<()> {
        if let Some(error) = self.duplicate_name_error(&table) {
            return Err(error);
        }
        table.first = self.columns.len();
        table.count = columns.len();
        for key in &mut table.key {
            *key += table.first;
        }
        let visible = columns.iter().enumerate().filter(|(_, column)| !column.qualified_only);
        self.star.extend(visible.map(|(at, _)| table.first + at));
        self.tables.push(table);
        self.columns.extend(columns);
        Ok(())
    }

    /// Appends the tables and columns of `other`, as for the right side of a join. Returns `42712`
    /// for a duplicate table name, and `54000` for too many columns.
    pub fn append(&mut self, other: Scope) -> SqlResult<()> {
        let shift = self.columns.len();
        if shift + other.columns.len() > COLUMNS_MAX {
            let message = format!("joins can have at most {COLUMNS_MAX} columns");
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message));
        }
        charge(100 * other.columns.len() + 10 * self.tables.len() * other.tables.len());
        for mut table in other.tables {
            if let Some(error) = self.duplicate_name_error(&table) {
                return Err(error);
            }
            table.first += shift;
            for column in table.key.iter_mut().chain(&mut table.presence) {
                *column += shift;
            }
            self.tables.push(table);
        }
        self.star.extend(other.star.into_iter().map(|at| at + shift));
        self.columns.extend(other.columns);
        Ok(())
    }

    fn duplicate_name_error(&self, table: &ScopeTable) -> Option<SqlError> {
        let same = |other: &&ScopeTable| {
            other.name == table.name
                && (other.schema == table.schema
                    || other.schema.is_none()
                    || table.schema.is_none())
        };
        self.tables.iter().find(same).map(|_| {
            let message = format!("table name \"{}\" specified more than once", table.name);
            SqlError::new(SqlState::DuplicateAlias, message)
        })
    }

    /// Looks up an unqualified column name.
    pub fn column(&self, name: &str) -> ColumnLookup {
        charge(2 * self.columns.len());
        let mut matches =
            self.columns.iter().enumerate().filter(|(_, c)| !c.qualified_only && c.name == name);
        match (matches.next(), matches.next()) {
            (None, _) => ColumnLookup::NotFound,
            (Some((at, _)), None) => ColumnLookup::Column(at),
            _ => ColumnLookup::Ambiguous,
        }
    }

    /// Returns the table with the given name or alias, also matching `schema` if it is given.
    pub fn table(&self, schema: Option<&str>, name: &str) -> Option<&ScopeTable> {
        self.tables
            .iter()
            .find(|t| t.name == name && (schema.is_none() || t.schema.as_deref() == schema))
    }

    /// Returns whether tables of several schemas are in scope under `name`.
    pub fn is_shared_name(&self, name: &str) -> bool {
        self.tables.iter().filter(|table| table.name == name).nth(1).is_some()
    }

    /// Looks up a column name within `table`.
    pub fn column_of(&self, table: &ScopeTable, name: &str) -> ColumnLookup {
        let range = table.first..table.first + table.count;
        let mut matches = range.filter(|at| self.columns[*at].name == name);
        match (matches.next(), matches.next()) {
            (None, _) => ColumnLookup::NotFound,
            (Some(at), None) => ColumnLookup::Column(at),
            _ => ColumnLookup::Ambiguous,
        }
    }

    /// Returns the table that owns the column with the given scope index, or `None` if the column
    /// belongs to no table.
    pub fn table_at(&self, column: usize) -> Option<&ScopeTable> {
        self.tables.iter().find(|t| (t.first..t.first + t.count).contains(&column))
    }

    /// Returns the scope indexes of the columns that `table.*` expands to.
    pub fn expand_star(&self, table: &ScopeTable) -> Vec<usize> {
        if !table.star_order.is_empty() {
            return table.star_order.iter().map(|at| table.first + at).collect();
        }
        let declared = |at: &usize| {
            let column = &self.columns[*at];
            !column.qualified_only
                || self
                    .columns
                    .iter()
                    .any(|other| !other.qualified_only && other.name == column.name)
        };
        (table.first..table.first + table.count).filter(declared).collect()
    }

    /// Makes `*` omit the last `count` columns of the only table in scope.
    pub fn omit_from_star(&mut self, count: usize) {
        if let (1.., [table]) = (count, &mut self.tables[..]) {
            self.star.truncate(table.count - count);
            table.star_order.clone_from(&self.star);
        }
    }

    /// Formats the column at index `at` as `table.column` for an error message.
    pub fn display(&self, at: usize) -> String {
        let name = self.columns.get(at).map_or("?column?", |c| c.name.as_str());
        match self.table_at(at) {
            Some(table) => format!("{}.{name}", table.name),
            None => name.to_owned(),
        }
    }
}

/// Returns the `42703` error for the undefined column `ident`, and the source span to report it at.
/// `qualifier` is the table name written before the column, if any.
pub fn no_column(qualifier: Option<&str>, ident: &Ident) -> (SqlError, Span) {
    let name = ident.value.clone();
    let message = match qualifier {
        Some(table) => format!("column {table}.{name} does not exist"),
        None => format!("column \"{name}\" does not exist"),
    };
    (SqlError::new(SqlState::UndefinedColumn, message), ident.span)
}

/// Returns the `42702` error for an ambiguous column reference, and the span to report it at.
pub fn ambiguous(ident: &Ident) -> (SqlError, Span) {
    let message = format!("column reference \"{}\" is ambiguous", ident.value);
    (SqlError::new(SqlState::AmbiguousColumn, message), ident.span)
}
