//! The foreign key work that a procedural statement has moved out of memory.
//!
//! Each kind of work has a queue of lists. A list is one record with its foreign key and its
//! length, followed by one record for each item. Lists come back as they were written, so each fits
//! in memory.

use std::collections::VecDeque;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{SqlResult, Wire};
use basalt_plan::foreign_key::{NewReference, RemovedKey, RemovedKeys};

use crate::ExecContext;
use crate::memory::row_bytes;
use crate::remote::prefetch;
use crate::spill::record_queue::RecordQueue;

/// The parent keys of one foreign key that a finished command has either deleted or updated.
pub(super) struct Removal {
    pub key: usize,
    pub command: usize,
    /// The first key is kept apart, because a map would take ten times its memory.
    pub first: (Vec<u8>, RemovedKey),
    pub others: RemovedKeys,
    pub overflow: Option<Overflow>,
}

/// The position of the queue that has further keys of one [`Removal`].
#[derive(Clone, Copy)]
pub struct Overflow(usize);

/// Returns the memory in bytes of an entry of [`RemovedKeys`].
pub(super) fn removed_key_bytes(encoded: &[u8], removed: &RemovedKey) -> usize {
    encoded.len() + row_bytes(&removed.values) + removed.new_values.as_deref().map_or(0, row_bytes)
}

/// The spilled part of a [`KeyQueue`](super::KeyQueue).
#[derive(Default)]
pub(super) struct SpilledWork {
    /// For each command of a batch, a record with its number and its count of removals, followed by
    /// the overflow and the list of each removal.
    removals: RecordQueue,
    overflows: Vec<RecordQueue>,
    /// The memory that is reserved for the keys that were last read back from `overflows`, in
    /// bytes.
    overflow_bytes: usize,
    /// The removals that have been read back and not taken.
    loaded: VecDeque<Removal>,
    /// The memory that is reserved for the removed keys that were read back last, in bytes.
    loaded_bytes: usize,
    references: RecordQueue,
    /// The foreign key of the first list in `references`, and the number of its remaining items.
    current_references: (usize, usize),
    unresolved: RecordQueue,
}

impl SpilledWork {
    pub fn push_removals(
        &mut self,
        mut removals: VecDeque<Removal>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        while let Some(command) = removals.front().map(|first| first.command) {
            let count = removals.iter().take_while(|removal| removal.command == command).count();
            push_header(&mut self.removals, command, count, context)?;
            for Removal { key, first, mut others, overflow, .. } in removals.drain(..count) {
                let position = overflow.map(|Overflow(position)| position as u64);
                self.removals.push(|writer| writer.option(position, Writer::varint), context)?;
                others.insert(first.0, first.1);
                push_keys(&mut self.removals, key, others, context)?;
            }
        }
        Ok(())
    }

    /// Returns the oldest removals, which have the same command and batch. The list is empty only
    /// if there are no more.
    pub fn next_removals(
        &mut self,
        context: &ExecContext<'_>,
    ) -> SqlResult<&mut VecDeque<Removal>> {
        if self.loaded.is_empty() {
            context.memory.release(std::mem::take(&mut self.loaded_bytes));
        }
        if self.loaded.is_empty() && !self.removals.is_empty() {
            let (command, count) = self.removals.pop(read_header, context)?;
            for _ in 0..count {
                let read = |reader: &mut Reader| reader.option(|reader| reader.varint_as());
                let overflow = self.removals.pop(read, context)?.map(Overflow);
                let (key, mut others) =
                    pop_keys(&mut self.removals, &mut self.loaded_bytes, context)?;
                let first = others.pop_first().expect("a removal has a key");
                self.loaded.push_back(Removal { key, command, first, others, overflow });
            }
        }
        Ok(&mut self.loaded)
    }

    /// Moves all keys of `removal` but its first to its overflow.
    pub fn push_overflow(
        &mut self,
        removal: &mut Removal,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Overflow(position) = *removal.overflow.get_or_insert_with(|| {
            self.overflows.push(RecordQueue::default());
            Overflow(self.overflows.len() - 1)
        });
        let keys = std::mem::take(&mut removal.others);
        push_keys(&mut self.overflows[position], removal.key, keys, context)
    }

