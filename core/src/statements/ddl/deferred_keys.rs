//! Deferred foreign keys in a transaction that changes the schema.
//!
//! A pending check identifies a row under the definitions for which its statement was planned, so
//! it cannot run after one of them has changed. A schema change therefore runs the affected checks
//! first. If a foreign key is still violated, the transaction locks its two tables, as it would to
//! add that key, and validates all rows at commit instead.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState, TableId};
use basalt_catalog::catalog::Catalog;
use basalt_exec::constraints::constraint_queries::{Constraint, ConstraintKind};
use basalt_exec::{ConstraintName, DeferredFkCheck};
use basalt_parser::identifiers::QualifiedName;
use basalt_session::{SessionContext, ViolatedKey};
use basalt_types::lock_tag::TableLockMode;
use basalt_types::schema::{ForeignKeyDef, TableDef, TableRef};

use super::backfill;
use crate::statements::query::distributed::deferred_fk;
use crate::transactions::txn::locks::table_owners::Owners;
use crate::transactions::txn::open_transactions::resolve_deferrable;

/// Settles the pending checks that were planned for any of `tables`, which a statement in `context`
/// is about to change.
///
/// # Errors
/// `55006` if a foreign key that is `NOT VALID` is violated, because a validation of all rows could
/// not tell that violation from older ones.
pub async fn before_change(
    owners: Owners<'_>,
    context: &SessionContext,
    tables: Vec<TableId>,
) -> SqlResult<()> {
    let mut violated: Vec<(TableId, String)> = Vec::new();
    // Each round finds one more violated key.
    loop {
        let is_due = |check: &DeferredFkCheck| {
            check.tables().any(|used| tables.contains(&used.id))
                && violated
                    .iter()
                    .all(|(table, name)| check.constraint() != (*table, name.as_str()))
        };
        let checked =
            deferred_fk::check_if(owners.instance, owners.transaction, is_due, owners.interrupt);
        let violation = match checked.await {
            Err(error) if error.state == SqlState::ForeignKeyViolation => error,
            checked => return checked,
        };
        let found = owners.with_draft(|_, ring| violated_key(&ring.catalog, &violation))?;
        let is_new = |(table, key): &(TableRef, ForeignKeyDef)| {
            key.is_validated && !violated.contains(&(table.id, key.name.clone()))
        };
        let (Some((table, key)), Some(transaction)) = (found.filter(is_new), &context.transaction)
        else {
            return Err(pending_checks_error(&violation));
        };
        let mut unlocked = BTreeSet::from([table.id, key.references]);
        while let Some(id) = unlocked.pop_first() {
            let committed =
                || owners.with_draft(|draft, _| draft.base().catalog.by_id(id).cloned());
            let Some(table) = committed()? else { continue };
            owners.lock_for_change(context, &table, TableLockMode::ShareRowExclusive).await?;
            // The table may have gained partitions during the wait.
            let table = committed()?.unwrap_or(table);
            unlocked.extend(table.partitioning.partitions.iter().map(|of| of.table));
        }
        transaction.defer_validation(ViolatedKey {
            table: table.id,
            key: key.id,
            context: SessionContext { transaction: None, ..context.clone() },
            transaction: Rc::downgrade(transaction),
        });
        violated.push((table.id, key.name));
    }
}

/// Returns the foreign key that the error `violation` is about, with its table.
fn violated_key(catalog: &Catalog, violation: &SqlError) -> Option<(TableRef, ForeignKeyDef)> {
    let fields = &violation.fields;
    let (schema, name) = (fields.schema.as_ref()?, fields.table.as_ref()?);
    let table = catalog.tables.by_name(schema, name)?;
    let mut keys = table.constraints.foreign_keys.iter();
    let key = keys.find(|key| Some(&key.name) == fields.constraint.as_ref())?;
    Some((table.clone(), key.clone()))
}

fn pending_checks_error(violation: &SqlError) -> SqlError {
    let table = violation.fields.table.as_deref().unwrap_or_default();
    let message = format!("cannot ALTER TABLE \"{table}\" because it has pending trigger events");
    SqlError::new(SqlState::ObjectInUse, message)
        .with_detail(format!("A deferred constraint is not satisfied yet: {}.", violation.message))
}

/// Does the part of `SET CONSTRAINTS names IMMEDIATE` that only a transaction with a draft needs:
/// it runs the deferred validations. An empty `names` means `ALL`.
///
/// # Errors
/// `23503` for a violation, or `42704` for an unknown name.
pub async fn make_immediate(owners: Owners<'_>, names: &[QualifiedName]) -> SqlResult<()> {
    let database = owners.with_draft(|_, ring| ring.catalog.database_id())?;
    let names = resolve_deferrable(
        &owners.instance.borrow().replicas,
        database,
        Some(owners.transaction),
        names,
    )?;
    owners.transaction.next_attempt();
    validate(owners, &names).await
}

/// Validates all rows against those of the keys in `names` that were violated at a schema change
/// and still exist. An empty `names` means all keys.
///
/// # Errors
/// `23503` for a violation.
pub async fn validate(owners: Owners<'_>, names: &[ConstraintName]) -> SqlResult<()> {
    for ViolatedKey { table, key, context, transaction } in owners.transaction.violated_keys() {
        let constraint = owners.with_draft(|_, ring| {
            let table = ring.catalog.by_id(table)?;
            let mut keys = table.constraints.foreign_keys.iter();
            let key = keys.find(|known| known.id == key && is_named(names, table, known))?;
            let parent = ring.catalog.by_id(key.references)?.clone();
            let kind = ConstraintKind::ForeignKey { key: key.clone(), parent };
            Some(Constraint { table: table.clone(), kind })
        })?;
        if let Some(constraint) = constraint {
            let context = SessionContext { transaction: transaction.upgrade(), ..context };
            assert!(context.transaction.is_some(), "an open transaction has an owner");
            backfill::validate_key(owners, &context, &constraint).await?;
        }
    }
    Ok(())
}

fn is_named(names: &[ConstraintName], table: &TableDef, key: &ForeignKeyDef) -> bool {
    names.is_empty() || names.iter().any(|name| name.matches(table, &key.name))
}
