//! The large transactions of a live copy whose data release 0.2 has written.
//!
//! That release stored the batches of such a transaction in the progress table, closed the cluster,
//! and applied them one by one. It may have been stopped at any step. The tables can then be in the
//! middle of the transaction, so the remaining batches must be applied before any others.

use basalt_backup::protocol::{self, Boundary};
use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, wire_struct};
use bytes::Bytes;

use super::applier::Applier;

/// Batches that are stored as consecutive rows of [`Chunk`]s.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredBatches {
    /// A random number, with which release 0.2 tells the rows of two workers apart.
    attempt: u64,
    /// The IDs of the first row that remains, and of the row after the last.
    next_row: i32,
    end_row: i32,
    /// The end of the last batch, or `None` if that was not stored. No batch has then been applied.
    pub boundary: Option<Boundary>,
}

/// A part of a stored batch.
struct Chunk {
    bytes: Bytes,
    is_last: bool,
}

impl StoredBatches {
    /// Deletes the remaining batches in the transaction of `applier`, and applies them there if
    /// they reach a boundary.
    ///
    /// # Errors
    /// `XX001` if a row is missing, or as [`Applier::apply`].
    pub async fn drain(&mut self, applier: &mut Applier<'_>) -> SqlResult<()> {
        let missing = || SqlError::new(SqlState::DataCorrupted, "a stored batch is incomplete");
        let mut changes = Vec::new();
        while self.next_row < self.end_row {
            if self.boundary.is_some() {
                let value = applier.read_value(self.next_row).await?.ok_or_else(missing)?;
                let Chunk { bytes, is_last } = protocol::decode(value)?;
                changes.extend_from_slice(&bytes);
                if is_last {
                    applier.apply(std::mem::take(&mut changes).into(), Timestamp::MAX).await?;
                }
            }
            applier.write_value(self.next_row, None)?;
            applier.flush().await?;
            self.next_row += 1;
        }
        Ok(())
    }
}

wire_struct!(StoredBatches { attempt, next_row, end_row, boundary });
wire_struct!(Chunk { bytes, is_last });
