//! The check that subscribers can identify the rows that a statement changes.

use basalt_base::SqlResult;
use basalt_catalog::published_tables::RowChange;

use super::DmlKind;
use crate::bind::Binder;

impl Binder<'_> {
    /// Checks that subscribers could apply the statement's updates and deletes.
    pub fn check_replica_identities(&self) -> SqlResult<()> {
        self.changes.iter().try_for_each(|(table, kind)| {
            let change = match kind {
                DmlKind::Update(_) => RowChange::Update,
                DmlKind::Delete => RowChange::Delete,
                _ => return Ok(()),
            };
            self.context.catalog.check_replica_identity(table, change)
        })
    }
}
