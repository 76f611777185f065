//! A leaf: the entries of neighbouring keys, side by side in one allocation.
//!
//! ```text
//!   0        21       21 + 16k     + p                      used            size − 4n        size
//!   ├────────┼────────┼────────────┼─────────┬───┬──────────┼───────────────┼────────┬────────┤
//!   │ header │ stamps │ prefix     │ entry 0 │ … │ entry    │     free      │ slot   │ …  slot│
//!   │        │ 1 … k  │ of keys    │         │   │ n − 1    │               │ n − 1  │       0│
//! ```
//! A *stamp* is when a version was written: many rows of one statement share one. [`entry`](super::entry) says how
//! entries are written. The header:
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 16 | the newest commit timestamp, and the highest log index; or later ones |
//! | 16 | 2 | entries that are not settled |
//! | 18 | 1 | k, at least 1 |
//! | 19 | 2 | where in a row the key behind the prefix is, and its length there |
//!
//! A slot is, from its lowest bits: 14 of the entry's offset; 3 of the number of its stamp if the entry is nothing but a
//! row, otherwise 0; and the first 15 of the key behind the prefix. A search seldom looks at an entry that it does not want.
//!
//! Invariants:
//! - Keys ascend, and so do offsets. Entries are gapless: one ends where the next begins.
//! - Every key begins with the prefix, which is as long as it could be when the leaf was last [written](Leaf::suited).
//! - The size is one of [few](size_class).
//! - Where there are several entries, all of them are within [`LEAF_BYTES_MAX`]. What is larger has a leaf to itself.

use std::cmp::Ordering;
use std::ops::Range;

use basalt_base::{LogIndex, Timestamp};
use basalt_runtime::memory::allocation_bytes;

use super::entry::{Form, HAS_KEY, HAS_OLDER, HAS_ROW, IS_INTENT, STAMPS, read_written, varint};
use super::record::Record;
use crate::key::KeyRef;
use crate::version::{AsOf, VersionRef};

/// Bytes of a full leaf.
pub const LEAF_BYTES: usize = 12 << 10;
/// Bytes up to which a full leaf grows when its rows do.
pub const LEAF_BYTES_MAX: usize = (16 << 10) - 64;

const NEWEST: usize = 0;
const UNSETTLED: usize = 16;
const STAMP_COUNT: usize = 18;
const KEY_PLACE: usize = 19;
/// Bytes before the stamps.
const HEADER: usize = 21;
const STAMP: usize = 16;
const SLOT: usize = 4;
const PREFIX_MAX: usize = u8::MAX as usize;
/// So many entries or more share a stamp that the leaf keeps.
const SHARERS_MIN: usize = 4;
/// Keys are looked for in so many bytes of a row.
const KEY_PLACES: usize = 64;

/// Bits of an offset in a slot.
const OFFSET_BITS: u32 = 14;
const OFFSET_MASK: u32 = (1 << OFFSET_BITS) - 1;
/// Bits below those of the key.
const HEAD_BITS: u32 = 17;

/// See the module.
#[derive(Clone, Debug)]
pub struct Leaf {
    bytes: Box<[u8]>,
    /// Where the last entry ends.
    used: u32,
    len: u16,
    prefix: u8,
}

const _: () = assert!(size_of::<Leaf>() == 24);
// An intent that is resolved may grow by some bytes before its leaf is cut.
const _: () = assert!(LEAF_BYTES_MAX + 32 < 1 << OFFSET_BITS);
const _: () = assert!(STAMPS << OFFSET_BITS <= 1 << HEAD_BITS);

/// Entries of a leaf, neighbours.
type Part<'a> = (&'a Leaf, Range<usize>);

impl Leaf {
    /// A leaf of one entry, next to whose key others will come that begin with `prefix` of its bytes.
    pub fn new(key: &[u8], prefix: usize, record: Record<'_>) -> Leaf {
        let prefix = key.len().min(prefix).min(PREFIX_MAX);
        let place = place_of_key([(key.into(), record); 2], prefix);
        let VersionRef { ts, log_index, .. } = record.version;
        let mut leaf = Leaf::empty(key[..prefix].into(), place, &[AsOf { ts, log_index }]);
        leaf.insert(0, key, record);
        leaf
    }

