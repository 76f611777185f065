//! The snapshot of a client statement that runs as several statements of its transaction.
//!
//! The parts of a procedural statement, the queries of its `STABLE` functions and the pages of a
//! `COPY TO` must all see the same rows (PostgreSQL manual, "Visibility of Data Changes"):
//!
//! | changes by | are hidden because |
//! |---|---|
//! | the transaction itself | each has a statement number, which is compared with the command ID |
//! | others, at `SERIALIZABLE` | all reads of the transaction are validated together |
//! | others, at `READ COMMITTED` | each leader retains the snapshot and its reads in a slot |
//!
//! A retained snapshot behaves like that of a read-only serializable transaction. If its reads on
//! several replica sets stop agreeing, the client statement restarts, in the end on a global
//! snapshot.

use std::rc::{Rc, Weak};

use basalt_base::{SnapshotRef, SnapshotSlot};

/// One snapshot of a transaction. Dropping its last clone frees its slot.
#[derive(Clone, Debug)]
pub struct StatementSnapshot {
    /// The number of the last statement whose writes are visible.
    pub command_id: u64,
    pub(crate) slot: Option<Rc<SnapshotSlot>>,
    pub(crate) extent: SnapshotExtent,
    /// Whether a leader must not advance its share, even if the rows that were read are unchanged.
    pub(crate) is_fixed: bool,
}

/// The way in which a retained snapshot covers the replica sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotExtent {
    /// Each leader takes its share when it is first read, and validation shows that they agree.
    Optimistic,
    /// The next read takes a global snapshot.
    GlobalWanted,
    Global,
}

impl StatementSnapshot {
    /// Returns whether leaders keep state for this snapshot once it has been read.
    pub fn is_retained(&self) -> bool {
        self.slot.is_some()
    }

    pub fn extent(&self) -> SnapshotExtent {
        self.extent
    }

    /// Returns the same snapshot for a cursor, which must not see the commits that the statements
    /// between its fetches see.
    pub fn to_fixed(&self) -> StatementSnapshot {
        StatementSnapshot { is_fixed: true, ..self.clone() }
    }

    /// Returns a snapshot with the same command ID that hides no commit of another transaction.
    pub fn with_newest_commits(&self) -> StatementSnapshot {
        StatementSnapshot { slot: None, ..*self }
    }
}

/// The allocator of a transaction's slots.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSlots {
    slots: Vec<Weak<SnapshotSlot>>,
    generation: u32,
}

impl SnapshotSlots {
    /// Returns the first free slot. Cursors free theirs in any order.
    pub fn allocate(&mut self) -> Rc<SnapshotSlot> {
        let end = self.current().slots_in_use;
        let free = (0..end).find(|at| self.slots[usize::from(*at)].strong_count() == 0);
        let index = free.unwrap_or(end);
        self.generation = self.generation.wrapping_add(1);
        let slot = Rc::new(SnapshotSlot { index, generation: self.generation });
        match self.slots.get_mut(usize::from(index)) {
            Some(free) => *free = Rc::downgrade(&slot),
            None => self.slots.push(Rc::downgrade(&slot)),
        }
        slot
    }

    /// Makes the following slots differ from those of an allocator that has started from zero.
    pub fn skip_generations(&mut self) {
        self.generation |= 1 << 31;
    }

    /// Returns the reference of a statement that takes a new snapshot.
    pub fn current(&mut self) -> SnapshotRef {
        while self.slots.pop_if(|slot| slot.strong_count() == 0).is_some() {}
        let slots_in_use = u16::try_from(self.slots.len())
            .expect("the limits on calls and cursors bound the slots");
        SnapshotRef { slots_in_use, ..SnapshotRef::NEWEST }
    }
}
