//! The fast path for point queries, which read one row by primary key without an operator tree.
//!
//! Each call encodes the key into a reusable buffer, hashes its distribution prefix to a bucket,
//! and fetches the row. The row is passed to the sink in its stored encoding.

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_plan::PointPlan;
use basalt_plan::point_query::{KeySlot, SlotSource};
use basalt_types::schema::{ColumnIndex, Distribution};
use basalt_types::{Datum, KeyOrder, RowRef, memcomparable};
use bytes::Bytes;

use super::sink::RowSink;
use crate::key_encoding::{self, KeyCoercion, coerce_key};
use crate::storage_reader::Reader;

/// A buffer for encoded keys. Reuse it across calls to avoid allocation.
#[derive(Debug, Default)]
pub struct KeyBuffer {
    bytes: Vec<u8>,
}

impl KeyBuffer {
    /// Returns the encoded primary key of the most recent point lookup that used this buffer.
    pub fn key(&self) -> &[u8] {
        &self.bytes
    }
}

/// Encodes the primary key of a point lookup into `buffer`, using the statement's `params`, and
/// returns the row's bucket. `bucket_count` supplies the number of buckets in the table's tier.
/// Returns `None` if no row can match, because a key value is NULL or out of range for its column.
pub fn locate(
    plan: &PointPlan,
    params: &[Datum],
    bucket_count: impl FnOnce() -> u16,
    buffer: &mut KeyBuffer,
) -> SqlResult<Option<BucketId>> {
    buffer.bytes.clear();
    let mut distribution_end = 0;
    for (at, slot) in plan.key.iter().enumerate() {
        let KeyCoercion::Exact(value) = slot_value(slot, params)? else { return Ok(None) };
        memcomparable::encode(slot.ty, &value, KeyOrder::ASCENDING, &mut buffer.bytes)?;
        if plan.distribution_prefix == Some(at + 1) {
            distribution_end = buffer.bytes.len();
        }
    }
    let bucket = match (&plan.table.distribution, plan.distribution_prefix) {
        (Distribution::Global, _) => BucketId::GLOBAL,
        (Distribution::Sharded { .. }, Some(_)) => {
            basalt_types::bucket::bucket_of_key(&buffer.bytes[..distribution_end], bucket_count())
        }
        (Distribution::Sharded { .. }, None) => non_prefix_bucket(plan, params, bucket_count)?,
    };
    Ok(Some(bucket))
}

/// Looks up one row by the primary key that `plan` and the statement's `params` specify. Returns
/// the encoded row, or `None` if there is no such row. `buffer` is scratch space for the key.
pub fn execute(
    plan: &PointPlan,
    params: &[Datum],
    reader: &dyn Reader,
    buffer: &mut KeyBuffer,
) -> SqlResult<Option<Bytes>> {
    let count = || reader.bucket_count(&plan.table);
    match locate(plan, params, count, buffer)? {
        Some(bucket) => reader.get(&plan.table, bucket, &buffer.bytes),
        None => Ok(None),
    }
}

/// Sends the output columns of the encoded `row` that a point lookup found to `sink`. Returns the
/// number of rows sent: 1, or 0 if `row` is `None`.
pub fn send(plan: &PointPlan, row: Option<&[u8]>, sink: &mut dyn RowSink) -> SqlResult<u64> {
    let Some(row) = row else { return Ok(0) };
    sink.stored(RowRef::new(&plan.layout, row)?, &plan.columns)?;
    Ok(1)
}

fn slot_value(slot: &KeySlot, params: &[Datum]) -> SqlResult<KeyCoercion> {
    let value = match &slot.source {
        SlotSource::Constant(value) => value,
        SlotSource::Param(index) => match params.get(*index) {
            Some(value) => value,
            None => return Err(SqlError::internal(format!("no value for ${}", index + 1))),
        },
    };
    Ok(coerce_key(value.clone(), slot.ty))
}

/// Computes the bucket of a point lookup's row when the distribution columns are not a prefix of
/// the primary key. `params` holds the statement's parameters, and `bucket_count` supplies the
/// number of buckets in the table's tier.
fn non_prefix_bucket(
    plan: &PointPlan,
    params: &[Datum],
    bucket_count: impl FnOnce() -> u16,
) -> SqlResult<BucketId> {
    let mut values = Vec::with_capacity(plan.key.len());
    for slot in &plan.key {
        match slot_value(slot, params)? {
            KeyCoercion::Exact(value) => values.push(value),
            _ => return Err(SqlError::internal("point query key is NULL or out of range")),
        }
    }
    let of = |column: ColumnIndex| {
        let at = plan.table.primary_key.iter().position(|key| *key == column);
        &values[at.expect("the primary key contains the distribution columns")]
    };
    key_encoding::bucket(&plan.table, bucket_count, of)
}