    /// A leaf with as many of these entries as it has room for, at least one, and how many they are.
    pub fn of(entries: &[(KeyRef<'_>, Record<'_>)]) -> (Leaf, usize) {
        let mut least = HEADER + STAMP;
        let may_fit = entries.iter().take_while(|(_, Record { version, .. })| {
            least += version.row.map_or(0, <[u8]>::len) + SLOT;
            least <= LEAF_BYTES
        });
        let entries = &entries[..may_fit.count().max(1)];
        let written = entries.iter().map(|(_, record)| written(record)).collect();
        let leaf = Leaf::suited_to([entries[0], entries[entries.len() - 1]], written, PREFIX_MAX);
        let leaf = leaf.filled_with(entries.iter().copied(), (LEAF_BYTES, entries.len()));
        let taken = leaf.len();
        (leaf, taken)
    }

    /// A leaf without entries, but with all that says how they are to be written.
    fn empty(prefix: KeyRef<'_>, (at, len): (usize, usize), stamps: &[AsOf]) -> Leaf {
        let mut bytes = vec![0; HEADER];
        bytes[STAMP_COUNT] = stamps.len() as u8;
        bytes[KEY_PLACE..HEADER].copy_from_slice(&[at as u8, len as u8]);
        for stamp in stamps {
            bytes.extend_from_slice(&stamp_bytes(*stamp));
        }
        prefix.append_to(&mut bytes);
        let used = bytes.len() as u32;
        Leaf { bytes: bytes.into_boxed_slice(), used, len: 0, prefix: prefix.len() as u8 }
    }

    pub fn prefix_len(&self) -> usize {
        usize::from(self.prefix)
    }

    pub fn len(&self) -> usize {
        usize::from(self.len)
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes in use.
    pub fn size(&self) -> usize {
        self.used() + SLOT * self.len()
    }

    /// Bytes allocated.
    pub fn heap_bytes(&self) -> u64 {
        allocation_bytes(self.bytes.len())
    }

    /// Bytes in use with one more entry, or a few more.
    pub fn size_with(&self, key: &[u8], record: Record<'_>) -> usize {
        let shared = common_bytes(self.prefix(), key);
        if shared < self.prefix_len() {
            let leaf = self.alike(0..self.len(), shared);
            return size_of_parts(&leaf, &[(self, 0..self.len())]) + leaf.entry_bytes(key, record);
        }
        self.size() + self.entry_bytes(key, record)
    }

    /// What an entry under a key that begins with the prefix takes.
    fn entry_bytes(&self, key: &[u8], record: Record<'_>) -> usize {
        let row = record.version.row.map_or(0, <[u8]>::len);
        // Once an intent is resolved, there will be another stamp.
        let later = if record.version.is_intent() { STAMP } else { 0 };
        self.form(key[self.prefix_len()..].into(), record).len() + row + SLOT + later
    }

    /// Bytes in use with another record in the place of an entry's.
    pub fn size_replacing(&self, at: usize, key: &[u8], record: Record<'_>) -> usize {
        let old = self.end(at) - self.start(at);
        self.size() + self.entry_bytes(key, record) - old - SLOT
    }

    /// Where a key is, or would be.
    pub fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.prefix();
        let Some(rest) = key.strip_prefix(prefix) else {
            return Err(if key < prefix { 0 } else { self.len() });
        };
        let head = head_of(rest.into());
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = low.midpoint(high);
            let order = (self.slot(middle) >> HEAD_BITS).cmp(&head);
            match order.then_with(|| self.entry(middle).rest.cmp(rest)) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    pub fn key(&self, at: usize) -> KeyRef<'_> {
        KeyRef::new(self.prefix(), self.entry(at).rest)
    }

