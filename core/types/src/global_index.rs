//! Global unique indexes, which enforce a unique key that does not include the distribution key.
//!
//! Rows with equal values of such a key can be in any bucket, so no replica set can check it alone.
//! The key therefore gets a hidden *index table*, which is distributed by that key and has one
//! *entry* for each row that has a value of it:
//!
//! ```text
//!   account (id PRIMARY KEY, email UNIQUE)        index table (email PRIMARY KEY, id)
//!   bucket  396:  1337, 'ann@example.org'   ◄──   bucket 2871:  'ann@example.org', 1337
//! ```
//!
//! Entries are ordinary rows. They are written in the same transaction as the rows that they point
//! to, and are locked, validated, replicated and rebalanced like any others. The index also remains
//! a local secondary index, which serves range scans.

use std::sync::Arc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::encode::Wire;
use basalt_base::ids::{CatalogVersion, IndexId, TableId, UserId};
use basalt_base::wire_struct;

use crate::row::RowLayout;
use crate::schema::{
    ColumnDef, ColumnIndex, Constraints, Distribution, Engine, IndexDef, RelationKind, TableDef,
    TableRef, TierRef,
};
use crate::sql_type::SqlType;

/// The index table of one unique index.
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
    /// primary key columns that are not among them.
    columns: Vec<ColumnIndex>,
    types: Vec<SqlType>,
    key_length: u16,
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
});

impl GlobalIndex {
    /// Returns whether `index` of `table` needs an index table.
    pub fn is_needed(table: &TableDef, index: &IndexDef) -> bool {
        index.unique && !table.is_distribution_key_in(index) && !table.is_partitioned()
    }

    /// Derives the index table `id` for `index` of `table`. It has the version and the name of
    /// `table`, so that a stale plan is detected, and reported, through either of them.
    pub fn new(table: &TableDef, index: &IndexDef, id: TableId) -> GlobalIndex {
        let Distribution::Sharded { tier, .. } = &table.distribution else {
            panic!("table {} is not sharded, so it needs no global index", table.name);
        };
        let key: Vec<ColumnIndex> = index.declared_columns().iter().map(|c| c.column).collect();
        let rest = table.primary_key.iter().filter(|column| !key.contains(column));
        let columns: Vec<ColumnIndex> = key.iter().chain(rest).copied().collect();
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
            key_length: key.len() as u16,
        })
    }

    fn from_source(source: Source) -> GlobalIndex {
        let column = |(at, ty): (usize, &SqlType)| ColumnDef::plain(format!("column{at}"), *ty, -1);
        let key: Vec<ColumnIndex> = (0..source.key_length).collect();
        let table = TableDef {
            id: source.id,
            schema: source.schema.clone(),
            name: source.name.clone(),
            // Privileges are checked on the indexed table.
            owner: UserId(0),
            kind: RelationKind::IndexTable { indexed_table: source.indexed_table },
            columns: source.types.iter().enumerate().map(column).collect(),
            primary_key: key.clone(),
            primary_key_name: String::new(),
            primary_key_id: source.index,
            distribution: Distribution::Sharded { columns: key, tier: source.tier.clone() },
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
            type_pins: Default::default(),
        };
        let layout = RowLayout::new(&table.columns, table.version.0 as u16);
        GlobalIndex { source, table: Arc::new(table.with_pinned_types()), layout }
    }

    /// Returns the ID of the unique index.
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
