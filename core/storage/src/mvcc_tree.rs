//! The rows of one bucket of one table, with their versions.
//!
//! ```text
//!   newest   a b c d e f g h        a packed tree: for most rows there is nothing else
//!                │   │
//!   older        2   5              what somebody may still read, or an undo bring back
//!                1
//! ```
//! A write puts the row that was there among the older ones, and garbage collection takes it away there: a hot key
//! gets its next version in constant time, however many somebody holds.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use basalt_runtime::memory::allocation_bytes;

use super::key::{Key, KeyRef};
use super::version::{AsOf, Version, VersionRef};
use crate::btree::{self, Merge, PackedTree, Record, SettledRows};
use crate::ordered_map::{KeyRange, OrderedIndex};

/// The versions of a key.
#[derive(Clone, Copy, Debug)]
pub struct Chain<'a> {
    pub newest: VersionRef<'a>,
    /// By timestamp, then by log index.
    older: &'a [Version],
}

impl<'a> Chain<'a> {
    /// Oldest first.
    pub fn versions(self) -> impl DoubleEndedIterator<Item = VersionRef<'a>> {
        self.older.iter().map(Version::get).chain([self.newest])
    }

    /// Whether there is only one version.
    pub fn is_single(self) -> bool {
        self.older.is_empty()
    }

    /// The version a reader at `at` sees, and when it was written; an intent was at `commit`, or not yet.
    #[inline]
    pub fn as_of(self, at: AsOf, commit: Option<AsOf>) -> Option<(VersionRef<'a>, AsOf)> {
        let seen = |version: VersionRef<'a>| {
            let written = version.written(commit)?;
            at.includes(written).then_some((version, written))
        };
        // Nearly always the newest one.
        seen(self.newest).or_else(|| self.older.iter().rev().map(Version::get).find_map(seen))
    }

    /// Whether garbage collection has something to do for the newest version: it stands above another one or is a
    /// delete.
    pub fn is_garbage_ahead(self) -> bool {
        !self.is_single() || self.newest.row.is_none()
    }
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct BucketTree {
    newest: PackedTree,
    older: OlderVersions,
}

impl BucketTree {
    /// Keys.
    pub fn len(&self) -> usize {
        self.newest.len()
    }

    pub fn is_empty(&self) -> bool {
        self.newest.is_empty()
    }

    /// Bytes allocated.
    pub fn bytes(&self) -> u64 {
        self.newest.bytes() + self.older.bytes
    }

    /// The same, counted anew.
    pub fn recount_bytes(&self) -> u64 {
        self.newest.recount_bytes() + self.older.recount_bytes()
    }

    /// Bytes of older versions, which are not needed for good.
    pub fn older_bytes(&self) -> u64 {
        self.older.bytes
    }