    pub fn record(&self, at: usize) -> Record<'_> {
        self.entry(at).record()
    }

    /// An entry's key and record.
    pub fn get(&self, at: usize) -> (KeyRef<'_>, Record<'_>) {
        let entry = self.entry(at);
        (KeyRef::new(self.prefix(), entry.rest), entry.record())
    }

    /// Appends the rows of neighbouring entries, at least one, where all of the leaf's are settled.
    pub fn append_rows<'a>(&'a self, at: Range<usize>, rows: &mut Vec<&'a [u8]>) {
        let before = rows.len();
        rows.resize(before + at.len(), &[]);
        let slots = self.bytes.len() - SLOT * at.end..self.bytes.len() - SLOT * at.start;
        let mut end = self.end(at.end - 1);
        // The last entry's slot comes first.
        let places = rows[before..].iter_mut().rev().zip(at.rev());
        for ((row, at), slot) in places.zip(self.bytes[slots].as_chunks().0) {
            let slot = u32::from_le_bytes(*slot);
            let start = (slot & OFFSET_MASK) as usize;
            *row = match stamp_number(slot) {
                0 => self.entry(at).row,
                _ => &self.bytes[start..end],
            };
            end = start;
        }
    }

    /// When the last of the rows was written, or later; `None` unless all of them are settled.
    pub fn settled(&self) -> Option<AsOf> {
        (self.unsettled() == 0).then(|| self.stamp_at(NEWEST))
    }

    /// Puts an entry in front of the one that is at `at`, and has the next higher key.
    pub fn insert(&mut self, at: usize, key: &[u8], record: Record<'_>) {
        if !key.starts_with(self.prefix()) {
            let leaf = self.alike(0..self.len(), common_bytes(self.prefix(), key));
            *self = leaf.filled(&[(&*self, 0..self.len())]);
        }
        self.note_written(record.version);
        let rest = &key[self.prefix_len()..];
        let form = self.form(rest.into(), record);
        let row = record.version.row.unwrap_or_default();
        let bytes = form.len() + row.len();
        if self.size() + bytes + SLOT > self.bytes.len() {
            // It has to be copied anyway, and has enough keys to tell what others will be like.
            let prefix = self.longest_prefix(rest);
            if prefix > self.prefix_len() && self.size() > LEAF_BYTES / 2 {
                *self = self.part(0..self.len(), prefix);
                return self.insert(at, key, record);
            }
            self.reserve(bytes + SLOT);
        }
        let start = if at == self.len() { self.used() } else { self.start(at) };
        self.resize(at, start..start, bytes);
        let slots = self.bytes.len() - SLOT * self.len()..self.bytes.len() - SLOT * at;
        self.bytes.copy_within(slots.clone(), slots.start - SLOT);
        self.len += 1;
        self.set_slot(at, slot(rest.into(), &form, start));
        form.write(rest, &mut self.bytes[start..]);
        self.bytes[start + form.len()..start + bytes].copy_from_slice(row);
        self.count_unsettled(false, !record.is_settled());
    }

    /// Puts another version in the place of an entry's, whose key this is.
    pub fn replace(&mut self, at: usize, key: &[u8], record: Record<'_>) {
        self.note_written(record.version);
        let was_settled = self.record(at).is_settled();
        let rest = &key[self.prefix_len()..];
        let form = self.form(rest.into(), record);
        let row = record.version.row.unwrap_or_default();
        let (old, bytes) = (self.start(at)..self.end(at), form.len() + row.len());
        self.reserve(bytes.saturating_sub(old.len()));
        self.resize(at + 1, old.clone(), bytes);
        self.set_slot(at, slot(rest.into(), &form, old.start));
        form.write(rest, &mut self.bytes[old.start..]);
        self.bytes[old.start + form.len()..old.start + bytes].copy_from_slice(row);
        self.count_unsettled(!was_settled, !record.is_settled());
        self.shrink();
    }

    /// Makes an entry's version, an intent, one that was written at `commit`.
    pub fn resolve(&mut self, at: usize, commit: AsOf) {
        let Record { version, has_older } = self.record(at);
        assert!(version.is_intent(), "a version of {} is resolved again", version.ts);
        if usize::from(self.unsettled()) >= SHARERS_MIN {
            // Others of the same statement, which will have it too.
            self.add_stamp(commit);
        }
        let AsOf { ts, log_index } = commit;
        self.note_written(VersionRef { ts, log_index, row: None });
        self.rewrite(at, commit, has_older);
    }

    pub fn set_has_older(&mut self, at: usize, has_older: bool) {
        let Record { version: VersionRef { ts, log_index, .. }, has_older: before } =
            self.record(at);
        if has_older != before {
            self.rewrite(at, AsOf { ts, log_index }, has_older);
        }
    }

    /// Writes an entry anew whose key and row stay.
    fn rewrite(&mut self, at: usize, written: AsOf, has_older: bool) {
        let Entry { rest, row, .. } = self.entry(at);
        let before = self.record(at);
        let version = VersionRef { ts: written.ts, log_index: written.log_index, ..before.version };
        let after = Record { version, has_older };
        let (form, rest) = (self.form(rest.into(), after), KeyRef::from(rest).to_key());
        let unsettled = (!before.is_settled(), !after.is_settled());
        let old = self.start(at)..self.end(at) - row.len();
        self.reserve(form.len().saturating_sub(old.len()));
        self.resize(at + 1, old.clone(), form.len());
        self.set_slot(at, slot(rest.as_slice().into(), &form, old.start));
        form.write(rest.as_slice(), &mut self.bytes[old.start..]);
        self.count_unsettled(unsettled.0, unsettled.1);
    }

    pub fn remove(&mut self, at: usize) {
        let was_settled = self.record(at).is_settled();
        let old = self.start(at)..self.end(at);
        self.resize(at + 1, old, 0);
        let slots = self.bytes.len() - SLOT * self.len()..self.bytes.len() - SLOT * (at + 1);
        self.bytes.copy_within(slots.clone(), slots.start + SLOT);
        self.len -= 1;
        self.count_unsettled(!was_settled, false);
        self.shrink();
    }

    /// Takes the entries from `at` on out, into another leaf. Both keep some.
    pub fn split_off(&mut self, at: usize) -> Leaf {
        let right = self.part(at..self.len(), PREFIX_MAX);
        *self = self.part(0..at, PREFIX_MAX);
        right
    }

    /// Writes the entries anew where that makes room for more of them; `false` if there is not much to gain.
    pub fn pack(&mut self) -> bool {
        let before = self.size();
        let plain = (0..self.len()).filter(|at| self.plain(*at) != 0);
        // An entry that is no plain row is longer by some bytes.
        if (self.len() - plain.count()) * 8 < LEAF_BYTES / 32 {
            return false;
        }
        *self = self.part(0..self.len(), PREFIX_MAX);
        self.size() + LEAF_BYTES / 32 < before
    }

    /// A leaf with the entries of two neighbours, unless it were longer than so many bytes.
    pub fn joined(&self, next: &Leaf, size_max: usize) -> Option<Leaf> {
        let parts = [(self, 0..self.len()), (next, 0..next.len())];
        let leaf = Leaf::suited(&parts, PREFIX_MAX);
        (size_of_parts(&leaf, &parts) <= size_max).then(|| leaf.filled(&parts))
    }

    /// The entry in the middle of the bytes; not the first.
    pub fn middle(&self) -> usize {
        let half = self.used().midpoint(self.start(0));
        let (mut low, mut high) = (1, self.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.start(middle) < half { low = middle + 1 } else { high = middle }
        }
        low.min(self.len() - 1)
    }

    /// A leaf with some of the entries, at least one. It takes no more bytes for them than this one.
    fn part(&self, at: Range<usize>, prefix_max: usize) -> Leaf {
        let bytes = self.end(at.end - 1) - self.start(at.start) + SLOT * at.len();
        let parts = [(self, at.clone())];
        let leaf = Leaf::suited(&parts, prefix_max).filled(&parts);
        if leaf.size() <= self.start(0) + bytes {
            return leaf;
        }
        // Its first stamp is far from all others.
        self.alike(at, leaf.prefix_len()).filled(&parts)
    }

    /// An empty leaf that suits these entries, at least one. Its prefix is no longer than `prefix_max`.
    fn suited(parts: &[Part<'_>], prefix_max: usize) -> Leaf {
        let written = entries(parts).map(|(_, record)| written(&record));
        Leaf::suited_to(ends(parts), written.collect(), prefix_max)
    }

    /// An empty leaf that suits entries from the first to the last of these, written at these times.
    fn suited_to(
        ends: [(KeyRef<'_>, Record<'_>); 2],
        written: Vec<AsOf>,
        prefix_max: usize,
    ) -> Leaf {
        let [first, last] = ends.map(|(key, _)| key);
        let prefix = first.common_bytes(last).min(prefix_max);
        let place = place_of_key(ends, prefix);
        Leaf::empty(first.truncated(prefix), place, &shared_stamps(written))
    }

    /// An empty leaf for some of the entries, with the stamps of this one and a prefix of this length.
    fn alike(&self, at: Range<usize>, prefix: usize) -> Leaf {
        let stamps: Vec<AsOf> =
            (1..=self.bytes[STAMP_COUNT]).map(|number| self.stamp(number)).collect();
        let ends = ends(&[(self, at)]);
        let Range { start, end } = self.key_place();
        let moved = (start + prefix).checked_sub(self.prefix_len()).filter(|_| start < end);
        let place = match moved {
            Some(start) if start < end && end <= PREFIX_MAX => (start, end - start),
            _ => place_of_key(ends, prefix),
        };
        Leaf::empty(ends[0].0.truncated(prefix), place, &stamps)
    }

    /// An empty leaf, with these entries.
    fn filled(self, parts: &[Part<'_>]) -> Leaf {
        let count = parts.iter().map(|(_, at)| at.len()).sum();
        self.filled_with(entries(parts), (usize::MAX, count))
    }

    /// An empty leaf, with entries up to `size_max` bytes, at least one. There are `count` of them.
    fn filled_with<'a>(
        self,
        entries: impl Iterator<Item = (KeyRef<'a>, Record<'a>)>,
        (size_max, count): (usize, usize),
    ) -> Leaf {
        let prefix = self.prefix_len();
        let mut bytes = Vec::with_capacity(LEAF_BYTES);
        let mut slots: Vec<[u8; SLOT]> = Vec::with_capacity(count);
        bytes.extend_from_slice(&self.bytes[..self.used()]);
        let (mut newest, mut unsettled) = (AsOf { ts: Timestamp(0), log_index: LogIndex(0) }, 0);
        for (key, record) in entries {
            let rest = key.skip(prefix);
            let form = self.form(rest, record);
            let entry = form.len() + record.version.row.map_or(0, <[u8]>::len) + SLOT;
            if !slots.is_empty() && bytes.len() + SLOT * slots.len() + entry > size_max {
                break;
            }
            slots.push(slot(rest, &form, bytes.len()).to_le_bytes());
            form.append_to(rest, &mut bytes);
            bytes.extend_from_slice(record.version.row.unwrap_or_default());
            newest = later(newest, record.version);
            unsettled += u16::from(!record.is_settled());
        }
        bytes[NEWEST..NEWEST + STAMP].copy_from_slice(&stamp_bytes(newest));
        bytes[UNSETTLED..UNSETTLED + 2].copy_from_slice(&unsettled.to_le_bytes());
        slots.reverse();
        let (used, len) = (bytes.len() as u32, slots.len() as u16);
        let slots = slots.as_flattened();
        let bytes = block(&bytes, slots, bytes.len() + slots.len());
        Leaf { bytes, used, len, prefix: self.prefix }
    }

    /// What all keys have in common, and another one that has the same prefix and this behind it.
    fn longest_prefix(&self, rest: &[u8]) -> usize {
        if self.is_empty() {
            return 0;
        }
        let (first, last) = (self.entry(0).rest, self.entry(self.len() - 1).rest);
        let more = common_bytes(first, last).min(common_bytes(first, rest));
        (self.prefix_len() + more).min(PREFIX_MAX)
    }

    /// Takes note of when a version was written that is about to come here.
    fn note_written(&mut self, version: VersionRef<'_>) {
        if version.is_intent() {
            return;
        }
        // No entry depends on what was never set.
        if self.stamp(1).ts == Timestamp::MAX {
            self.bytes[HEADER..HEADER + 8].copy_from_slice(&version.ts.0.to_le_bytes());
        }
        let before = self.stamp_at(NEWEST);
        if version.rank() == (before.ts, before.log_index) {
            // Where one came twice, others may follow.
            self.add_stamp(before);
        }
        let newest = later(before, version);
        self.bytes[NEWEST..NEWEST + STAMP].copy_from_slice(&stamp_bytes(newest));
    }

    /// Adds a stamp, unless it is there or there is no room.
    fn add_stamp(&mut self, stamp: AsOf) {
        let AsOf { ts, log_index } = stamp;
        let (count, end) = (usize::from(self.bytes[STAMP_COUNT]), self.prefix_start());
        if self.number_of(VersionRef { ts, log_index, row: None }) == 0
            && count + 1 < STAMPS
            && self.size() + STAMP <= self.bytes.len().min(LEAF_BYTES_MAX)
        {
            self.resize(0, end..end, STAMP);
            self.bytes[end..end + STAMP].copy_from_slice(&stamp_bytes(stamp));
            self.bytes[STAMP_COUNT] += 1;
        }
    }

    fn count_unsettled(&mut self, before: bool, after: bool) {
        let count = self.unsettled() - u16::from(before) + u16::from(after);
        self.bytes[UNSETTLED..UNSETTLED + 2].copy_from_slice(&count.to_le_bytes());
    }

    /// Makes room for so many bytes more.
    fn reserve(&mut self, bytes: usize) {
        let size = self.size() + bytes;
        if size > self.bytes.len() {
            self.reallocate(size);
        }
    }

    /// Gives memory back where a good part of it is free.
    fn shrink(&mut self) {
        let size = self.size();
        if size + size / 4 <= self.bytes.len() && size_class(size + size / 8) < self.bytes.len() {
            self.reallocate(size);
        }
    }

    fn reallocate(&mut self, size: usize) {
        let slots = self.bytes.len() - SLOT * self.len();
        self.bytes = block(&self.bytes[..self.used()], &self.bytes[slots..], size);
    }

    /// Makes some of the bytes more or fewer; those behind them move, and with them the entries from `next` on.
    fn resize(&mut self, next: usize, old: Range<usize>, bytes: usize) {
        if old.len() == bytes {
            return;
        }
        let used = self.used();
        self.bytes.copy_within(old.end..used, old.start + bytes);
        self.used = (used + bytes - old.len()) as u32;
        // Where there is a next entry, all of them are short.
        let moved = (bytes as u32).wrapping_sub(old.len() as u32);
        let slots = self.bytes.len() - SLOT * self.len()..self.bytes.len() - SLOT * next;
        for slot in self.bytes[slots].as_chunks_mut::<SLOT>().0 {
            *slot = u32::from_le_bytes(*slot).wrapping_add(moved).to_le_bytes();
        }
    }

    fn form(&self, rest: KeyRef<'_>, record: Record<'_>) -> Form {
        let row = record.version.row.unwrap_or_default();
        let has_key = row.get(self.key_place()).is_some_and(|key| rest == key.into());
        Form::new(rest, has_key, record, (self.number_of(record.version), self.stamp(1)))
    }

    /// The number of the stamp that a version has, 0 if the leaf has none.
    fn number_of(&self, version: VersionRef<'_>) -> u8 {
        let is_its = |number: &u8| {
            let AsOf { ts, log_index } = self.stamp(*number);
            log_index == version.log_index && (ts == version.ts || version.is_intent())
        };
        (1..=self.bytes[STAMP_COUNT]).find(is_its).unwrap_or(0)
    }

    /// The stamp with this number, from 1.
    fn stamp(&self, number: u8) -> AsOf {
        self.stamp_at(HEADER + STAMP * (usize::from(number) - 1))
    }

    fn stamp_at(&self, at: usize) -> AsOf {
        let numbers = self.bytes[at..at + STAMP].as_chunks().0;
        let (ts, log_index) = (u64::from_le_bytes(numbers[0]), u64::from_le_bytes(numbers[1]));
        AsOf { ts: Timestamp(ts), log_index: LogIndex(log_index) }
    }

    fn unsettled(&self) -> u16 {
        u16::from_le_bytes([self.bytes[UNSETTLED], self.bytes[UNSETTLED + 1]])
    }

    /// Where the key behind the prefix is in a row. Nowhere, if this is empty and the key is not.
    fn key_place(&self) -> Range<usize> {
        let start = usize::from(self.bytes[KEY_PLACE]);
        start..start + usize::from(self.bytes[KEY_PLACE + 1])
    }

    fn prefix(&self) -> &[u8] {
        let start = self.prefix_start();
        &self.bytes[start..start + self.prefix_len()]
    }

    /// Where the stamps end.
    fn prefix_start(&self) -> usize {
        HEADER + STAMP * usize::from(self.bytes[STAMP_COUNT])
    }

    fn used(&self) -> usize {
        self.used as usize
    }

    fn entry(&self, at: usize) -> Entry<'_> {
        let bytes = &self.bytes[self.start(at)..self.end(at)];
        let (plain, mut at) = (self.plain(at), 0);
        if plain != 0 {
            let flags = HAS_ROW | HAS_KEY;
            return Entry {
                flags,
                rest: &bytes[self.key_place()],
                written: self.stamp(plain),
                row: bytes,
            };
        }
        let flags = bytes[0];
        at += 1;
        let rest = if flags & HAS_KEY == 0 {
            let len = varint(bytes, &mut at) as usize;
            at += len;
            Some(&bytes[at - len..at])
        } else {
            None
        };
        let written = match flags % STAMPS as u8 {
            0 => read_written(bytes, &mut at, flags & IS_INTENT != 0, self.stamp(1)),
            number => self.stamp(number),
        };
        let row = &bytes[at..];
        Entry { flags, rest: rest.unwrap_or_else(|| &row[self.key_place()]), written, row }
    }

    fn start(&self, at: usize) -> usize {
        (self.slot(at) & OFFSET_MASK) as usize
    }

    fn end(&self, at: usize) -> usize {
        if at + 1 == self.len() { self.used() } else { self.start(at + 1) }
    }

    /// The number of an entry's stamp if it is nothing but a row, otherwise 0.
    fn plain(&self, at: usize) -> u8 {
        stamp_number(self.slot(at))
    }

    fn slot(&self, at: usize) -> u32 {
        let slots = self.bytes.as_rchunks().1;
        u32::from_le_bytes(slots[slots.len() - 1 - at])
    }

    fn set_slot(&mut self, at: usize, slot: u32) {
        let from = self.bytes.len() - SLOT * (at + 1);
        self.bytes[from..from + SLOT].copy_from_slice(&slot.to_le_bytes());
    }

    /// What the module says about a leaf.
    #[cfg(test)]
    pub fn check(&self) {
        assert_eq!(size_class(self.bytes.len()), self.bytes.len());
        assert_eq!(self.heap_bytes(), self.bytes.len() as u64, "a size of the allocator's");
        assert!(self.len() <= 1 || self.size() <= LEAF_BYTES_MAX, "{} bytes", self.size());
        let mut end = self.prefix_start() + self.prefix_len();
        for at in 0..self.len() {
            assert_eq!(self.start(at), end, "entry {at}");
            assert_eq!(self.slot(at) >> HEAD_BITS, head_of(self.entry(at).rest.into()));
            assert!(at == 0 || self.key(at - 1) < self.key(at), "entry {at}");
            end = self.end(at);
        }
        assert_eq!(end, self.used());
        assert!(self.size() <= self.bytes.len());
        let records = || (0..self.len()).map(|at| self.record(at));
        let unsettled = records().filter(|record| !record.is_settled()).count();
        assert_eq!(usize::from(self.unsettled()), unsettled);
        let newest = self.stamp_at(NEWEST);
        assert!(records().all(|record| later(newest, record.version) == newest));
    }
}