    /// Takes the oldest list of an overflow, or returns `None` if there are no more.
    pub fn next_overflow(
        &mut self,
        Overflow(position): Overflow,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<RemovedKeys>> {
        context.memory.release(std::mem::take(&mut self.overflow_bytes));
        let queue = &mut self.overflows[position];
        if queue.is_empty() {
            *queue = RecordQueue::default();
            return Ok(None);
        }
        pop_keys(queue, &mut self.overflow_bytes, context).map(|(_, keys)| Some(keys))
    }

    pub fn push_references(
        &mut self,
        key: usize,
        references: VecDeque<NewReference>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let write = |reference: NewReference, writer: &mut Writer| {
            reference.child.0.write(writer);
            writer.bytes(&reference.child.1);
            reference.values.write(writer);
        };
        push_list(&mut self.references, key, references.into_iter(), write, context)
    }

    /// Takes as many of the oldest references as one task checks, and returns them with their
    /// foreign key. Returns `None` if there are no more.
    pub fn next_references(
        &mut self,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<(usize, Vec<NewReference>)>> {
        if self.references.is_empty() {
            return Ok(None);
        }
        if self.current_references.1 == 0 {
            self.current_references = self.references.pop(read_header, context)?;
        }
        let (key, remaining) = self.current_references;
        let count = remaining.min(prefetch::window_rows(context));
        self.current_references.1 -= count;
        context.sql_runner()?.charge(count)?;
        let read = |reader: &mut Reader| {
            let child = (Wire::read(reader)?, reader.bytes()?.to_vec());
            Ok(NewReference { child, values: Wire::read(reader)? })
        };
        let references = (0..count).map(|_| self.references.pop(read, context));
        Ok(Some((key, references.collect::<SqlResult<_>>()?)))
    }

    pub fn push_unresolved(
        &mut self,
        key: usize,
        removed: RemovedKeys,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        push_keys(&mut self.unresolved, key, removed, context)
    }

    /// Takes the oldest list of unresolved keys, and returns it with its foreign key. Returns
    /// `None` if there are no more.
    pub fn next_unresolved(
        &mut self,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<(usize, RemovedKeys)>> {
        context.memory.release(std::mem::take(&mut self.loaded_bytes));
        if self.unresolved.is_empty() {
            return Ok(None);
        }
        pop_keys(&mut self.unresolved, &mut self.loaded_bytes, context).map(Some)
    }
}

/// Appends the record that announces `count` items for the foreign key or command `number`.
fn push_header(
    queue: &mut RecordQueue,
    number: usize,
    count: usize,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    queue.push(|writer| (number as u64, count as u64).write(writer), context)
}

fn read_header(reader: &mut Reader) -> CodecResult<(usize, usize)> {
    Ok((reader.varint_as()?, reader.varint_as()?))
}

/// Appends the list of `items` for the foreign `key`, unless it is empty.
fn push_list<T>(
    queue: &mut RecordQueue,
    key: usize,
    items: impl ExactSizeIterator<Item = T>,
    write: impl Fn(T, &mut Writer),
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    if items.len() > 0 {
        push_header(queue, key, items.len(), context)?;
    }
    for item in items {
        queue.push(|writer| write(item, writer), context)?;
        context.sql_runner()?.charge(1)?;
    }
    Ok(())
}

fn push_keys(
    queue: &mut RecordQueue,
    key: usize,
    keys: RemovedKeys,
    context: &ExecContext<'_>,
) -> SqlResult<()> {
    let write = |(encoded, removed): (Vec<u8>, RemovedKey), writer: &mut Writer| {
        writer.bytes(&encoded);
        (removed.values, removed.new_values).write(writer);
    };
    push_list(queue, key, keys.into_iter(), write, context)
}

/// Removes a list of removed keys, and returns it with its foreign key. Reserves its memory, and
/// adds that to `held`.
fn pop_keys(
    queue: &mut RecordQueue,
    held: &mut usize,
    context: &ExecContext<'_>,
) -> SqlResult<(usize, RemovedKeys)> {
    let read = |reader: &mut Reader| {
        let (encoded, (values, new_values)) = (reader.bytes()?.to_vec(), Wire::read(reader)?);
        Ok((encoded, RemovedKey { values, new_values }))
    };
    let ((key, count), mut keys) = (queue.pop(read_header, context)?, RemovedKeys::new());
    for _ in 0..count {
        let (encoded, removed) = queue.pop(read, context)?;
        let bytes = removed_key_bytes(&encoded, &removed);
        context.memory.reserve(bytes)?;
        *held += bytes;
        keys.insert(encoded, removed);
        context.sql_runner()?.charge(1)?;
    }
    Ok((key, keys))
}
