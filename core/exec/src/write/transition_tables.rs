//! Transition tables, in which an `AFTER` trigger reads all changes of its statement.
//!
//! The statements of the trigger get a table as a parameter. That is normally an array of its rows,
//! so that they can run on any instance. For a table that is too large, it is an array of handles
//! of *pages* instead. A statement then calls a function for the rows of each page, which makes it
//! [procedural](basalt_plan::procedural) and keeps it on the instance that has the changes.

use std::rc::{Rc, Weak};
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_plan::procedural::{ChangedTable, RowChange};
use basalt_types::trigger::TriggerDef;
use basalt_types::{Datum, Record, SqlType};

use super::change_list::ChangeList;
use crate::ExecContext;
use crate::procedural::visible;
use crate::spill::{DiskWait, wait_for};

/// The intended size of a page, in bytes.
const PAGE_BYTES: usize = 128 << 10;
/// The low bits of a handle, which hold the number of the page. The others identify its table.
const PAGE_BITS: u32 = 32;

/// The old or new versions of all rows that a statement has changed.
pub struct TransitionTable {
    pub name: String,
    /// An array of values of the table's row type, or of the handles of its pages.
    pub rows: Datum,
    /// The type of `rows`.
    pub rows_type: SqlType,
    /// The table's pages, which can be read as long as it exists.
    _pages: Option<Rc<TransitionRows>>,
}

/// The rows of a transition table, as a view of its statement's changes.
pub struct TransitionRows {
    table: Arc<ChangedTable>,
    changes: Rc<ChangeList>,
    /// The number of leading `changes` that belong to the table, and of those in each page.
    len: usize,
    page_len: usize,
    /// Whether the table has the new versions of the rows.
    is_new: bool,
}

/// The transition tables of one session that are read in pages.
#[derive(Debug, Default)]
pub struct PagedTables {
    tables: Vec<(u32, Weak<TransitionRows>)>,
    last_number: u32,
}

impl PagedTables {
    /// Adds a table for as long as `rows` exist, and returns its number.
    pub fn add(&mut self, rows: &Rc<TransitionRows>) -> u32 {
        self.tables.retain(|(_, known)| known.strong_count() > 0);
        self.last_number = self.last_number.wrapping_add(1);
        self.tables.push((self.last_number, Rc::downgrade(rows)));
        self.last_number
    }

    /// Returns the table that has the page `handle`. Fails with SQLSTATE 55000 if its trigger has
    /// ended, which a cursor can outlive.
    pub fn table_of(&self, handle: i64) -> SqlResult<Rc<TransitionRows>> {
        let wanted = (handle.cast_unsigned() >> PAGE_BITS) as u32;
        let found = self.tables.iter().find(|(number, _)| *number == wanted);
        found.and_then(|(_, rows)| rows.upgrade()).ok_or_else(|| {
            let message = "cannot read a transition table after its trigger has returned";
            SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
        })
    }
}

impl TransitionRows {
    /// Returns the rows of the page `handle` as an array. Fails if a temporary file cannot be read.
    pub fn page(&self, handle: i64, wait: DiskWait<'_>) -> SqlResult<Datum> {
        let start = (handle & ((1 << PAGE_BITS) - 1)) as usize * self.page_len;
        let mut rows = Vec::with_capacity(self.page_len);
        for at in start..self.len.min(start + self.page_len) {
            rows.extend(self.row_of(wait_for(wait, || self.changes.poll_get(at))?));
        }
        Ok(Datum::Array(rows.into()))
    }

    fn row_of(&self, change: RowChange) -> Option<Datum> {
        let row = if self.is_new { change.new } else { change.old }?;
        Some(Datum::Record(Record::new(self.table.row_type, visible(&self.table.table, &row))))
    }

    fn into_array(self, name: String, context: &ExecContext<'_>) -> SqlResult<TransitionTable> {
        let mut rows = Vec::with_capacity(self.len);
        for at in 0..self.len {
            let Some(row) = self.row_of(self.changes.get(at, context)?) else { continue };
            context.memory.reserve(row.memory_bytes())?;
            context.sql_runner()?.charge(1)?;
            rows.push(row);
        }
        let rows_type = SqlType::CompositeArray(self.table.row_type);
        Ok(TransitionTable { name, rows: Datum::Array(rows.into()), rows_type, _pages: None })
    }

    fn into_pages(self, name: String, context: &ExecContext<'_>) -> SqlResult<TransitionTable> {
        basalt_runtime::sometimes!("statement: a transition table is read in pages");
        let (count, pages) = (self.len.div_ceil(self.page_len), Rc::new(self));
        let first = u64::from(context.sql_runner()?.add_paged_table(&pages)) << PAGE_BITS;
        let handles = (first..).take(count).map(|handle| Datum::Int8(handle.cast_signed()));
        let rows = Datum::Array(handles.collect::<Vec<_>>().into());
        Ok(TransitionTable { name, rows, rows_type: SqlType::Int8Array, _pages: Some(pages) })
    }
}

/// Returns the transition tables that `trigger` declares, for the `changes` of `table` so far.
pub(super) fn for_trigger(
    trigger: &TriggerDef,
    table: &Arc<ChangedTable>,
    changes: &Rc<ChangeList>,
    context: &ExecContext<'_>,
) -> SqlResult<Vec<TransitionTable>> {
    if trigger.old_table.is_none() && trigger.new_table.is_none() {
        return Ok(Vec::new());
    }
    let (memory, len, bytes) = (context.memory, changes.len(), changes.decoded_bytes());
    let room = memory.limit().saturating_sub(memory.used()).min(memory.budget().free());
    let is_forced = basalt_runtime::buggify!("statement: a transition table has tiny pages");
    let page_len = if is_forced { len / 3 } else { PAGE_BYTES * len / bytes.max(1) }.max(1);
    let mut tables = Vec::new();
    for (name, is_new) in [(&trigger.old_table, false), (&trigger.new_table, true)] {
        let Some(name) = name.clone() else { continue };
        let (table, changes) = (table.clone(), changes.clone());
        let rows = TransitionRows { table, changes, len, page_len, is_new };
        tables.push(if is_forced || bytes > room / 2 {
            rows.into_pages(name, context)?
        } else {
            rows.into_array(name, context)?
        });
    }
    Ok(tables)
}
