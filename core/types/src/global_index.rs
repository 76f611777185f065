//! Global indexes, which find rows by a key other than the distribution key.
//!
//! Rows with equal values of such a key can be in any bucket, so no replica set can check or search
//! it alone. The index therefore gets a hidden *index table*, which is distributed by that key and
//! has one *entry* for each row that has a value of it:
//!
//! ```text
//!   account (id PRIMARY KEY, email UNIQUE)        index table (email PRIMARY KEY, id)
//!   bucket  396:  1337, 'ann@example.org'   ◄──   bucket 2871:  'ann@example.org', 1337
//! ```
//!
//! | index | has an index table | its primary key | its distribution key |
//! |---|---|---|---|
//! | unique | if it lacks a distribution column | the key | the key |
//! | other | if it is declared `WITH (global)` | the key and the table's primary key | the first column |
//!
//! The entries of an index that is declared `WITH (global)` also have its `INCLUDE` columns, so
//! that a query may need nothing else.
//!
//! Entries are ordinary rows. They are written in the same transaction as the rows that they point
//! to, and are locked, validated, replicated and rebalanced like any others. The index also remains
//! a local secondary index, which serves the scans that do not fix the distribution key of the
//! entries.

use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::format::FormatVersion;
use basalt_base::ids::{CatalogVersion, IndexId, TableId, UserId};
use basalt_base::wire_struct;

use crate::row::RowLayout;
use crate::schema::{
    ColumnDef, ColumnIndex, Constraints, Distribution, Engine, IndexDef, RelationKind, TableDef,
    TableRef, TierRef,
};
use crate::sql_type::SqlType;

/// The index table of one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlobalIndex {
    source: Source,
    table: TableRef,
    layout: RowLayout,
}

/// The properties of an indexed table from which an index table is derived.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Source {
    id: TableId,
    index: IndexId,
    indexed_table: TableId,
    schema: String,
    name: String,
    version: CatalogVersion,
    tier: TierRef,
    engine: Engine,
    /// The indexed table's column for each column of an entry: the key columns, followed by the
    /// primary key columns and the stored `INCLUDE` columns that are not among them.
    columns: Vec<ColumnIndex>,
    types: Vec<SqlType>,
    /// The number of leading `columns` that identify an entry.
    key_length: u16,
    /// Whether entries are distributed by their first column, and not by all that identify them.
    is_nonunique: bool,
}

wire_struct!(Source {
    id,
    index,
    indexed_table,
    schema,
    name,
    version,
    tier,
    engine,
    columns,
    types,
    key_length,
    #[since(4)]
    is_nonunique,
});

impl GlobalIndex {
    /// The first format in which an index can be declared global.
    pub const FORMAT: FormatVersion = FormatVersion(4);

    /// Returns whether `index` of `table` needs an index table.
    pub fn is_needed(table: &TableDef, index: &IndexDef) -> bool {
        !table.is_partitioned() && index.spans_buckets_of(table)
    }

    /// Derives the index table `id` for `index` of `table`. It has the version and the name of
    /// `table`, so that a stale plan is detected, and reported, through either of them.
    pub fn new(table: &TableDef, index: &IndexDef, id: TableId) -> GlobalIndex {
        let Distribution::Sharded { tier, .. } = &table.distribution else {
            panic!("table {} is not sharded, so it needs no global index", table.name);
        };
        let mut columns: Vec<_> = index.declared_columns().iter().map(|key| key.column).collect();
        let mut append = |more: &[ColumnIndex]| {
            for column in more {
                if !columns.contains(column) {
                    columns.push(*column);
                }
            }
            columns.len()
        };
        let with_primary_key = append(&table.primary_key);
        if index.options.is_global() {
            append(&index.include);
        }
        let key_length =
            if index.unique { index.declared_columns().len() } else { with_primary_key };
        GlobalIndex::from_source(Source {
            id,
            index: index.id,
            indexed_table: table.id,
            schema: table.schema.clone(),
            name: table.name.clone(),
            version: table.version,
            tier: tier.clone(),
            engine: table.engine,
            types: columns.iter().map(|column| table.columns[usize::from(*column)].ty).collect(),
            columns,
            key_length: key_length as u16,
            is_nonunique: !index.unique,
        })
    }

    fn from_source(source: Source) -> GlobalIndex {
        let column = |(at, ty): (usize, &SqlType)| ColumnDef::plain(format!("column{at}"), *ty, -1);
        let key: Vec<ColumnIndex> = (0..source.key_length).collect();
        let distribution_key = if source.is_nonunique { vec![0] } else { key.clone() };
        let table = TableDef {
            id: source.id,
            schema: source.schema.clone(),
            name: source.name.clone(),
            // Privileges are checked on the indexed table.
            owner: UserId(0),
            kind: RelationKind::IndexTable { indexed_table: source.indexed_table },
            columns: source.types.iter().enumerate().map(column).collect(),
            primary_key: key,
            primary_key_name: String::new(),
            primary_key_id: source.index,
            distribution: Distribution::Sharded {
                columns: distribution_key,
                tier: source.tier.clone(),
            },
            has_default_distribution_key: false,
            replica_identity: Default::default(),
            engine: source.engine,
            unlogged: false,
            options: Vec::new(),
            indexes: Vec::new(),
            global_indexes: Vec::new(),
            constraints: Constraints::default(),
            security: Default::default(),
            partitioning: Default::default(),
            version: source.version,
            expression_format: Default::default(),
            type_pins: Default::default(),
        };
        let layout = RowLayout::new(&table.columns, table.version.0 as u16);
        GlobalIndex { source, table: Arc::new(table.with_pinned_types()), layout }
    }

    /// Returns the ID of the index.
    pub fn index(&self) -> IndexId {
        self.source.index
    }

    /// Returns the definition of the index table.
    pub fn table(&self) -> &TableRef {
        &self.table
    }

    /// Returns the row layout of the entries.
    pub fn layout(&self) -> &RowLayout {
        &self.layout
    }

    /// Returns the indexed table's column for each column of an entry. The key columns come first.
    pub fn columns(&self) -> &[ColumnIndex] {
        &self.source.columns
    }
}

/// Encodes only the source, so that decoding a table definition never recurses.
impl Wire for GlobalIndex {
    fn write(&self, w: &mut Writer) {
        self.source.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<GlobalIndex> {
        let source = Source::read(r)?;
        let width = source.columns.len();
        if source.types.len() != width || !(1..=width).contains(&usize::from(source.key_length)) {
            return r.invalid("global index has inconsistent columns");
        }
        Ok(GlobalIndex::from_source(source))
    }
}
