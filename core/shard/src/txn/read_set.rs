//! What a transaction has read, and whether it would read the same now.
//!
//! Reads are ranges of keys: of the primary key, or of an index. A key that was looked up is a range of one, found
//! or not; so nothing can appear where a transaction has seen that there is nothing. Of what was written since,
//! each row is compared with the ranges under all keys that it has had:
//!
//! ```text
//!   SELECT … WHERE a BETWEEN 3 AND 5     index on a: [3, 5]
//!   another transaction: UPDATE … SET a = 9 WHERE id = 7, which had a = 4
//!                                        keys of row 7 since: 4, 9; 4 was read
//! ```
//!
//! Of some keys only the presence of a row was read, as of a foreign key's parent: an update of that row does not count.
//!
//! The work follows what others write, not what was read. The buckets that were read are kept besides: one that has
//! left, or come, since then does not read the same.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use basalt_base::{BucketId, IndexId, TableId, Timestamp};
use basalt_storage::Store;
use basalt_storage::key::Key;
use basalt_types::RowWrite;
use basalt_types::schema::TableDef;

/// Ranges kept of one table or index; more become one that holds all keys.
const RANGES_MAX: usize = 65_536;
/// Whoever is behind by more writes than this is not compared with them.
const WRITES_MAX: usize = 250_000;

/// What was read.
#[derive(Debug, Default)]
pub struct ReadSet {
    /// `None`: by primary key.
    of: BTreeMap<(TableId, Option<IndexId>), Ranges>,
    /// Primary keys of which only counts whether there is a row.
    presences: BTreeSet<(TableId, BucketId, Key)>,
    buckets: BTreeSet<BucketId>,
    has_read_all_buckets: bool,
}

/// Ranges of keys by their starts; no two overlap.
#[derive(Debug, Default)]
struct Ranges {
    ends: BTreeMap<Key, End>,
    /// Allocated by the keys.
    key_bytes: u64,
}

/// Where a range ends. In order, for ranges of the same start.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    /// It is one key.
    AtStart,
    Before(Key),
    Nowhere,
}

impl ReadSet {
    /// A primary key was looked up.
    pub fn add_key(&mut self, table: TableId, bucket: BucketId, key: &[u8]) {
        self.buckets.insert(bucket);
        self.of.entry((table, None)).or_default().add(Key::new(key), End::AtStart);
    }

    /// It was looked whether there is a row with this primary key.
    pub fn add_presence(&mut self, table: TableId, bucket: BucketId, key: &[u8]) {
        self.buckets.insert(bucket);
        self.presences.insert((table, bucket, Key::new(key)));
    }

    /// Whether it was looked if there is a row under a key, and that is otherwise now than it was `at`.
    fn misses_row(
        &self,
        store: &Store,
        (table, bucket, key): (TableId, BucketId, &[u8]),
        at: Timestamp,
        is_there: impl FnOnce() -> bool,
    ) -> bool {
        if self.presences.is_empty() || !self.presences.contains(&(table, bucket, Key::new(key))) {
            return false;
        }
        store.get(table, bucket, key, at).is_some_and(|seen| seen.row.is_some()) != is_there()
    }

    /// One bucket was looked at, or every one there is.
    pub fn add_buckets(&mut self, bucket: Option<BucketId>) {
        self.buckets.extend(bucket);
        self.has_read_all_buckets |= bucket.is_none();
    }

    /// The buckets that were looked at; `None`: all.
    pub fn buckets(&self) -> Option<&BTreeSet<BucketId>> {
        (!self.has_read_all_buckets).then_some(&self.buckets)
    }

    /// Keys from `start` on, up to `end`, which is not one of them, were looked at: of an index, or primary keys.
    pub fn add_range(
        &mut self,
        table: TableId,
        index: Option<IndexId>,
        start: &[u8],
        end: Option<&[u8]>,
    ) {
        if end.is_some_and(|end| end <= start) {
            return;
        }
        let end = end.map_or(End::Nowhere, |end| End::Before(Key::new(end)));
        self.of.entry((table, index)).or_default().add(Key::new(start), end);
    }

    pub fn is_empty(&self) -> bool {
        self.of.is_empty()
            && self.presences.is_empty()
            && self.buckets.is_empty()
            && !self.has_read_all_buckets
    }

