//! Decodes the messages of a stream, including those in a backup of release 0.1.
//!
//! This is the only reader of format 1 in a running instance. A change to the encoding of the
//! catalog or of rows must add its conversion here. The backups in `tests/formats/1` check the
//! result.

use std::sync::Arc;

use basalt_backup::protocol::invalid_message;
use basalt_base::codec::{FormatVersion, Reader};
use basalt_base::{SqlResult, Wire};
use basalt_types::schema::TableDef;

use super::stream::Message;

/// Reads the next message of a stream, and converts it to the current format. `own_fingerprint`
/// returns the fingerprint of the catalog that the preceding messages have produced.
///
/// # Errors
/// `0A000` for a message of a newer release, or `08P01` for an invalid one.
pub fn read_message(
    r: &mut Reader,
    own_fingerprint: impl FnOnce() -> SqlResult<u64>,
) -> SqlResult<Message> {
    let mut message = r.begin_frame().and_then(|()| Message::read(r)).map_err(invalid_message)?;
    if r.format() == FormatVersion::RELEASE_0_1
        && let Message::Catalog(request) = &mut message
    {
        basalt_planner::bind::convert_release_0_1(Arc::make_mut(&mut request.catalog))?;
        // A fingerprint hashes the encoded catalog, so that of another format cannot be verified.
        // Nothing is lost, because clients cannot change the catalog during a restore.
        if let Some(previous) = &mut request.previous {
            *previous = own_fingerprint()?;
        }
    }
    Ok(message)
}

/// Returns whether the keys and buckets of the rows of `table` in a message of `format` must be
/// computed again. Format 1 encoded the dimensions of arrays differently.
pub fn has_outdated_keys(format: FormatVersion, table: &TableDef) -> bool {
    let mut columns = table.primary_key.iter().chain(table.distribution_columns());
    format == FormatVersion::RELEASE_0_1
        && columns
            .any(|at| table.columns[usize::from(*at)].ty.contains(&|ty| ty.element().is_some()))
}