/// An entry as it is read.
struct Entry<'a> {
    flags: u8,
    /// The key behind the prefix.
    rest: &'a [u8],
    /// Of an intent only the log index counts.
    written: AsOf,
    row: &'a [u8],
}

impl<'a> Entry<'a> {
    fn record(&self) -> Record<'a> {
        let is_intent = self.flags & IS_INTENT != 0;
        let version = VersionRef {
            ts: if is_intent { Timestamp::MAX } else { self.written.ts },
            log_index: self.written.log_index,
            row: (self.flags & HAS_ROW != 0).then_some(self.row),
        };
        Record { version, has_older: self.flags & HAS_OLDER != 0 }
    }
}

fn entries<'a>(parts: &[Part<'a>]) -> impl Iterator<Item = (KeyRef<'a>, Record<'a>)> {
    parts.iter().flat_map(|(leaf, at)| at.clone().map(|at| leaf.get(at)))
}

/// Bytes in use in an empty leaf, once it has these entries.
fn size_of_parts(leaf: &Leaf, parts: &[Part<'_>]) -> usize {
    let entry = |(key, record): (KeyRef<'_>, Record<'_>)| {
        let row = record.version.row.map_or(0, <[u8]>::len);
        leaf.form(key.skip(leaf.prefix_len()), record).len() + row + SLOT
    };
    leaf.used() + entries(parts).map(entry).sum::<usize>()
}

/// When a version was written; of an intent only the log index counts.
fn written(record: &Record<'_>) -> AsOf {
    let VersionRef { ts, log_index, .. } = record.version;
    AsOf { ts, log_index }
}

/// The first and the last entry.
fn ends<'a>(parts: &[Part<'a>]) -> [(KeyRef<'a>, Record<'a>); 2] {
    let (first, last) = (&parts[0], &parts[parts.len() - 1]);
    [first.0.get(first.1.start), last.0.get(last.1.end - 1)]
}

