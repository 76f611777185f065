//! The restrictions on a [`ForwardedRequest`] and its response while a cluster may have instances
//! of release 0.2.

use basalt_base::SqlError;
use basalt_base::codec::FormatVersion;
use basalt_plan::Prepared;
use basalt_types::SqlType;

use super::forwarded::{ExecutionMode, ForwardedRequest};

/// The first format in which no instance of release 0.2 is left.
const WITHOUT_RELEASE_0_2: FormatVersion = FormatVersion(4);

/// Returns whether `request` must carry its templates in a cluster in `format`. Release 0.2 does
/// not look up the handles of a batch.
#[inline]
pub fn needs_templates(request: &ForwardedRequest, format: FormatVersion) -> bool {
    format < WITHOUT_RELEASE_0_2 && matches!(request.mode, ExecutionMode::Batch(_))
}

/// Returns whether all results must be values in a cluster in `format`, because release 0.2 does
/// not write a client's messages for another instance.
#[inline]
pub fn needs_values(format: FormatVersion) -> bool {
    format < WITHOUT_RELEASE_0_2
}

/// Returns the column types that the response to `prepared` must list in a cluster in `format`.
/// Release 0.2 takes the number of columns from them, and later ones from their own plan.
#[inline]
pub fn result_types(prepared: &Prepared, format: FormatVersion) -> Vec<SqlType> {
    match &prepared.columns {
        Some(columns) if format < WITHOUT_RELEASE_0_2 => {
            columns.iter().map(|column| column.ty).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the error for a forwarded statement whose plan does not use the definitions that its
/// sender's does, in a cluster in `format`.
///
/// Release 0.2 lists other definitions for some statements even if the catalog is the same.
/// Planning them again would not help, so their sender must coordinate them itself.
pub fn different_definitions(format: FormatVersion) -> SqlError {
    if format < WITHOUT_RELEASE_0_2 { SqlError::other_release() } else { SqlError::table_changed() }
}

/// Returns whether the `error` of a forwarded statement in a cluster in `format` may mean that
/// another release has planned it differently. Release 0.2 reports
/// [different definitions](different_definitions) as a changed table.
pub fn is_planned_differently(error: &SqlError, format: FormatVersion) -> bool {
    error.is_other_release() || format < WITHOUT_RELEASE_0_2 && error.is_table_changed()
}
