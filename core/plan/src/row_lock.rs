//! Row lock modes (PostgreSQL manual, "Row-Level Locks").
//!
//! | requested | conflicts with a holder in mode |
//! |---|---|
//! | `KeyShare` | `Update` |
//! | `Share` | `NoKeyUpdate`, `Update` |
//! | `NoKeyUpdate` | `Share`, `NoKeyUpdate`, `Update` |
//! | `Update` | any |

use basalt_base::wire_tags;

/// The mode of a row lock. A greater mode conflicts with every mode that a lesser one does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowLock {
    /// An instant-duration lock, which is never held. It waits for a transaction that has written
    /// the row, and not for one that has only locked it. Requested by `ON CONFLICT DO NOTHING`.
    Instant,
    /// Taken by `FOR KEY SHARE`, and on the parent row of a foreign key.
    KeyShare,
    Share,
    /// Taken by `FOR NO KEY UPDATE`, and by an update that keeps the row's keys.
    NoKeyUpdate,
    /// Taken by `FOR UPDATE`, by a delete, and by an update of a key that a foreign key could
    /// reference.
    Update,
    /// Taken on the values of an exclusion constraint. It also conflicts with the locks on other
    /// values that the constraint may not allow together with them.
    Exclusion,
}

wire_tags!(RowLock {
    KeyShare = 1, Share = 2, NoKeyUpdate = 3, Update = 4, Instant = 5, Exclusion = 6,
});

impl RowLock {
    /// Returns the locking clause that takes this lock.
    pub fn clause(self) -> &'static str {
        match self {
            RowLock::Instant | RowLock::KeyShare => "FOR KEY SHARE",
            RowLock::Share => "FOR SHARE",
            RowLock::NoKeyUpdate => "FOR NO KEY UPDATE",
            RowLock::Update | RowLock::Exclusion => "FOR UPDATE",
        }
    }

    /// Returns whether two different transactions cannot hold a lock in these modes together.
    pub fn conflicts_with(self, other: RowLock) -> bool {
        match self.max(other) {
            RowLock::Instant | RowLock::KeyShare | RowLock::Share => false,
            RowLock::NoKeyUpdate => self.min(other) != RowLock::KeyShare,
            RowLock::Update | RowLock::Exclusion => true,
        }
    }
}

/// The treatment of a row on which another transaction holds a conflicting lock. If several clauses
/// apply to a table, the greatest policy holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitPolicy {
    Wait,
    /// `SKIP LOCKED`.
    Skip,
    /// `NOWAIT`.
    Fail,
}

/// The way in which a statement locks the rows of one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RowLocking {
    pub mode: RowLock,
    pub wait: WaitPolicy,
    /// Whether the rows are sorted, so that the statement must not wait for one while it holds a
    /// later one.
    pub is_ordered: bool,
}

impl From<RowLock> for RowLocking {
    fn from(mode: RowLock) -> RowLocking {
        RowLocking { mode, wait: WaitPolicy::Wait, is_ordered: false }
    }
}

impl RowLocking {
    /// Combines two clauses that apply to the same table.
    #[must_use]
    pub fn strongest(self, other: RowLocking) -> RowLocking {
        RowLocking { mode: self.mode.max(other.mode), wait: self.wait.max(other.wait), ..self }
    }

    /// Returns the mode if locked rows are skipped.
    pub fn skipping_mode(self) -> Option<RowLock> {
        (self.wait == WaitPolicy::Skip).then_some(self.mode)
    }
}
