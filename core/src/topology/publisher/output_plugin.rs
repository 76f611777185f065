//! The interface of output plugins, which turn the events of the change feed into messages.

use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::draft_registry::TruncateOptions;
use basalt_pgwire::replication_command::CommandOption;
use basalt_shard::feed::Previous;
use basalt_types::schema::TableRef;
use basalt_types::{Datum, SqlType, text_format};

use crate::topology::feed::position::Position;
use crate::topology::feed::reader::Change;

/// The receiver of a plugin's messages. A message that only describes a table or type has position
/// 0.
pub type MessageSink<'a> = &'a mut dyn FnMut(Position, &[u8]);

/// A format for transactions. A transaction for which no change has produced a message is omitted.
pub trait OutputPlugin {
    /// Returns the message that starts the transaction at `group`.
    fn begin(&self, group: Position) -> Vec<u8>;

    /// Returns the message that ends the transaction at `group`.
    fn commit(&self, group: Position) -> Vec<u8>;

    /// Appends the messages for `change` to `out`. `catalog` is the view of the slot's database as
    /// of the change's statement.
    fn change(
        &mut self,
        catalog: &Arc<Catalog>,
        change: &Change,
        out: &mut Messages,
    ) -> SqlResult<()>;

    /// Appends the messages for the truncation of `tables` to `out`.
    fn truncate(
        &mut self,
        catalog: &Arc<Catalog>,
        tables: &[TableRef],
        options: TruncateOptions,
        out: &mut Messages,
    ) -> SqlResult<()>;
}

/// The output of a plugin for one change.
#[derive(Debug, Default)]
pub struct Messages {
    /// The descriptions of tables and types that must precede `change`.
    pub descriptions: Vec<Vec<u8>>,
    /// The message for the change. It is empty if the change is omitted.
    pub change: Vec<u8>,
}

/// Returns the transaction ID that messages show for the transaction at `group`. It tells adjacent
/// transactions apart, and is the same whenever a transaction is sent again.
pub fn xid(group: Position) -> u32 {
    const FIRST_NORMAL: u32 = 3;
    ((group.0 >> 3) as u32).max(FIRST_NORMAL)
}

/// The kind of a change, with its stored rows.
#[derive(Clone, Copy, Debug)]
pub enum RowImages<'a> {
    Insert(&'a [u8]),
    /// The old row is absent if the primary key identifies it.
    Update(Option<&'a [u8]>, &'a [u8]),
    Delete(&'a [u8]),
}

impl RowImages<'_> {
    /// Returns the rows of `change`, or fails with `XX001` if a deleted row could not be read.
    pub fn of(change: &Change) -> SqlResult<RowImages<'_>> {
        Ok(match (&change.previous, &change.write.row) {
            (Previous::Absent, Some(new)) => RowImages::Insert(new),
            (Previous::Present, Some(new)) => RowImages::Update(None, new),
            (Previous::Row(old), Some(new)) => RowImages::Update(Some(old), new),
            (Previous::Row(old), None) => RowImages::Delete(old),
            (_, None) => {
                let message = format!("a deleted row of \"{}\" is unreadable", change.table.name);
                return Err(SqlError::new(SqlState::DataCorrupted, message)
                    .with_hint("Skip the transaction with pg_replication_slot_advance()."));
            }
        })
    }
}

/// Returns the value of a Boolean option, which is true if it is omitted. Fails with `22023`.
pub fn boolean_option(option: &CommandOption) -> SqlResult<bool> {
    let (name, value) = option;
    let Some(text) = value else { return Ok(true) };
    match text_format::parse(SqlType::Bool, -1, text) {
        Ok(Datum::Bool(is_on)) => Ok(is_on),
        _ => Err(invalid_option(format!(
            "could not parse value \"{text}\" for parameter \"{name}\""
        ))),
    }
}

/// Returns the `22023` error for an option of a plugin.
pub fn invalid_option(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::InvalidParameterValue, message.into())
}

/// Returns the `0A000` error for a request to omit the changes that subscriptions have applied.
pub fn no_origins() -> SqlError {
    SqlError::unsupported("filtering changes by origin")
}
