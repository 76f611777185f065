//! The locks on the values of an [exclusion constraint](basalt_plan::exclusion).
//!
//! A lock has the key of a row that does not exist. The key starts with a *group*, which identifies
//! the constraint and the values of the columns that it compares with `=`. The *depth* follows, and
//! then one *extent* for each other column:
//!
//! ```text
//!   EXCLUDE (room WITH =, during WITH &&)
//!
//!   group of room 1 │ overlaps [9, 11)
//!   group of room 1 │ overlaps [11, 13)    no conflict
//!   group of room 1                        conflicts with both
//! ```
//!
//! Two locks in one group [conflict](may_conflict) unless some pair of extents shows that their
//! rows cannot. Extents have a fixed size, so a long value gives one that is wider than necessary.
//!
//! The depth is the number of leading bytes that the bounds of the first extent share. An extent
//! that contains a point starts with the same `depth` bytes as that point, so the locks of one
//! depth that can overlap a new one are [adjacent](candidates) in key order. This is the idea of
//! the relational interval tree (Kriegel, Pötke and Seidl, 2000).

use core::net::IpAddr;
use std::ops::Range;

use basalt_base::{IndexId, SqlResult};
use basalt_types::inet::Inet;
use basalt_types::range::{self, Bound, Bounds};
use basalt_types::{Datum, KeyOrder, SqlType, memcomparable};

use crate::key_encoding::group_key;

/// The first bytes of every key. If a row has such a key, its writers merely share the lock.
const KEY_PREFIX: [u8; 2] = [0xff, 0xff];
/// The size of a group: the prefix, the index ID and the hash of the equal columns.
const GROUP_BYTES: usize = KEY_PREFIX.len() + 4 + 8;
/// The number of leading bytes of a bound's encoded value that an extent keeps.
pub const VALUE_BYTES: usize = 24;
/// The size of a bound: its value, and its position relative to that value.
const BOUND_BYTES: usize = VALUE_BYTES + 1;
/// The size of an extent: one of the tags below, and two bounds or one value.
const EXTENT_BYTES: usize = 1 + 2 * BOUND_BYTES;

const UNKNOWN: u8 = 0;
const OVERLAPS: u8 = 1;
const IS_ADJACENT: u8 = 2;
const DIFFERS: u8 = 3;

const BEFORE_VALUE: u8 = 0;
const AT_VALUE: u8 = 1;
const AFTER_VALUE: u8 = 2;

/// Returns the key of the whole group in which the equal columns of `index` have this `hash`.
pub fn group(index: IndexId, hash: u64) -> Vec<u8> {
    [&KEY_PREFIX[..], &index.0.to_be_bytes(), &hash.to_be_bytes()].concat()
}

/// Returns the key of the whole group that `key` belongs to.
pub fn group_of(key: &[u8]) -> &[u8] {
    &key[..key.len().min(GROUP_BYTES)]
}

/// Returns the keys for a row in `group`. Each of the `columns` has an operator, a type and a
/// non-null value. A row with an empty range cannot conflict, and has no key.
pub fn keys<'v>(
    group: Vec<u8>,
    columns: impl Iterator<Item = (&'v str, SqlType, &'v Datum)>,
) -> SqlResult<Vec<Vec<u8>>> {
    let mut keys = vec![group];
    for (operator, ty, value) in columns {
        // Dividing a second multirange would multiply the number of keys.
        let extents = extents(operator, ty, value, keys.len() == 1)?;
        let extend = |key: &Vec<u8>| {
            Vec::from_iter(extents.iter().map(|extent| {
                let depth = (key.len() == GROUP_BYTES).then(|| depth_of(extent));
                [key, depth.as_slice(), extent].concat()
            }))
        };
        keys = keys.iter().flat_map(extend).collect();
    }
    Ok(keys)
}

