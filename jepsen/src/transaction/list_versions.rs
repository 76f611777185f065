//! The version order of each list: the operation that appended each element of the longest list
//! read.
//!
//! ```text
//!   key x: longest list read [1 2 4]          appends of x sorted by element
//!          writers           [T0 T3 T5]       1→T0 2→T3 3→T4 4→T5
//!          never read        3 by T4: ordered after [1 2 4], which does not contain it
//! ```

use std::collections::BTreeSet;

use super::writers::{Write, Writer, Writers};
use crate::history::{Atom, History, KeyId, OperationId, Outcome, StepKind};
use crate::verdict::CheckError;

/// The positions of the first aborted, unwritten and duplicate element in a key's longest list, or
/// `NO_POSITION` where there is none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Oddities {
    pub first_aborted: u32,
    pub first_garbage: u32,
    pub first_duplicate: u32,
}

const NOWHERE: u32 = u32::MAX;

/// The inferred version order of every key in a list-append history.
pub(super) struct ListVersions {
    appends: Writers,
    writer_starts: Vec<u32>,
    /// The writer of each element of each key's longest list, concatenated in key order.
    writers: Vec<Writer>,
    pub oddities: Vec<Oddities>,
    /// For each key, the length of the prefix of its longest list that no read contradicts. No
    /// version order is inferred beyond this prefix.
    agreed: Vec<u32>,
    /// For each key, the committed operations whose last append to it was never read.
    unread: Vec<Vec<OperationId>>,
}

impl ListVersions {
    /// Infers the version order of every key.
    ///
    /// # Errors
    /// See [`Writers::new`].
    pub fn new(history: &History) -> Result<ListVersions, CheckError> {
        let appends = Writers::new(history, StepKind::Append)?;
        let keys = history.key_count();
        let mut writer_starts = Vec::with_capacity(keys + 1);
        let mut writers: Vec<Writer> = Vec::new();
        let mut oddities = Vec::with_capacity(keys);
        let mut unread_of = Vec::with_capacity(keys);
        let mut is_read: Vec<bool> = Vec::new();
        let agreed = agreed(history);
        for key in (0..keys as u32).map(KeyId) {
            let of_key = appends.of(key);
            writer_starts.push(writers.len() as u32);
            is_read.clear();
            is_read.resize(of_key.len(), false);
            oddities.push(follow(history.longest(key), of_key, &mut is_read, &mut writers));
            let is_total = agreed[key.0 as usize] as usize == history.longest(key).len();
            unread_of.push(if is_total { unread(history, of_key, &is_read) } else { Vec::new() });
        }
        writer_starts.push(writers.len() as u32);
        Ok(ListVersions { appends, writer_starts, writers, oddities, agreed, unread: unread_of })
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
            let of_key = &mut agreed[step.key.0 as usize];
            *of_key = (*of_key).min(shared);
        }
    }
    agreed
}

/// Pushes the writer of each element of `longest` onto `writers`, marks the observed appends in
/// `is_read`, and returns the positions of the first invalid elements.
fn follow(
    longest: &[Atom],
    of_key: &[Write],
    is_read: &mut [bool],
    writers: &mut Vec<Writer>,
) -> Oddities {
    let mut oddities =
        Oddities { first_aborted: NOWHERE, first_garbage: NOWHERE, first_duplicate: NOWHERE };
    let mut garbage: BTreeSet<Atom> = BTreeSet::new();
    for (place, value) in longest.iter().enumerate() {
        let place = place as u32;
        let found = of_key.partition_point(|append| append.value < *value);
        let Some(append) = of_key.get(found).filter(|append| append.value == *value) else {
            oddities.first_garbage = oddities.first_garbage.min(place);
            if !garbage.insert(*value) {
                oddities.first_duplicate = oddities.first_duplicate.min(place);
            }
            writers.push(Writer::NOBODY);
            continue;
        };
        if append.writer == Writer::ABORTED {
            oddities.first_aborted = oddities.first_aborted.min(place);
        }
        if is_read[found] {
            oddities.first_duplicate = oddities.first_duplicate.min(place);
        }
        is_read[found] = true;
        writers.push(append.writer);
    }
    oddities
}

/// Returns the committed operations whose last append to the key was never read, sorted and without
/// duplicates.
fn unread(history: &History, of_key: &[Write], is_read: &[bool]) -> Vec<OperationId> {
    let mut unread: Vec<OperationId> = Vec::new();
    for (index, append) in of_key.iter().enumerate() {
        // An element appears several times if it was retried after a failure. The first entry
        // represents all of them.
        let is_same = index > 0 && of_key[index - 1].value == append.value;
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