    /// Whether anything was read of a table.
    pub fn has_read(&self, table: TableId) -> bool {
        let looked = self.presences.range((table, BucketId(0), Key::new(&[]))..).next();
        self.of_table(table).next().is_some() || looked.is_some_and(|(found, ..)| *found == table)
    }

    /// Counts the whole table as read if it was read by an index that this definition lacks.
    pub fn widen_dropped_indexes(&mut self, table: &TableDef) {
        let is_dropped = |id: IndexId| table.indexes.iter().all(|index| index.id != id);
        let count = self.of.len();
        self.of.retain(|(of, index), _| *of != table.id || !index.is_some_and(is_dropped));
        if self.of.len() < count {
            self.add_range(table.id, None, &[], None);
        }
    }

    /// Takes over what another one has.
    pub fn absorb(&mut self, other: ReadSet) {
        unite(&mut self.buckets, other.buckets);
        unite(&mut self.presences, other.presences);
        self.has_read_all_buckets |= other.has_read_all_buckets;
        if self.of.is_empty() {
            self.of = other.of;
            return;
        }
        for (what, ranges) in other.of {
            let known = self.of.entry(what).or_default();
            ranges.ends.into_iter().for_each(|(start, end)| known.add(start, end));
        }
    }

    /// Bytes it takes, about.
    pub fn bytes(&self) -> usize {
        let of = |ranges: &Ranges| {
            ranges.ends.len() * size_of::<(Key, End)>() + ranges.key_bytes as usize
        };
        let presence = |(_, _, key): &(TableId, BucketId, Key)| {
            size_of::<(TableId, BucketId, Key)>() + key.heap_bytes() as usize
        };
        self.of.values().map(of).sum::<usize>()
            + self.presences.iter().map(presence).sum::<usize>()
            + self.buckets.len() * size_of::<BucketId>()
    }

    /// Whether a write that is still to be made visible would change what was read as of `at`, which the caller has
    /// held since.
    pub fn is_touched_by(&self, store: &Store, write: &RowWrite, at: Timestamp) -> bool {
        let place = (write.table, write.bucket, &write.key[..]);
        self.misses_row(store, place, at, || write.row.is_some())
            || self.of_table(write.table).any(|((table, index), ranges)| match index {
                None => ranges.cover(&write.key),
                Some(index) => {
                    let place = (write.bucket, &write.key[..]);
                    let mut keys = store.index_keys_since((*table, *index), place, at);
                    let new = || {
                        let row = write.row.as_deref()?;
                        store.index_key((*table, *index), row, &write.key)
                    };
                    keys.any(|key| ranges.cover(&key))
                        || new().is_some_and(|key| ranges.cover(&key))
                }
            })
    }

    /// Whether nothing was read but single rows by their primary keys, of which `is_written` holds.
    pub fn is_within(&self, is_written: impl Fn(TableId, &[u8]) -> bool) -> bool {
        self.of.iter().all(|((table, index), ranges)| {
            let is_one = |(key, end): (&Key, &End)| {
                *end == End::AtStart && is_written(*table, key.as_slice())
            };
            index.is_none() && ranges.ends.iter().all(is_one)
        }) && self.presences.iter().all(|(table, _, key)| is_written(*table, key.as_slice()))
    }

    /// Whether all of it reads now as it did at `at`, which the caller has held since. `false` also when too much
    /// was written to tell.
    pub fn holds_since(&self, store: &Store, at: Timestamp) -> bool {
        let mut written = store.written_after(at, |table| self.has_read(table));
        let touched = written.by_ref().take(WRITES_MAX).any(|(table, bucket, key)| {
            let is_there = || {
                store.get(table, bucket, key, Timestamp::MAX).is_some_and(|seen| seen.row.is_some())
            };
            self.misses_row(store, (table, bucket, key), at, is_there)
                || self.of_table(table).any(|((_, index), ranges)| match index {
                    None => ranges.cover(key),
                    Some(index) => {
                        let mut keys = store.index_keys_since((table, *index), (bucket, key), at);
                        keys.any(|key| ranges.cover(&key))
                    }
                })
        });
        !touched && written.next().is_none()
    }

    /// What was read of a table, by primary key and by each index.
    fn of_table(
        &self,
        table: TableId,
    ) -> impl Iterator<Item = (&(TableId, Option<IndexId>), &Ranges)> {
        self.of.range((table, None)..=(table, Some(IndexId(u32::MAX))))
    }
}

