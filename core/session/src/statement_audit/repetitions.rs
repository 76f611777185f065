//! The entries of routines that a [replay](crate::replay) would only repeat.
//!
//! A replayed routine sees newer rows, and may run other statements than before. These need entries,
//! so a replay is not exempt from the audit. It omits an entry only if an earlier attempt has written
//! an equal one at least as often.

use std::collections::BTreeMap;

use basalt_base::{TransactionId, UserId};

use crate::audit::AuditEntry;

/// The size in bytes of the entries that a session remembers. A replay repeats the others.
const BYTES_MAX: usize = 64 << 10;

/// The number of occurrences of one entry.
#[derive(Debug, Default)]
struct Occurrences {
    written: u32,
    in_attempt: u32,
}

/// The entries that the routines of a session's latest block have written.
#[derive(Debug, Default)]
pub(super) struct Repetitions {
    attempt: Option<TransactionId>,
    /// The entries without their numbers, each with its role.
    entries: BTreeMap<(UserId, AuditEntry), Occurrences>,
    bytes: usize,
}

impl Repetitions {
    /// Counts an `entry` of `role` in the transaction `attempt`. Returns whether it must be written.
    pub(super) fn is_new(
        &mut self,
        attempt: TransactionId,
        role: UserId,
        entry: &AuditEntry,
    ) -> bool {
        match self.attempt.replace(attempt) {
            Some(last) if last == attempt => {}
            Some(last) if last.is_attempt_of(attempt) => {
                self.entries.values_mut().for_each(|count| count.in_attempt = 0);
            }
            _ => (self.entries, self.bytes) = Default::default(),
        }
        let key = (role, AuditEntry { statement_id: 0, substatement_id: 0, ..entry.clone() });
        if !self.entries.contains_key(&key) {
            let texts = entry.parameters.iter().flatten().flatten().chain(&entry.statement);
            self.bytes += size_of_val(&key) + texts.map(String::len).sum::<usize>();
            if self.bytes > BYTES_MAX {
                return true;
            }
        }
        let count = self.entries.entry(key).or_default();
        count.in_attempt += 1;
        let is_new = count.in_attempt > count.written;
        count.written = count.written.max(count.in_attempt);
        is_new
    }
}
