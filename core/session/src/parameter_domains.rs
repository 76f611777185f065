//! The domains that a client declares as the types of a statement's parameters.
//!
//! Values have only base types, so the statement is planned with those. As in PostgreSQL, a value
//! is checked against its domain when it is bound, whether or not the statement uses it.

use std::rc::Rc;

use basalt_base::SqlResult;
use basalt_exec::NullSink;
use basalt_types::function_def::DomainRef;
use basalt_types::{Datum, SqlType, typmod};

use crate::runner::Frontend;

/// The domains of a statement's parameters, each with the parameter's zero-based position.
pub(crate) type ParameterDomains = Rc<[(usize, DomainRef)]>;

/// Converts the `values` of parameters, which have the base `types`, to their `domains`.
///
/// # Errors
/// `23514` or `23502` if a value violates its domain, and `22001` if it is too long.
pub(crate) async fn convert(
    frontend: &mut impl Frontend,
    domains: &[(usize, DomainRef)],
    types: &[SqlType],
    values: &mut [Datum],
) -> SqlResult<()> {
    for (at, domain) in domains {
        // A utility statement ignores the types that were declared for it.
        let (Some(ty), Some(value)) = (types.get(*at), values.get_mut(*at)) else { continue };
        // A cast would shorten a string instead of rejecting it.
        if domain.typmod >= 0 && !value.is_null() {
            *value = typmod::apply(*ty, domain.typmod, value.clone(), false)?;
        }
        let check = frontend.plan(&format!("SELECT $1::{}", domain.type_name()), &[*ty]).await?;
        if check.procedural.is_some() {
            // User code can write, so it must run in the transaction of the statement.
            frontend.require_transaction()?;
        }
        frontend.collect(&check, std::slice::from_ref(value), &mut NullSink).await?;
    }
    Ok(())
}
