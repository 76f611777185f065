//! `pg_export_snapshot()` and `SET TRANSACTION SNAPSHOT`, with which several sessions read the same
//! snapshot, as in `pg_dump --jobs`.
//!
//! A snapshot's identifier consists of the id of the transaction that exported it and the OID of
//! its database, so it is valid on every instance until that transaction ends.

use basalt_base::{DatabaseId, InstanceId, SqlError, SqlResult, SqlState, TransactionId};

use crate::context::SessionContext;
use crate::settings::Settings;
use crate::transaction::Transaction;

/// Returns the identifier of the snapshot of the session `context`. Outside a transaction block,
/// the snapshot ends with the statement, so the identifier names no transaction.
pub fn identifier(context: &SessionContext) -> String {
    identifier_of(
        context.transaction.as_deref().map(Transaction::export_snapshot),
        context.database,
    )
}

/// Returns the identifier of the snapshot that the transaction `id` has of `database`.
pub fn identifier_of(id: Option<TransactionId>, database: DatabaseId) -> String {
    let (instance, number) = id.map_or((0, 0), |id| (id.instance.0, id.number));
    format!("{instance:08X}-{number:016X}-{database}")
}

/// Returns the transaction that exported the snapshot `identifier`.
///
/// # Errors
/// 22023 for a malformed identifier, and 0A000 if the snapshot is not one of `database`.
pub fn exporter(identifier: &str, database: DatabaseId) -> SqlResult<TransactionId> {
    let parsed = || {
        let (transaction, database) = identifier.rsplit_once('-')?;
        let (instance, number) = transaction.split_once('-').filter(|(_, n)| n.len() == 16)?;
        let instance = InstanceId(u64::from_str_radix(instance, 16).ok()?);
        let id = TransactionId { instance, number: u64::from_str_radix(number, 16).ok()? };
        Some((id, DatabaseId(database.parse().ok()?)))
    };
    let (exporter, exported_from) = parsed().ok_or_else(|| invalid_identifier(identifier))?;
    if exported_from != database {
        let message = "cannot import a snapshot from a different database";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    Ok(exporter)
}

/// Returns the 22023 error for an identifier that names no snapshot.
pub fn invalid_identifier(identifier: &str) -> SqlError {
    let message = format!("invalid snapshot identifier: \"{identifier}\"");
    SqlError::new(SqlState::InvalidParameterValue, message)
}

/// Checks that `transaction`, whose isolation level is in `settings`, may import a snapshot.
///
/// # Errors
/// 25001 if it has accessed rows or has a savepoint, and 0A000 below `REPEATABLE READ`.
pub fn check_importer(
    transaction: &Transaction,
    has_savepoint: bool,
    settings: &Settings,
) -> SqlResult<()> {
    let has_read =
        !transaction.participants().is_empty() || transaction.followers.borrow().has_read;
    if has_savepoint || has_read {
        let message = "SET TRANSACTION SNAPSHOT must be called before any query";
        return Err(SqlError::new(SqlState::ActiveSqlTransaction, message));
    }
    let (_, isolation) = settings.show("transaction_isolation")?;
    if !matches!(&*isolation, "serializable" | "repeatable read") {
        let message = "a snapshot-importing transaction must have isolation level SERIALIZABLE or \
                       REPEATABLE READ";
        return Err(SqlError::new(SqlState::FeatureNotSupported, message));
    }
    Ok(())
}
