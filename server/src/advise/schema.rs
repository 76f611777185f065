//! The advisor's model of a database: its tables, and the accesses that statements make to them.

use std::collections::BTreeSet;

use basalt_core::types::identifier::quote_identifier;

/// A column, as the positions of its table in the schema and of the column in that table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ColumnRef {
    pub table: usize,
    pub column: usize,
}

#[derive(Clone, Debug, Default)]
pub struct Column {
    pub name: String,
    /// A name that is equal for types whose equal values map to the same bucket.
    pub hash_type: String,
    pub is_nullable: bool,
    /// Whether the column is known to need NULL values, so that it cannot be a distribution key.
    pub has_nulls: bool,
}

impl Column {
    /// Returns whether the type has enough values to fill many buckets.
    pub fn has_many_values(&self) -> bool {
        !["boolean", "enum", "\"char\""].contains(&&*self.hash_type)
    }
}

/// A B-tree or hash index on plain columns that is neither unique nor partial.
#[derive(Clone, Debug, Default)]
pub struct Index {
    pub name: String,
    /// The key columns, of which there is at least one.
    pub key: Vec<usize>,
    pub included: Vec<usize>,
    /// Whether it is declared `WITH (global)`.
    pub is_global: bool,
}

impl Index {
    /// Returns the columns whose change rewrites an entry.
    pub fn stored_columns(&self) -> Vec<usize> {
        [&self.key[..], &self.included].concat()
    }
}

/// The distribution of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Placement {
    /// Sharded by the columns at these positions, or by a hidden key if there are none.
    Sharded(Vec<usize>),
    Global,
    /// Stored outside the default tier, where the advisor leaves it.
    #[default]
    OtherTier,
}

/// A relation that a statement can name: a table or one of its partitions.
#[derive(Clone, Debug, Default)]
pub struct Relation {
    pub schema: String,
    pub name: String,
    /// Whether the advisor's search path finds the relation.
    pub is_visible: bool,
    /// The placement, with the column positions of the partition tree's root.
    pub placement: Placement,
    /// Whether the relation is in the home of its database. `placement` then has its default key.
    pub is_at_home: bool,
}

impl Relation {
    /// Returns the qualified name in SQL syntax.
    pub fn sql_name(&self) -> String {
        format!("{}.{}", quote_identifier(&self.schema), quote_identifier(&self.name))
    }
}

#[derive(Clone, Debug)]
pub struct ForeignKey {
    pub columns: Vec<usize>,
    pub parent: usize,
    /// The parent's columns, parallel to `columns`.
    pub referenced: Vec<usize>,
}

/// A table, together with its partitions.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// The table itself, followed by its partitions.
    pub relations: Vec<Relation>,
    pub columns: Vec<Column>,
    /// Empty if the table has no primary key.
    pub primary_key: Vec<usize>,
    /// The columns of each unique index, including that of the primary key. Expressions are
    /// omitted.
    pub unique_keys: Vec<Vec<usize>>,
    pub indexes: Vec<Index>,
    pub foreign_keys: Vec<ForeignKey>,
    pub bytes: u64,
    pub is_unlogged: bool,
}

impl Table {
    pub fn root(&self) -> &Relation {
        &self.relations[0]
    }

    pub fn column(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| column.name == name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccessKind {
    Read,
    Insert,
    /// An update of these columns. A lock for update changes none.
    Update(BTreeSet<usize>),
    Delete,
}

impl AccessKind {
    /// Returns whether the access adds, changes or removes a value of any of `columns`.
    pub fn writes_any(&self, columns: &[usize]) -> bool {
        match self {
            AccessKind::Read => false,
            AccessKind::Insert | AccessKind::Delete => true,
            AccessKind::Update(assigned) => columns.iter().any(|at| assigned.contains(at)),
        }
    }
}

/// One use of a table by a statement or by the check of a foreign key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    pub table: usize,
    pub kind: AccessKind,
    /// The columns that have one value in all rows of the access.
    pub fixed: BTreeSet<usize>,
}

/// A normalized statement from `pg_stat_statements`.
#[derive(Clone, Debug, Default)]
pub struct Statement {
    pub text: String,
    pub calls: u64,
    /// The rows that all calls have returned or written.
    pub rows: u64,
    pub accesses: Vec<Access>,
    /// The pairs of columns that the statement equates.
    pub joins: Vec<[ColumnRef; 2]>,
}

/// The statements that a database has executed.
#[derive(Clone, Debug, Default)]
pub struct Workload {
    pub statements: Vec<Statement>,
    /// The number of transaction blocks.
    pub blocks: u64,
    /// The calls of queries and writes whose accesses are unknown.
    pub unknown_calls: u64,
}

#[cfg(test)]
pub mod testing {
    use super::*;

    /// Builds tables in a home from lines such as `task 5: *id tenant_id>tenant note?`, which give
    /// the size in MB and the columns. `*` marks the primary key, `?` a nullable column, and `>` a
    /// foreign key to the first column of an earlier table.
    pub fn tables(text: &str) -> Vec<Table> {
        let mut tables: Vec<Table> = Vec::new();
        for line in text.lines() {
            let (head, columns) = line.trim().split_once(": ").unwrap();
            let (name, megabytes) = head.split_once(' ').unwrap();
            let bytes = megabytes.parse::<u64>().unwrap() << 20;
            let mut table = Table { bytes, ..Table::default() };
            for (at, word) in columns.split(' ').enumerate() {
                let (column, parent) = word.split_once('>').unwrap_or((word, ""));
                table.primary_key.extend(column.starts_with('*').then_some(at));
                table.columns.push(Column {
                    name: column.trim_matches(['*', '?']).into(),
                    hash_type: "integer".into(),
                    is_nullable: column.ends_with('?'),
                    has_nulls: false,
                });
                if let Some(parent) = tables.iter().position(|of| of.root().name == parent) {
                    let (columns, referenced) = (vec![at], vec![0]);
                    table.foreign_keys.push(ForeignKey { columns, parent, referenced });
                }
            }
            table.unique_keys.extend(Some(table.primary_key.clone()).filter(|key| !key.is_empty()));
            table.relations.push(Relation {
                schema: "public".into(),
                name: name.into(),
                is_visible: true,
                placement: Placement::Sharded(table.primary_key.iter().take(1).copied().collect()),
                is_at_home: true,
            });
            tables.push(table);
        }
        tables
    }
}