/// Where in both rows their keys behind the prefix are, and the length there. Empty if that is nowhere.
fn place_of_key(ends: [(KeyRef<'_>, Record<'_>); 2], prefix: usize) -> (usize, usize) {
    let [first, last] =
        ends.map(|(key, record)| (key.skip(prefix), record.version.row.unwrap_or_default()));
    let len = first.0.len();
    let has_key = |(key, row): (KeyRef<'_>, &[u8]), at: usize| {
        row.get(at..at + len).is_some_and(|found| key == found.into())
    };
    let place = (0..KEY_PLACES).find(|at| has_key(last, *at) && has_key(first, *at));
    // Its end stays where it is when the prefix grows.
    place.filter(|at| at + len <= PREFIX_MAX).map_or((0, 0), |at| (at, len))
}

/// The stamps to be kept of when versions were written: those that many of them have, at least one.
fn shared_stamps(mut written: Vec<AsOf>) -> Vec<AsOf> {
    written.sort_unstable_by_key(|at| (at.ts, at.log_index));
    let mut shared: Vec<&[AsOf]> = written.chunk_by(|a, b| a == b).collect();
    let first = shared[0][0];
    shared.retain(|same| same.len() >= SHARERS_MIN && same[0].ts != Timestamp::MAX);
    shared.sort_by_key(|same| std::cmp::Reverse(same.len()));
    shared.truncate(STAMPS - 1);
    let shared: Vec<AsOf> = shared.into_iter().map(|same| same[0]).collect();
    if shared.is_empty() { vec![first] } else { shared }
}