/// Returns the extents that cover `value`: one per range if `may_divide` is set, or else one for
/// the whole value.
fn extents(
    operator: &str,
    ty: SqlType,
    value: &Datum,
    may_divide: bool,
) -> SqlResult<Vec<Vec<u8>>> {
    let mut extent = Vec::new();
    match (operator, value, ty.subtype()) {
        ("&&" | "-|-", Datum::Ranges(ranges), Some(subtype)) => {
            let tag = if operator == "&&" { OVERLAPS } else { IS_ADJACENT };
            let range_extent = |bounds: &Bounds| {
                let mut extent = vec![tag];
                push_bound(subtype, &bounds.lower, Side::Lower, &mut extent)?;
                push_bound(subtype, &bounds.upper, Side::Upper, &mut extent)?;
                Ok(extent)
            };
            if may_divide && tag == OVERLAPS {
                return ranges.iter().map(range_extent).collect();
            }
            return range::hull(ranges).iter().map(range_extent).collect();
        }
        ("&&", Datum::Bytea(bytes), _) if matches!(ty, SqlType::Inet | SqlType::Cidr) => {
            let network = Inet::from_bytes(bytes)?;
            let (first, width) = match network.network() {
                IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
                IpAddr::V6(address) => (address.to_bits(), 128),
            };
            let host_mask = u128::MAX.unbounded_shr(u32::from(128 - width + network.bits));
            extent.push(OVERLAPS);
            for address in [first, first | host_mask] {
                let end = extent.len() + BOUND_BYTES;
                extent.push(width);
                extent.extend(address.to_be_bytes());
                extent.resize(end, 0);
            }
        }
        ("<>", _, _) => {
            let mut encoded = Vec::new();
            group_key(ty, value, &mut encoded)?;
            if encoded.len() < 2 * BOUND_BYTES {
                extent.extend([DIFFERS, encoded.len() as u8]);
                extent.extend(encoded);
            }
        }
        _ => {}
    }
    extent.resize(EXTENT_BYTES, UNKNOWN);
    Ok(vec![extent])
}

fn depth_of(extent: &[u8]) -> u8 {
    let (lower, upper) = extent[1..].split_at(BOUND_BYTES);
    let shared = lower.iter().zip(upper).take_while(|(lower, upper)| lower == upper).count();
    if extent[0] == OVERLAPS { shared as u8 } else { 0 }
}

/// Returns the depth of `key`, or `None` for the key of a whole group.
pub fn depth(key: &[u8]) -> Option<u8> {
    key.get(GROUP_BYTES).copied()
}

/// Returns the key range at `depth` that contains every lock that can conflict with `key`. If the
/// locks are disjoint, it has fewer than 256 false positives.
pub fn candidates(key: &[u8], depth: u8) -> Range<Vec<u8>> {
    let group = group_of(key);
    let Some([OVERLAPS, bounds @ ..]) = key.get(GROUP_BYTES + 1..GROUP_BYTES + 1 + EXTENT_BYTES)
    else {
        return [group, &[depth]].concat()..[group, &[depth, u8::MAX]].concat();
    };
    let ((lower, upper), start) = (bounds.split_at(BOUND_BYTES), [depth, OVERLAPS]);
    let shared = &lower[..usize::from(depth).min(BOUND_BYTES)];
    // No upper bound, and so no longer key, is above this many `FF` bytes.
    [group, &start, shared].concat()..[group, &start, upper, &[u8::MAX; BOUND_BYTES + 1]].concat()
}

#[derive(Clone, Copy)]
enum Side {
    Lower,
    Upper,
}

fn push_bound(subtype: SqlType, bound: &Bound, side: Side, key: &mut Vec<u8>) -> SqlResult<()> {
    let (infinity, inward, outward) = match side {
        Side::Lower => (u8::MIN, AFTER_VALUE, BEFORE_VALUE),
        Side::Upper => (u8::MAX, BEFORE_VALUE, AFTER_VALUE),
    };
    let Some(value) = &bound.value else {
        key.extend([infinity; BOUND_BYTES]);
        return Ok(());
    };
    let end = key.len() + VALUE_BYTES;
    memcomparable::encode(subtype, value, KeyOrder::ASCENDING, key)?;
    let position = match (key.len() > end, bound.is_inclusive) {
        (true, _) => outward,
        (false, true) => AT_VALUE,
        (false, false) => inward,
    };
    key.resize(end, 0);
    key.push(position);
    Ok(())
}

/// Returns whether the rows for two keys in one group may violate their constraint together.
pub fn may_conflict(first: &[u8], second: &[u8]) -> bool {
    let extents = |key| <[u8]>::as_chunks::<EXTENT_BYTES>(key).0.iter();
    let [first, second] = [first, second].map(|key| key.get(GROUP_BYTES + 1..).unwrap_or_default());
    let [first, second] = [first, second].map(extents);
    first.zip(second).all(|(first, second)| {
        let [(first_lower, first_upper), (second_lower, second_upper)] =
            [first, second].map(|extent| extent[1..].split_at(BOUND_BYTES));
        let touch = |upper: &[u8], lower: &[u8]| upper[..VALUE_BYTES] == lower[..VALUE_BYTES];
        match (first[0], second[0]) {
            (OVERLAPS, OVERLAPS) => first_lower <= second_upper && second_lower <= first_upper,
            (IS_ADJACENT, IS_ADJACENT) => {
                touch(first_upper, second_lower) || touch(second_upper, first_lower)
            }
            (DIFFERS, DIFFERS) => first != second,
            _ => true,
        }
    })
}
