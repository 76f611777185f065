//! The statements that have recently written rows on a leader, so that a conflict can name its
//! cause.
//!
//! A statement is recorded when it writes, with the newest timestamp of that moment. Its row stays
//! locked until the commit, so the writer of a version is the last recorded one before that
//! version's timestamp.

use std::collections::VecDeque;
use std::sync::Arc;

use basalt_base::error::RivalStatement;
use basalt_base::{TableId, Timestamp, UserId};
use basalt_types::RowWrite;
use xxhash_rust::xxh3::xxh3_64;

/// The number of writes that are remembered.
const WRITES_MAX: usize = 4_096;
/// The number of rows up to which a statement's keys are remembered, and not only its tables.
const KEYS_MAX: usize = 32;
/// The size in bytes of the longest statement that is remembered.
const TEXT_BYTES_MAX: usize = 8 << 10;

/// A statement that writes rows, and its session.
#[derive(Clone, Debug)]
pub struct WritingStatement {
    pub pid: i32,
    pub user: UserId,
    pub query_id: i64,
    /// The text, which may contain secrets.
    pub text: Arc<str>,
}

#[derive(Debug)]
struct RecentWrite {
    table: TableId,
    /// The hash of the primary key, or `None` for any row.
    key: Option<u64>,
    after: Timestamp,
    statement: Option<WritingStatement>,
}

/// The most recent writes, oldest first.
#[derive(Debug, Default)]
pub struct RecentWriters {
    writes: VecDeque<RecentWrite>,
}

impl RecentWriters {
    /// Records that `statement`, which is `None` if it is unknown, makes `writes` while `after` is
    /// the newest timestamp.
    #[inline]
    pub fn record(
        &mut self,
        statement: Option<WritingStatement>,
        writes: &[RowWrite],
        after: Timestamp,
    ) {
        let statement = statement.filter(|statement| statement.text.len() <= TEXT_BYTES_MAX);
        let mut push = |table, key| {
            if self.writes.len() >= WRITES_MAX {
                self.writes.pop_front();
            }
            self.writes.push_back(RecentWrite { table, key, after, statement: statement.clone() });
        };
        if writes.len() <= KEYS_MAX {
            for write in writes {
                push(write.table, Some(xxh3_64(&write.key)));
            }
        } else {
            push(writes[0].table, None);
        }
    }

    /// Returns the statement that has written the version of a row with the timestamp `committed`,
    /// or its uncommitted version for [`Timestamp::MAX`].
    pub fn find(&self, table: TableId, key: &[u8], committed: Timestamp) -> Option<RivalStatement> {
        let key = xxh3_64(key);
        let write = self.writes.iter().rfind(|write| {
            write.table == table
                && write.key.is_none_or(|own| own == key)
                && write.after < committed
        })?;
        let WritingStatement { pid, user, query_id, text } = write.statement.clone()?;
        Some(RivalStatement { pid, user, query_id, text: text.to_string() })
    }
}