/// The later of both, in each respect; an intent was not written yet.
fn later(newest: AsOf, version: VersionRef<'_>) -> AsOf {
    if version.is_intent() {
        return newest;
    }
    AsOf { ts: newest.ts.max(version.ts), log_index: newest.log_index.max(version.log_index) }
}

fn stamp_bytes(stamp: AsOf) -> [u8; STAMP] {
    let mut bytes = [0; STAMP];
    bytes[..8].copy_from_slice(&stamp.ts.0.to_le_bytes());
    bytes[8..].copy_from_slice(&stamp.log_index.0.to_le_bytes());
    bytes
}

/// Bytes allocated for a leaf of so many. Buckets fill alike, and so their leaves grow at the same time: with all sizes that
/// the allocator has, many a page would be left with one leaf that did not grow on, and room that fits nobody else. Of
/// these, few fill their pages.
fn size_class(size: usize) -> usize {
    let sizes = [64, 128, 256, 512, 1_024, 2_048, 3_072, 4_096, 6_144, 8_192];
    let found = sizes.into_iter().find(|class| size <= *class);
    found.unwrap_or_else(|| allocation_bytes(size) as usize)
}

/// An allocation for at least so many bytes: what it begins and ends with, zeros between.
fn block(front: &[u8], back: &[u8], size: usize) -> Box<[u8]> {
    let size = size_class(size);
    let mut bytes = Vec::with_capacity(size);
    bytes.extend_from_slice(front);
    bytes.resize(size - back.len(), 0);
    bytes.extend_from_slice(back);
    bytes.into_boxed_slice()
}

/// The slot of an entry that begins at `start`.
fn slot(rest: KeyRef<'_>, form: &Form, start: usize) -> u32 {
    head_of(rest) << HEAD_BITS | u32::from(form.plain) << OFFSET_BITS | start as u32 & OFFSET_MASK
}

/// The number of the stamp in a slot if its entry is nothing but a row, otherwise 0.
fn stamp_number(slot: u32) -> u8 {
    (slot >> OFFSET_BITS) as u8 % STAMPS as u8
}

/// The first bits of a key behind the prefix, as a number that ascends with the keys.
fn head_of(rest: KeyRef<'_>) -> u32 {
    let mut bytes = rest.bytes().map(u32::from);
    (bytes.next().unwrap_or(0) << 8 | bytes.next().unwrap_or(0)) >> (HEAD_BITS - 16)
}

fn common_bytes(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}
