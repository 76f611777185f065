//! The form that a [`ForwardedRequest`] and its response have for instances of release 0.2.
//!
//! That release has a request of its own for each [`ExecutionMode`]. They can represent every
//! [`ForwardedRequest`], and a frame has the oldest format that suffices, so format 4 uses them
//! too.

use basalt_base::Wire;
use basalt_base::codec::{CodecResult, FormatVersion, Reader, Writer};
use basalt_plan::Prepared;
use basalt_types::SqlType;

use super::forwarded::{ExecutionMode, ForwardedBatch, ForwardedRequest, ForwardedStatement};

/// The tags of the requests.
pub(super) const STATEMENT: u8 = 1;
pub(super) const ROUTINE: u8 = 50;
pub(super) const BATCH: u8 = 163;

/// The first format in which no instance of release 0.2 is left.
const WITHOUT_RELEASE_0_2: FormatVersion = FormatVersion(4);

/// Writes the tag and the fields of `request`.
pub(super) fn write_request(w: &mut Writer, request: &ForwardedRequest) {
    let ForwardedRequest { group, statements, mode, omits_templates } = request;
    w.u8(match mode {
        ExecutionMode::Single => STATEMENT,
        ExecutionMode::Routine { .. } => ROUTINE,
        ExecutionMode::Batch(_) => BATCH,
    });
    group.write(w);
    if let ExecutionMode::Batch(batch) = mode {
        w.list(statements, |w, statement| statement.write(w, *omits_templates));
        return ForwardedBatch::write(batch, w);
    }
    assert_eq!(statements.len(), 1, "only a batch has several statements");
    statements[0].write(w, *omits_templates);
    if let ExecutionMode::Routine { arguments } = mode {
        w.bytes(arguments);
    }
}

/// Reads the fields of the request that has the given `tag`.
pub(super) fn read_request(tag: u8, r: &mut Reader) -> CodecResult<ForwardedRequest> {
    let group = Wire::read(r)?;
    if tag == BATCH {
        let statements = r.list(ForwardedStatement::read)?;
        return Ok(ForwardedRequest::batch(group, statements, Wire::read(r)?));
    }
    let statement = ForwardedStatement::read(r)?;
    let mode = match tag {
        ROUTINE => ExecutionMode::Routine { arguments: r.bytes()? },
        _ => ExecutionMode::Single,
    };
    Ok(ForwardedRequest::new(group, statement, mode))
}

/// Returns whether `request` must carry its templates in a cluster in `format`. Release 0.2 does
/// not look up the handles of a batch.
#[inline]
pub fn needs_templates(request: &ForwardedRequest, format: FormatVersion) -> bool {
    format < WITHOUT_RELEASE_0_2 && matches!(request.mode, ExecutionMode::Batch(_))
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