    pub fn get(&self, key: &[u8]) -> Option<Chain<'_>> {
        let record = self.newest.get(key)?;
        let older = if record.has_older { self.older.get(key) } else { &[] };
        Some(Chain { newest: record.version, older })
    }

    /// The keys in `range`, in order; none if it ends before it starts.
    pub fn range(&self, range: KeyRange<'_>) -> Rows<'_> {
        Rows { newest: self.newest.range(range), older: Some(&self.older) }
    }

    /// Puts a version in its place; gives the one of the same log index and timestamp it replaces.
    pub fn put(&mut self, key: &[u8], version: VersionRef<'_>) -> Option<Version> {
        let mut replaced = None;
        self.newest.put(key, version, |Record { version: found, has_older }| {
            if version.rank() == found.rank() {
                replaced = Some(found.into());
                return Merge::Replace { has_older };
            }
            if version.rank() > found.rank() {
                self.older.add(key, found);
                return Merge::Replace { has_older: true };
            }
            replaced = self.older.add(key, version);
            Merge::Keep { has_older: true }
        });
        replaced
    }

    /// Adds keys in order behind all there are, each with its only version.
    pub fn append<'a>(&mut self, rows: &[(&'a [u8], VersionRef<'a>)]) {
        let entry = |&(key, version): &(&'a [u8], VersionRef<'a>)| {
            (KeyRef::from(key), Record { version, has_older: false })
        };
        self.newest.append(&rows.iter().map(entry).collect::<Vec<_>>());
    }

    /// Makes the newest version of a key, an intent, an ordinary one; gives the versions there are.
    pub fn resolve(&mut self, key: &[u8], commit: AsOf) -> Option<Chain<'_>> {
        self.newest.resolve(key, commit);
        self.get(key)
    }

    /// Takes out the versions for which `keep` is false.
    pub fn take_unless(
        &mut self,
        key: &[u8],
        keep: impl Fn(VersionRef<'_>) -> bool,
    ) -> Vec<Version> {
        let Some(Record { version, has_older }) = self.newest.get(key) else { return Vec::new() };
        let keeps_newest = keep(version);
        let take = |older: &mut Vec<Version>| older.extract_if(.., |v| !keep(v.get())).collect();
        let mut taken = if has_older { self.take_older(key, take) } else { Vec::new() };
        if !keeps_newest {
            taken.extend(self.take_newest(key));
        }
        taken
    }

    /// Takes out what no reader at `horizon` or later can see: everything below the version seen at
    /// `horizon`, and that version too if it is a delete and the newest.
    pub fn prune(&mut self, key: &[u8], horizon: AsOf) -> Vec<Version> {
        let Some(Chain { newest, older }) = self.get(key) else { return Vec::new() };
        let is_seen = |version: VersionRef<'_>| {
            version.written(None).is_some_and(|written| horizon.includes(written))
        };
        let gone = is_seen(newest) && newest.row.is_none();
        if gone && basalt_runtime::canary!(CollectDeleteAlone) {
            return self.take_newest(key).into_iter().collect();
        }
        let unseen = match is_seen(newest) {
            true => older.len(),
            false => older.iter().rposition(|version| is_seen(version.get())).unwrap_or(0),
        };
        let take = |older: &mut Vec<Version>| older.drain(..unseen).collect();
        let mut taken = if unseen > 0 { self.take_older(key, take) } else { Vec::new() };
        if gone {
            taken.extend(self.take_newest(key));
        }
        taken
    }

    /// Takes the last key out, and shows its versions.
    pub fn pop_last(&mut self, mut show: impl FnMut(KeyRef<'_>, VersionRef<'_>)) -> Option<()> {
        let BucketTree { newest, older } = self;
        newest.pop_last(|key, record| {
            if record.has_older {
                let older = older.take(key.to_key().as_slice(), std::mem::take);
                older.iter().for_each(|version| show(key, version.get()));
            }
            show(key, record.version);
        })
    }

    fn take_older(
        &mut self,
        key: &[u8],
        take: impl FnOnce(&mut Vec<Version>) -> Vec<Version>,
    ) -> Vec<Version> {
        let taken = self.older.take(key, take);
        if self.older.get(key).is_empty() {
            self.newest.set_has_older(key, false);
        }
        taken
    }

    /// Takes the newest version of a key out. The next one takes its place, if there is one.
    fn take_newest(&mut self, key: &[u8]) -> Option<Version> {
        let Record { version, has_older } = self.newest.get(key)?;
        let taken = version.into();
        let next = if has_older {
            self.older.take(key, |older| older.pop().into_iter().collect()).pop()
        } else {
            None
        };
        match next {
            Some(next) => {
                let has_older = !self.older.get(key).is_empty();
                self.newest.put(key, next.get(), |_| Merge::Replace { has_older });
            }
            None => self.newest.remove(key),
        }
        Some(taken)
    }
}

/// Keys in order, with their versions.
#[derive(Clone, Debug, Default)]
pub struct Rows<'a> {
    newest: btree::Range<'a>,
    older: Option<&'a OlderVersions>,
}

