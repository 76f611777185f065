//! An index from each key and value to the operation that wrote it.

use crate::history::{Atom, History, KeyId, OperationId, Outcome, PackedStep, StepKind};
use crate::verdict::CheckError;

/// The writer of a value, packed into a `u32`: the operation ID, and two flags for whether the
/// operation wrote the same key earlier and later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Writer(u32);

/// The position of a write among the writes of its transaction to the same key.
#[derive(Clone, Copy)]
struct WriteFlags {
    /// Whether an earlier step wrote the key.
    is_repeat: bool,
    /// Whether a later step writes the key.
    is_intermediate: bool,
}

impl Writer {
    /// No operation wrote the value. Both flag bits are clear, as they are in `ABORTED`.
    pub const UNWRITTEN: Writer = Writer(u32::MAX << 2);
    /// Only failed operations wrote the value.
    pub const ABORTED: Writer = Writer((u32::MAX - 1) << 2);

    fn new(id: OperationId, flags: WriteFlags) -> Writer {
        let WriteFlags { is_repeat, is_intermediate } = flags;
        assert!(id.0 < Writer::ABORTED.0 >> 2, "a history must have fewer than 2^30 transactions");
        Writer(id.0 << 2 | u32::from(is_repeat) << 1 | u32::from(is_intermediate))
    }

    /// Returns the writing operation, or `None` for `UNWRITTEN` and `ABORTED`.
    pub fn operation(self) -> Option<OperationId> {
        (self.0 < Writer::ABORTED.0).then_some(OperationId(self.0 >> 2))
    }

    /// Returns whether the operation wrote the same key in an earlier step.
    pub fn is_repeat(self) -> bool {
        self.0 >> 1 & 1 == 1
    }

    /// Returns whether the operation wrote the same key again in a later step.
    pub fn is_intermediate(self) -> bool {
        self.0 & 1 == 1
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub value: Atom,
    pub writer: Writer,
    failed_by: Option<OperationId>,
}

/// All writes of a history, sorted by key and value.
pub(super) struct Writers {
    /// The offset of each key's first write in `writes`, followed by the total number of writes.
    starts: Vec<u32>,
    writes: Vec<Write>,
}

impl Writers {
    /// Indexes all steps of type `kind` (writes or appends).
    ///
    /// # Errors
    /// Fails if two writes that did not fail give one key the same value, because a read of that
    /// value would be ambiguous.
    pub fn new(history: &History, kind: StepKind) -> Result<Writers, CheckError> {
        let (starts, mut writes) = writes_by_key(history, kind);
        for key in 0..history.key_count() {
            let key_writes = &mut writes[starts[key] as usize..starts[key + 1] as usize];
            key_writes.sort_unstable_by_key(|write| (write.value, write.writer.0));
            resolve_duplicates(history, KeyId(key as u32), key_writes)?;
        }
        Ok(Writers { starts, writes })
    }

    /// Returns the writes to `key`, sorted by value.
    pub fn for_key(&self, key: KeyId) -> &[Write] {
        let key = key.0 as usize;
        &self.writes[self.starts[key] as usize..self.starts[key + 1] as usize]
    }

    fn find(&self, key: KeyId, value: Atom) -> Option<&Write> {
        let key_writes = self.for_key(key);
        key_writes.binary_search_by_key(&value, |write| write.value).ok().map(|at| &key_writes[at])
    }

    pub fn writer(&self, key: KeyId, value: Atom) -> Writer {
        self.find(key, value).map_or(Writer::UNWRITTEN, |write| write.writer)
    }

    /// Returns the operation that wrote `value` to `key` if that operation failed.
    pub fn aborted_by(&self, key: KeyId, value: Atom) -> Option<OperationId> {
        self.find(key, value).and_then(|write| write.failed_by)
    }
}

/// Collects the steps of type `kind` (writes or appends), grouped by key and in operation order
/// within each key. Returns the offset at which each key's group starts, followed by the total
/// count, and the writes themselves.
fn writes_by_key(history: &History, kind: StepKind) -> (Vec<u32>, Vec<Write>) {
    let mut starts = vec![0u32; history.key_count() + 1];
    for (_, operation) in history.operations() {
        for step in history.steps_of(operation).iter().filter(|s| s.kind == kind) {
            starts[step.key.0 as usize + 1] += 1;
        }
    }
    for key in 0..history.key_count() {
        starts[key + 1] += starts[key];
    }
    let placeholder = Write { value: Atom::NIL, writer: Writer::UNWRITTEN, failed_by: None };
    let mut writes = vec![placeholder; starts[history.key_count()] as usize];
    let mut next = starts.clone();
    for (id, operation) in history.operations() {
        let steps = history.steps_of(operation);
        for (index, step) in steps.iter().enumerate() {
            if step.kind != kind {
                continue;
            }
            let writes_same_key = |other: &PackedStep| other.kind == kind && other.key == step.key;
            let is_repeat = steps[..index].iter().any(writes_same_key);
            let is_intermediate = steps[index + 1..].iter().any(writes_same_key);
            let failed = operation.outcome == Outcome::Fail;
            let offset = &mut next[step.key.0 as usize];
            writes[*offset as usize] = Write {
                value: step.atom(),
                writer: if failed {
                    Writer::ABORTED
                } else {
                    Writer::new(id, WriteFlags { is_repeat, is_intermediate })
                },
                failed_by: failed.then_some(id),
            };
            *offset += 1;
        }
    }
    (starts, writes)
}

/// Makes all entries with the same value in `key_writes`, the writes to `key` sorted by value,
/// refer to the write that did not fail. Such duplicates arise when a failed write is retried.
/// Returns an error if more than one did not fail.
fn resolve_duplicates(
    history: &History,
    key: KeyId,
    key_writes: &mut [Write],
) -> Result<(), CheckError> {
    for same in key_writes.chunk_by_mut(|a, b| a.value == b.value).filter(|same| same.len() >= 2) {
        let not_failed: Vec<OperationId> =
            same.iter().filter_map(|a| a.writer.operation()).collect();
        if let [first, second, ..] = not_failed[..] {
            let subject = match first == second {
                true => format!("T{} repeatedly writes", first.0),
                false => format!("T{} and T{} both write", first.0, second.0),
            };
            return Err(CheckError(format!(
                "{subject} {} to {}; the values of a key must be unique",
                history.names.text(same[0].value),
                history.key_name(key),
            )));
        }
        let resolved = same[0];
        same.fill(resolved);
    }
    Ok(())
}
