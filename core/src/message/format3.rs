//! The restrictions on a [`ForwardedRequest`] and its response while a cluster may have instances
//! of release 0.2.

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