/// Adds the smaller set to the larger one. `BTreeSet::append` would rebuild both, for each statement of a transaction.
fn unite<T: Ord>(set: &mut BTreeSet<T>, mut other: BTreeSet<T>) {
    if other.len() > set.len() {
        std::mem::swap(set, &mut other);
    }
    set.extend(other);
}

impl Ranges {
    /// The range that begins last of those that begin at `key` or before.
    fn at_or_before(&self, key: &[u8]) -> Option<(&Key, &End)> {
        self.ends.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    fn cover(&self, key: &[u8]) -> bool {
        self.at_or_before(key).is_some_and(|(start, end)| end.is_behind(start, key))
    }

    fn add(&mut self, mut start: Key, mut end: End) {
        if let Some((before, its_end)) = self.at_or_before(start.as_slice())
            && its_end.is_behind(before, start.as_slice())
        {
            if *its_end >= end {
                return;
            }
            start = before.clone();
        }
        if end == End::AtStart {
            // No range holds the key, and it swallows none.
            return self.insert(start, end);
        }
        let next =
            self.ends.range::<[u8], _>((Bound::Included(start.as_slice()), Bound::Unbounded));
        let swallowed =
            next.map(|(next, _)| next).take_while(|n| end.is_behind(&start, n.as_slice()));
        let gone: Vec<Key> = swallowed.cloned().collect();
        for next in gone {
            if let Some(its_end) = self.ends.remove(&next) {
                self.key_bytes -= next.heap_bytes() + its_end.key_bytes();
                end = end.max(its_end);
            }
        }
        self.insert(start, end);
    }

    /// Adds a range that overlaps no other.
    fn insert(&mut self, start: Key, end: End) {
        self.key_bytes += start.heap_bytes() + end.key_bytes();
        self.ends.insert(start, end);
        if self.ends.len() > RANGES_MAX {
            self.ends = BTreeMap::from([(Key::new(&[]), End::Nowhere)]);
            self.key_bytes = 0;
        }
    }
}

impl End {
    fn key_bytes(&self) -> u64 {
        match self {
            End::Before(key) => key.heap_bytes(),
            End::AtStart | End::Nowhere => 0,
        }
    }

    /// Whether a range from `start` to this end holds `key`, which is not before its start.
    fn is_behind(&self, start: &Key, key: &[u8]) -> bool {
        match self {
            End::AtStart => start.as_slice() == key,
            End::Before(end) => key < end.as_slice(),
            End::Nowhere => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Too long to be kept in place.
    fn key(first: u8) -> [u8; 60] {
        let mut key = [0; 60];
        key[0] = first;
        key
    }

    fn range() -> impl Strategy<Value = (u8, Option<u8>)> {
        (0..40u8, prop::option::of(0..40u8))
    }

    proptest! {
        /// As a plain list of what was read, whatever the order.
        #[test]
        fn ranges_cover_what_was_added(added in prop::collection::vec((range(), any::<bool>()), 0..12)) {
            let mut reads = ReadSet::default();
            let mut other = ReadSet::default();
            let table = TableId(1);
            for ((start, end), elsewhere) in &added {
                let reads = if *elsewhere { &mut other } else { &mut reads };
                match end {
                    Some(end) if end == start => reads.add_key(table, BucketId(1), &key(*start)),
                    end => reads.add_range(table, None, &key(*start), end.map(key).as_ref().map(|end| &end[..])),
                }
            }
            reads.absorb(other);
            let ranges = reads.of.remove(&(table, None)).unwrap_or_default();
            for at in 0..45u8 {
                let was_read = added.iter().any(|((start, end), _)| match end {
                    Some(end) if end == start => at == *start,
                    Some(end) => (*start..*end).contains(&at),
                    None => at >= *start,
                });
                prop_assert_eq!(ranges.cover(&key(at)), was_read, "{} of {:?}", at, ranges);
            }
            let keys = ranges.ends.iter().map(|(start, end)| start.heap_bytes() + end.key_bytes());
            prop_assert_eq!(keys.sum::<u64>(), ranges.key_bytes);
            let mut last: Option<(&Key, &End)> = None;
            for (start, end) in &ranges.ends {
                if let Some((before, its_end)) = last {
                    prop_assert!(!its_end.is_behind(before, start.as_slice()), "{:?}", ranges);
                }
                last = Some((start, end));
            }
        }
    }
}
