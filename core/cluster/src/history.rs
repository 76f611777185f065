//! How far back the past of a table can be read, with `AS OF SYSTEM TIME`.

use basalt_base::format::FormatVersion;
use basalt_base::{SqlError, SqlState, Timestamp, wire_struct, wire_tags};
use basalt_runtime::Wall;
use basalt_types::datetime;

/// The first format in which the past can be read.
pub const FORMAT: FormatVersion = FormatVersion(5);

/// The reason why a table's history does not reach further back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HistoryLimit {
    Memory,
    Retention,
    /// A replica has started or loaded a snapshot, or its history was disabled.
    Start,
    Clock,
    Move,
    Definition,
    Cold,
    Restore,
}

wire_tags!(HistoryLimit {
    Memory = 1,
    Retention = 2,
    Start = 3,
    Clock = 4,
    Move = 5,
    Definition = 6,
    Cold = 7,
    Restore = 8
});

impl HistoryLimit {
    /// Returns the value of `limited_by` in `basalt_stat_history`.
    pub fn name(self) -> &'static str {
        match self {
            HistoryLimit::Memory => "memory",
            HistoryLimit::Retention => "retention",
            HistoryLimit::Start => "restart",
            HistoryLimit::Clock => "clock",
            HistoryLimit::Move => "bucket move",
            HistoryLimit::Definition => "schema change",
            HistoryLimit::Cold => "cold table",
            HistoryLimit::Restore => "restore",
        }
    }

    fn explanation(self) -> &'static str {
        match self {
            HistoryLimit::Memory => "Older row versions did not fit in the memory for history.",
            HistoryLimit::Retention => "Row versions are kept only for history_retention.",
            HistoryLimit::Start => "History does not survive the restart of an instance.",
            HistoryLimit::Clock => "The commits before that have wrong times.",
            HistoryLimit::Move => "Some of its rows have moved to another replica set.",
            HistoryLimit::Definition => "It was created, altered or truncated then.",
            HistoryLimit::Cold => "Cold tables keep no old row versions.",
            HistoryLimit::Restore => "Its rows were being restored until then.",
        }
    }
}

/// The earliest stamp at which a table can be read. Of two starts, the greater one applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryStart {
    /// The stamp, or [`Timestamp::MAX`] if there is none.
    pub stamp: Timestamp,
    pub limit: HistoryLimit,
}

wire_struct!(HistoryStart { stamp, limit });

impl HistoryStart {
    /// Returns the start of a table that has no history.
    pub fn never(limit: HistoryLimit) -> HistoryStart {
        HistoryStart { stamp: Timestamp::MAX, limit }
    }

    /// Returns the earliest readable time in microseconds since 2000-01-01 UTC, if there is one.
    pub fn time(self) -> Option<i64> {
        (self.stamp != Timestamp::MAX).then(|| Wall(self.stamp.micros()).since_2000())
    }

    /// Returns the error (`72000`) for a read of the relation `name` before this start.
    pub fn error(self, name: &str) -> SqlError {
        let begins = self.time().map_or("It has no history.".to_owned(), |time| {
            let mut text = Vec::new();
            datetime::write_timestamp(time, &Default::default(), &mut text);
            format!("Its history begins at {}+00.", String::from_utf8_lossy(&text))
        });
        unreadable(name, format!("{begins} {}", self.limit.explanation()))
    }
}

/// Returns the error (`72000`) for a time at which the relation `name` cannot be read exactly.
pub fn unreadable(name: &str, detail: String) -> SqlError {
    let message = format!("cannot read relation \"{name}\" as of the requested time");
    SqlError::new(SqlState::SnapshotTooOld, message).with_detail(detail).with_hint(
        "See basalt_stat_history for the readable times, or restore the table from a backup with \
         \"basalt restore --table\".",
    )
}

/// The history of a table on the leaders that have reported it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableHistory {
    pub start: HistoryStart,
    /// The memory of its old row versions.
    pub bytes: u64,
}

wire_struct!(TableHistory { start, bytes });

impl TableHistory {
    /// Adds the history of another replica set, or of a global index.
    pub fn add(&mut self, other: TableHistory) {
        (self.start, self.bytes) = (self.start.max(other.start), self.bytes + other.bytes);
    }
}
