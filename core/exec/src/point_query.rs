//! The fast path for point queries, which read one row by primary key without an operator tree.
//!
//! Each call encodes the key into a reusable buffer, hashes its distribution columns to a bucket,
//! and fetches the row. The row is passed to the sink in its stored encoding.

use basalt_base::{BucketId, SqlError, SqlResult};
use basalt_plan::PointPlan;
use basalt_plan::point_query::{KeySlot, SlotSource};
use basalt_types::bucket::BucketHasher;
use basalt_types::{Datum, KeyOrder, RowRef, memcomparable};
use bytes::Bytes;

use super::sink::RowSink;
use crate::key_encoding::{KeyCoercion, coerce_key};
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
/// returns the row's bucket.
/// Returns `None` if no row can match, because a key value is NULL or out of range for its column.
pub fn locate(
    plan: &PointPlan,
    params: &[Datum],
    buffer: &mut KeyBuffer,
) -> SqlResult<Option<BucketId>> {
    buffer.bytes.clear();
    for slot in &plan.key {
        let value = coerce_key(slot_source(slot, params)?.clone(), slot.ty);
        let KeyCoercion::Exact(value) = value else { return Ok(None) };
        memcomparable::encode(slot.ty, &value, KeyOrder::ASCENDING, &mut buffer.bytes)?;
    }
    if plan.distribution_slots.is_empty() {
        return Ok(Some(BucketId::GLOBAL));
    }
    let mut hasher = BucketHasher::default();
    for slot in plan.distribution_slots.iter().map(|at| &plan.key[*at]) {
        hasher.write(slot.ty, slot_source(slot, params)?)?;
    }
    Ok(Some(hasher.bucket(plan.table.buckets())))
}

/// Looks up one row by the primary key that `plan` and the statement's `params` specify. Returns
/// the encoded row, or `None` if there is no such row. `buffer` is scratch space for the key.
pub fn execute(
    plan: &PointPlan,
    params: &[Datum],
    reader: &dyn Reader,
    buffer: &mut KeyBuffer,
) -> SqlResult<Option<Bytes>> {
    match locate(plan, params, buffer)? {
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

/// Returns the value of a key column. An integer may have another width than the column.
fn slot_source<'a>(slot: &'a KeySlot, params: &'a [Datum]) -> SqlResult<&'a Datum> {
    match &slot.source {
        SlotSource::Constant(value) => Ok(value),
        SlotSource::Param(index) => params
            .get(*index)
            .ok_or_else(|| SqlError::internal(format!("no value for ${}", index + 1))),
    }
}
