//! The steps that the restores of a database and of single tables share.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::restore::RestoreRequest;

use super::applier::Applier;
use crate::statements::ddl::statement::restore_database;
use crate::topology::feed::slots::SlotClient;

/// The owner of the progress row. Each restore has a table of its own for that.
pub(super) const OWNER: &str = "restore";

pub(super) fn finished_elsewhere() -> SqlError {
    SqlError::new(SqlState::SerializationFailure, "another session has finished the restore")
}

/// Returns an open transaction that has made the change `request`.
pub(super) async fn try_catalog_change(
    client: SlotClient<'_>,
    request: RestoreRequest,
) -> SqlResult<Applier<'_>> {
    let applier = Applier::begin(client.instance, client.interrupt, OWNER);
    let changed = Box::pin(restore_database(applier.owners(), request)).await;
    match changed {
        Ok(()) => Ok(applier),
        Err(error) => {
            applier.roll_back();
            Err(error)
        }
    }
}
