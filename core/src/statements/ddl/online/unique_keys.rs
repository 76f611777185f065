//! The keys that stored rows have in a unique index.

use std::sync::Arc;

use basalt_base::SqlResult;
use basalt_exec::key_encoding::unique_prefix;
use basalt_plan::layout_of;
use basalt_types::schema::{IndexDef, TableDef};
use basalt_types::{Datum, RowLayout, RowRef};

/// An encoder of index keys that decodes only the indexed columns of a row.
pub struct UniqueKeys<'a> {
    table: &'a TableDef,
    index: &'a IndexDef,
    layout: Arc<RowLayout>,
    values: Vec<Datum>,
}

impl<'a> UniqueKeys<'a> {
    pub fn new(table: &'a TableDef, index: &'a IndexDef) -> UniqueKeys<'a> {
        let values = vec![Datum::Null; table.columns.len()];
        UniqueKeys { table, index, layout: layout_of(table), values }
    }

    /// Returns the key of the encoded `row`, or `None` if it cannot conflict with any other.
    pub fn key_of(&mut self, row: &[u8]) -> SqlResult<Option<Vec<u8>>> {
        let row = RowRef::new(&self.layout, row)?;
        for at in self.index.columns.iter().map(|key| usize::from(key.column)) {
            self.values[at] = row.datum(at)?;
        }
        unique_prefix(self.table, self.index, &self.values)
    }
}
