//! Test rows for the `accounts` table, which has `bigint`, `text`, `numeric` and `timestamptz`
//! columns.

use basalt_core::types::bucket::bucket_of;
use basalt_core::types::schema::TableRef;
use basalt_core::types::{Datum, KeyOrder, Numeric, RowLayout, RowWrite, SqlType, memcomparable};
use basalt_fuzz::schema::Schema;
use bytes::Bytes;

/// The default number of buckets in a tier.
const BUCKETS: u16 = 3_000;

/// The `accounts` table and its row layout.
pub struct Accounts {
    pub table: TableRef,
    pub layout: RowLayout,
}

impl Accounts {
    pub fn new() -> Accounts {
        let table = Schema::get().accounts().clone();
        Accounts { layout: RowLayout::new(&table.columns, 0), table }
    }

    pub fn write(&self, id: i64) -> RowWrite {
        let mut row = Vec::new();
        self.layout.encode(&values(id), &mut row).expect("values match the column types");
        let key = key(id);
        let bucket = bucket_of(
            &[(SqlType::Int8, &Datum::Int8(id))],
            basalt_core::base::TierBuckets::of_default_tier(BUCKETS),
        )
        .expect("an integer");
        RowWrite { table: self.table.id, bucket, key, row: Some(row.into()) }
    }
}

/// Returns the column values of the row with primary key `id`.
pub fn values(id: i64) -> [Datum; 4] {
    [
        Datum::Int8(id),
        Datum::text(format!("owner {:06}", id % 10_000)),
        Datum::Numeric(Numeric::from_parts(id * 101 % 1_000_000_007, 2)),
        Datum::Timestamp(id * 1_000_000),
    ]
}

/// Returns the encoded primary key for `id`.
pub fn key(id: i64) -> Bytes {
    let id = Datum::Int8(id);
    let key = memcomparable::encode_key([(SqlType::Int8, &id, KeyOrder::ASCENDING)]);
    key.expect("key is within the size limit").into()
}