impl<'a> Rows<'a> {
    /// As [`packed::Range::next_settled`].
    pub fn next_settled(&mut self, at: AsOf, most: usize) -> Option<SettledRows<'a>> {
        self.newest.next_settled(at, most)
    }

    #[inline]
    fn with_older(&self, (key, record): (KeyRef<'a>, Record<'a>)) -> (KeyRef<'a>, Chain<'a>) {
        let older = self.older.filter(|_| record.has_older);
        let older = older.map_or(&[][..], |older| older.get(key.to_key().as_slice()));
        (key, Chain { newest: record.version, older })
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = (KeyRef<'a>, Chain<'a>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let next = self.newest.next()?;
        Some(self.with_older(next))
    }
}

impl DoubleEndedIterator for Rows<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let next = self.newest.next_back()?;
        Some(self.with_older(next))
    }
}

/// Versions below the newest one, oldest first.
#[derive(Clone, Debug, Default)]
struct OlderVersions {
    /// No list is empty.
    versions: BTreeMap<Key, Vec<Version>>,
    bytes: u64,
}

impl OlderVersions {
    fn get(&self, key: &[u8]) -> &[Version] {
        self.versions.get(key).map_or(&[], Vec::as_slice)
    }

    /// Puts a version in its place; gives the one of the same log index and timestamp it replaces.
    fn add(&mut self, key: &[u8], version: VersionRef<'_>) -> Option<Version> {
        let added = Version::from(version);
        self.bytes += added.heap_bytes();
        let key = Key::new(key);
        let entry_bytes = entry_bytes(&key);
        let versions = match self.versions.entry(key) {
            Entry::Vacant(vacant) => {
                let versions = vacant.insert(vec![added]);
                self.bytes += entry_bytes + list_bytes(versions);
                return None;
            }
            Entry::Occupied(versions) => versions.into_mut(),
        };
        let before = list_bytes(versions);
        let at = versions.partition_point(|other| other.get().rank() < version.rank());
        let is_same = versions.get(at).is_some_and(|other| other.get().rank() == version.rank());
        let replaced = if is_same {
            let replaced = std::mem::replace(&mut versions[at], added);
            self.bytes -= replaced.heap_bytes();
            Some(replaced)
        } else {
            versions.insert(at, added);
            None
        };
        self.bytes = self.bytes + list_bytes(versions) - before;
        replaced
    }

    /// Changes the versions of a key by `take`, which gives those it took out.
    fn take(
        &mut self,
        key: &[u8],
        take: impl FnOnce(&mut Vec<Version>) -> Vec<Version>,
    ) -> Vec<Version> {
        let Some(versions) = self.versions.get_mut(key) else { return Vec::new() };
        self.bytes -= list_bytes(versions);
        let taken = take(versions);
        self.bytes -= taken.iter().map(Version::heap_bytes).sum::<u64>();
        if versions.is_empty() {
            self.bytes -= self.versions.remove_entry(key).map_or(0, |(key, _)| entry_bytes(&key));
        } else {
            // A list that was long once is not for ever.
            if versions.len() < versions.capacity() / 4 {
                versions.shrink_to_fit();
            }
            self.bytes += list_bytes(versions);
        }
        taken
    }

    fn recount_bytes(&self) -> u64 {
        let bytes = |(key, versions): (&Key, &Vec<Version>)| {
            let rows: u64 = versions.iter().map(Version::heap_bytes).sum();
            entry_bytes(key) + list_bytes(versions) + rows
        };
        self.versions.iter().map(bytes).sum()
    }
}

fn entry_bytes(key: &Key) -> u64 {
    OrderedIndex::<Vec<Version>>::ENTRY_BYTES + key.heap_bytes()
}

fn list_bytes(versions: &Vec<Version>) -> u64 {
    allocation_bytes(versions.capacity() * size_of::<Version>())
}
