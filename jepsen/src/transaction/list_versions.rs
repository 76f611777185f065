//! The version order of each list: the operation that appended each element of the longest list
//! read.
//!
//! ```text
//!   key x: longest list read [1 2 4]          appends of x sorted by element
//!          writers           [T0 T3 T5]       1→T0 2→T3 3→T4 4→T5
//!          never read        3 by T4: ordered after [1 2 4], which does not contain it
//! ```

use std::collections::BTreeSet;

use super::writer_index::{Write, Writer, Writers};
use crate::history::{Atom, History, KeyId, OperationId, Outcome, StepKind};
use crate::verdict::CheckError;

/// The positions of the first aborted, unwritten and duplicate element in a key's longest list, or
/// `NO_POSITION` where there is none.
#[derive(Clone, Copy, Debug)]
pub(super) struct InvalidPositions {
    pub first_aborted: u32,
    pub first_garbage: u32,
    pub first_duplicate: u32,
}

const NO_POSITION: u32 = u32::MAX;

/// The inferred version order of every key in a list-append history.
pub(super) struct ListVersions {
    appends: Writers,
    writer_starts: Vec<u32>,
    /// The writer of each element of each key's longest list, concatenated in key order.
    writers: Vec<Writer>,
    pub invalid_positions: Vec<InvalidPositions>,
    /// For each key, the length of the prefix of its longest list that no read contradicts. No
    /// version order is inferred beyond this prefix.
    agreed: Vec<u32>,
    /// For each key, the committed operations whose last append to it was never read.
    unread: Vec<Vec<OperationId>>,
}

impl ListVersions {
    /// Infers the version order of every key from the lists that were read in `history`.
    ///
    /// # Errors
    /// Fails if two appends that did not fail add the same element to one key, because a read of
    /// that element would be ambiguous.
    pub fn new(history: &History) -> Result<ListVersions, CheckError> {
        let appends = Writers::new(history, StepKind::Append)?;
        let keys = history.key_count();
        let mut writer_starts = Vec::with_capacity(keys + 1);
        let mut writers: Vec<Writer> = Vec::new();
        let mut invalid_positions = Vec::with_capacity(keys);
        let mut unread_of = Vec::with_capacity(keys);
        let mut is_read: Vec<bool> = Vec::new();
        let agreed = agreed(history);
        for key in (0..keys as u32).map(KeyId) {
            let key_entries = appends.for_key(key);
            writer_starts.push(writers.len() as u32);
            is_read.clear();
            is_read.resize(key_entries.len(), false);
            invalid_positions.push(resolve_writers(
                history.longest(key),
                key_entries,
                &mut is_read,
                &mut writers,
            ));
            let is_total = agreed[key.0 as usize] as usize == history.longest(key).len();
            unread_of.push(if is_total {
                unread(history, key_entries, &is_read)
            } else {
                Vec::new()
            });
        }
        writer_starts.push(writers.len() as u32);
        Ok(ListVersions {
            appends,
            writer_starts,
            writers,
            invalid_positions,
            agreed,
            unread: unread_of,
        })
    }

    /// Returns the writer of each element of the key's longest list.
    pub fn writers(&self, key: KeyId) -> &[Writer] {
        let key = key.0 as usize;
        &self.writers[self.writer_starts[key] as usize..self.writer_starts[key + 1] as usize]
    }

    /// Returns the writers of the prefix of the key's longest list that no read contradicts.
    pub fn agreed(&self, key: KeyId) -> &[Writer] {
        &self.writers(key)[..self.agreed[key.0 as usize] as usize]
    }

    /// Returns the committed operations whose last append to `key` was never read.
    pub fn unread(&self, key: KeyId) -> &[OperationId] {
        &self.unread[key.0 as usize]
    }

    pub fn writer(&self, key: KeyId, value: Atom) -> Writer {
        self.appends.writer(key, value)
    }

    /// Returns the operation that appended `value` to `key` if that operation failed.
    pub fn aborted_by(&self, key: KeyId, value: Atom) -> Option<OperationId> {
        self.appends.aborted_by(key, value)
    }
}

/// Returns, for each key, the length of the prefix of its longest list that no read contradicts.
fn agreed(history: &History) -> Vec<u32> {
    let keys = (0..history.key_count() as u32).map(KeyId);
    let mut agreed: Vec<u32> = keys.map(|key| history.longest(key).len() as u32).collect();
    if !history.has_stray_lists() {
        return agreed;
    }
    for (_, operation) in history.operations() {
        for step in history.steps_of(operation).iter().filter(|s| s.kind == StepKind::ReadStray) {
            let elements = history.elements(step).unwrap_or_default();
            let pairs = elements.iter().zip(history.longest(step.key));
            let shared = pairs.take_while(|(one, other)| one == other).count() as u32;
            let key_entries = &mut agreed[step.key.0 as usize];
            *key_entries = (*key_entries).min(shared);
        }
    }
    agreed
}

/// Pushes onto `writers` the writer of each element of `longest`, the longest list read from a key.
/// `key_entries` holds the key's appends sorted by value, and the parallel `is_read` is set for
/// each one that the list contains. Returns the positions of the list's first aborted, unwritten
/// and duplicate elements.
fn resolve_writers(
    longest: &[Atom],
    key_entries: &[Write],
    is_read: &mut [bool],
    writers: &mut Vec<Writer>,
) -> InvalidPositions {
    let mut invalid_positions = InvalidPositions {
        first_aborted: NO_POSITION,
        first_garbage: NO_POSITION,
        first_duplicate: NO_POSITION,
    };
    let mut garbage: BTreeSet<Atom> = BTreeSet::new();
    for (position, value) in longest.iter().enumerate() {
        let position = position as u32;
        let found = key_entries.partition_point(|append| append.value < *value);
        let Some(append) = key_entries.get(found).filter(|append| append.value == *value) else {
            invalid_positions.first_garbage = invalid_positions.first_garbage.min(position);
            if !garbage.insert(*value) {
                invalid_positions.first_duplicate = invalid_positions.first_duplicate.min(position);
            }
            writers.push(Writer::UNWRITTEN);
            continue;
        };
        if append.writer == Writer::ABORTED {
            invalid_positions.first_aborted = invalid_positions.first_aborted.min(position);
        }
        if is_read[found] {
            invalid_positions.first_duplicate = invalid_positions.first_duplicate.min(position);
        }
        is_read[found] = true;
        writers.push(append.writer);
    }
    invalid_positions
}

/// Returns the committed operations whose last append to a key was never read, sorted and without
/// duplicates. `key_entries` holds the key's appends, and the parallel `is_read` says which of them
/// a read observed.
fn unread(history: &History, key_entries: &[Write], is_read: &[bool]) -> Vec<OperationId> {
    let mut unread: Vec<OperationId> = Vec::new();
    for (index, append) in key_entries.iter().enumerate() {
        // An element appears several times if it was retried after a failure. The first entry
        // represents all of them.
        let is_same = index > 0 && key_entries[index - 1].value == append.value;
        if is_read[index] || is_same {
            continue;
        }
        let Some(id) = append.writer.operation() else { continue };
        if history.operation(id).outcome == Outcome::Ok && !append.writer.is_intermediate() {
            unread.push(id);
        }
    }
    unread.sort_unstable();
    unread.dedup();
    unread
}
