//! Temporary row identifiers for postgres_fdw.
//!
//! The wrapper changes rows one at a time if it cannot send a whole `UPDATE` or `DELETE`. It keeps
//! each `ctid` in six bytes, which a [long identifier](basalt_types::tid) does not fit. A fetch
//! therefore returns a handle of that size, and `Bind` replaces the handle with the identifier:
//!
//! ```text
//!   DECLARE c1 CURSOR FOR SELECT ctid FROM tag FOR UPDATE
//!   FETCH 100 FROM c1                       (x0a0161)       ─► (2411,41007)
//!   DELETE FROM tag WHERE ctid = $1         (2411,41007)    ─► (x0a0161)
//! ```
//!
//! A handle is valid until its transaction ends. It is a hash of the identifier and not a counter,
//! so that a handle from another transaction is unknown instead of standing for another row. Other
//! clients get no handles, because a long identifier is valid in any statement and at any time.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::Memory;
use basalt_plan::ResultColumn;
use basalt_planner::row_identifier::{RowHandle, as_handle, handle_from};
use basalt_types::{Datum, SqlType, text_format};
use xxhash_rust::xxh3::xxh3_64;

use crate::context::SessionContext;

/// The size of an entry without the bytes of its identifier, including the unused part of the map.
const ENTRY_BYTES: usize = 64;

/// The handles that one transaction has returned.
#[derive(Debug)]
pub(crate) struct RowHandles {
    identifiers: BTreeMap<RowHandle, Arc<[u8]>>,
    memory: Memory,
}

impl RowHandles {
    /// Returns the handle of the long `identifier`, which is the same for each call. Fails with
    /// `53200` if a new one exceeds the memory limit.
    fn issue(&mut self, identifier: &Arc<[u8]>) -> SqlResult<RowHandle> {
        let mut number = xxh3_64(identifier);
        loop {
            let handle = handle_from(number);
            match self.identifiers.get(&handle) {
                Some(known) if known == identifier => return Ok(handle),
                Some(_) => number = number.wrapping_add(1),
                None => {
                    self.memory.reserve(ENTRY_BYTES + identifier.len())?;
                    self.identifiers.insert(handle, identifier.clone());
                    return Ok(handle);
                }
            }
        }
    }
}

/// Returns whether the client is postgres_fdw, which has that name unless it is configured not to.
fn is_wrapper(context: &SessionContext) -> bool {
    let settings = context.settings.borrow();
    settings.show("application_name").is_ok_and(|(_, name)| name.contains("postgres_fdw"))
}

/// Returns whether the rows of a cursor with these `columns` have handles for long identifiers.
pub(crate) fn uses_handles(context: &SessionContext, columns: &[ResultColumn]) -> bool {
    columns.iter().any(|column| column.ty == SqlType::Tid) && is_wrapper(context)
}

/// Replaces the long identifiers in `rows` with handles, unless there is no transaction. The first
/// handle of a transaction calls `memory` for an account.
///
/// # Errors
/// `53200` if the handles do not fit in that account.
pub(crate) fn shorten(
    context: &SessionContext,
    columns: &[ResultColumn],
    rows: &mut [Vec<Datum>],
    memory: impl Fn() -> Memory,
) -> SqlResult<()> {
    let Some(transaction) = &context.transaction else { return Ok(()) };
    let mut handles = transaction.row_handles.borrow_mut();
    for (value, column) in rows.iter_mut().flat_map(|row| row.iter_mut().zip(columns)) {
        if column.ty == SqlType::Tid
            && let Datum::Bytea(identifier) = value
            && identifier.len() > size_of::<RowHandle>()
        {
            let new = || Box::new(RowHandles { identifiers: BTreeMap::new(), memory: memory() });
            *identifier = handles.get_or_insert_with(new).issue(identifier)?.into();
        }
    }
    Ok(())
}

/// Replaces the handles among `params`, which have these `types`, with their identifiers.
///
/// # Errors
/// `22023` for a handle that the current transaction has not returned.
#[inline]
pub(crate) fn resolve(
    context: &SessionContext,
    types: &[SqlType],
    params: &mut [Datum],
) -> SqlResult<()> {
    for (ty, value) in types.iter().zip(params) {
        if matches!(ty, SqlType::Tid | SqlType::TidArray) && is_wrapper(context) {
            *value = identifier_of(context, value)?;
        }
    }
    Ok(())
}

#[cold]
fn identifier_of(context: &SessionContext, value: &Datum) -> SqlResult<Datum> {
    if let Datum::Array(elements) = value {
        return elements.map(|element| identifier_of(context, element)).map(Datum::Array);
    }
    let Some(handle) = as_handle(value) else { return Ok(value.clone()) };
    let found = context.transaction.as_ref().and_then(|transaction| {
        transaction.row_handles.borrow().as_ref()?.identifiers.get(&handle).cloned()
    });
    found.map(Datum::Bytea).ok_or_else(|| {
        let text = text_format::to_string(SqlType::Tid, value);
        let message = format!("row identifier \"{text}\" was not fetched in this transaction");
        SqlError::new(SqlState::InvalidParameterValue, message)
    })
}

#[cfg(test)]
mod tests {
    use basalt_exec::Budget;

    use super::*;

    fn handles(limit: usize) -> RowHandles {
        let memory = Memory::new(limit, &Budget::unlimited());
        RowHandles { identifiers: BTreeMap::new(), memory }
    }

    #[test]
    fn colliding_identifiers_get_different_handles() {
        let (first, second): (Arc<[u8]>, Arc<[u8]>) = ([1; 8].into(), [2; 8].into());
        let (mut handles, taken) = (handles(usize::MAX), handle_from(xxh3_64(&second)));
        handles.identifiers.insert(taken, first.clone());
        let handle = handles.issue(&second).unwrap();
        assert_eq!(handles.issue(&second), Ok(handle));
        assert_eq!(
            [&handles.identifiers[&taken], &handles.identifiers[&handle]],
            [&first, &second]
        );
    }

    #[test]
    fn handles_are_charged_to_the_memory_limit() {
        let mut handles = handles(ENTRY_BYTES + 8);
        let handle = handles.issue(&[1; 8].into()).unwrap();
        assert_eq!(handles.issue(&[2; 8].into()).unwrap_err().state.code(), "53200");
        assert_eq!(handles.issue(&[1; 8].into()), Ok(handle));
    }
}
