//! The effect of one command on the catalog, from which the functions of event triggers compute
//! their rows (PostgreSQL manual, "Event Trigger Functions").

mod ddl_commands;
mod dropped_objects;

use std::rc::Rc;

use basalt_base::{SqlError, SqlResult};
use basalt_catalog::ddl::SchemaOp;
use basalt_catalog::ddl::namespaces::TEMPORARY_PREFIX;
use basalt_cluster::ring::RingState;
use basalt_fiber::preemption::charge;
use basalt_types::schema::TableRef;

use super::dependencies::Address;
use super::functions::RingFunctions;
use super::functions::object_identity::Identity;

/// The name under which event triggers see a temporary schema.
const TEMPORARY_SCHEMA: &str = "pg_temp";
/// The evaluation steps for naming one object.
const IDENTITY_STEPS: usize = 2_000;

/// The states of a transaction's catalog directly before and after one command. They differ only by
/// `ops`, and not by the changes of other transactions.
#[derive(Clone, Debug)]
pub struct CatalogChange {
    pub before: Rc<RingState>,
    pub after: Rc<RingState>,
    pub ops: Vec<SchemaOp>,
    /// The change with which `DROP OWNED` has then revoked privileges, if there were any.
    pub revocation: Option<Rc<CatalogChange>>,
}

/// Returns the identity of the object at `address` in `ring`, as event triggers see it. `owner` is
/// the relation that has the object, if that is known.
fn event_identity(
    ring: &RingState,
    address: Address,
    owner: Option<&TableRef>,
) -> SqlResult<Identity> {
    charge(IDENTITY_STEPS);
    let found = RingFunctions::for_names(ring, &[]).identify(address, owner)?;
    let mut identity = found.ok_or_else(|| {
        let Address { class, oid, .. } = address;
        SqlError::internal(format!("object {oid} of catalog {class} has no identity"))
    })?;
    if let Some(schema) = identity.schema.take_if(|schema| schema.starts_with(TEMPORARY_PREFIX)) {
        for text in identity.address.iter_mut().chain([&mut identity.qualified]) {
            *text = text.replace(&schema, TEMPORARY_SCHEMA);
        }
        identity.schema = Some(TEMPORARY_SCHEMA.to_owned());
    }
    Ok(identity)
}
