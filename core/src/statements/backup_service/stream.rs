//! The messages of the stream that backups store and that a live copy applies.
//!
//! Rows travel in their stored form, with their keys. Tables keep their IDs and definitions in the
//! target cluster, so a row needs only another version tag and, in another topology, another
//! bucket.

use basalt_base::codec::Writer;
use basalt_base::{BucketId, TableId, TierBuckets, Timestamp, Wire, wire_enum, wire_struct};
use basalt_catalog::ddl::import::ImportRequest;
use basalt_shard::feed::Previous;
use basalt_types::RowWrite;
use basalt_types::schema::TableDef;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// An item of the stream. A batch is a concatenation of messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// The following messages belong to the transactions with this stamp.
    Transaction(Timestamp),
    Catalog(ImportRequest),
    Rows(Rows),
}

/// Changes of one table, in the order in which they apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rows {
    pub table: TableId,
    pub shape: Shape,
    /// The buckets over which the source distributes the table.
    pub buckets: TierBuckets,
    /// Whether the rows are the initial contents of storage that their transaction has created.
    /// Only release 0.2 applies them differently.
    pub is_fill: bool,
    pub rows: Vec<Row>,
}

/// The new state of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub bucket: BucketId,
    pub key: Bytes,
    pub is_delete: bool,
    /// The new row or, for a delete, the old one. That is empty if it was in a corrupt block.
    pub values: Bytes,
}

impl Row {
    /// Returns the row for a change of the feed, which has replaced `previous` with `write`.
    pub fn of_change(write: RowWrite, previous: &Previous) -> Row {
        match previous {
            Previous::Row(old) if write.row.is_none() => {
                Row { values: old.clone(), ..Row::from(write) }
            }
            _ => Row::from(write),
        }
    }
}

impl From<RowWrite> for Row {
    fn from(RowWrite { bucket, key, row, .. }: RowWrite) -> Row {
        let row = row.map(basalt_types::RowBytes::into_bytes);
        Row { bucket, key, is_delete: row.is_none(), values: row.unwrap_or_default() }
    }
}

/// The properties of a table on which the meaning of its rows depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    columns: u16,
    digest: u64,
}

impl Shape {
    pub fn of(table: &TableDef) -> Shape {
        Shape::of_first(table.columns.len() as u16, table)
    }

    fn of_first(columns: u16, table: &TableDef) -> Shape {
        let mut w = Writer::new();
        for (column, id) in table.columns.iter().zip(table.column_ids()).take(columns.into()) {
            w.u32(column.ty.info().oid);
            w.u32(id);
            w.bool(column.nullable);
        }
        table.primary_key.write(&mut w);
        table.distribution_columns().to_vec().write(&mut w);
        table.index_tables().for_each(|hidden| hidden.id.write(&mut w));
        // The applier checks no constraint, so the source must have checked the same ones.
        table.indexes.iter().filter(|index| index.unique).for_each(|index| index.id.write(&mut w));
        table.constraints.checks.iter().for_each(|check| check.id.write(&mut w));
        table.constraints.foreign_keys.iter().for_each(|key| key.id.write(&mut w));
        table.constraints.referenced_by.write(&mut w);
        Shape { columns, digest: xxh3_64(w.as_slice()) }
    }

    /// Returns whether rows of this shape are valid in `table`, which may have further columns.
    pub fn fits(self, table: &TableDef) -> bool {
        let mut added = table.columns.iter().skip(self.columns.into());
        Shape::of_first(self.columns, table) == self
            && added.all(|of| match of.generated {
                Some(_) => basalt_expr::index_expression::is_computable(of),
                None => of.nullable || of.missing.is_some(),
            })
    }
}

wire_enum!(Message {
    0 = Transaction(stamp),
    1 = Catalog(request),
    2 = Rows(rows),
});
wire_struct!(Rows { table, shape, buckets, is_fill, rows });
wire_struct!(Row { bucket, key, is_delete, values });
wire_struct!(Shape { columns, digest });
