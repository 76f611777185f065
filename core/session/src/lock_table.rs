//! The `LOCK TABLE` statement.

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_parser::identifiers::QualifiedName;
use basalt_types::lock_tag::TableLockMode;
use basalt_types::quote_identifier;

use crate::engine::{Engine, LockWait, Tag};
use crate::message_loop::Session;
use crate::transaction_block::only_in_block;

impl<E: Engine> Session<E> {
    /// Executes `LOCK TABLE` in the lock `mode` as spelled in SQL. `waits` is `false` for `NOWAIT`.
    /// Locking a view locks the tables that it reads.
    pub(super) async fn lock_tables(
        &mut self,
        tables: &[QualifiedName],
        mode: &str,
        waits: bool,
    ) -> SqlResult<Tag> {
        if self.block.is_none() {
            return Err(only_in_block("LOCK TABLE"));
        }
        let keywords = mode;
        let Some(mode) = TableLockMode::from_keywords(mode) else {
            return Err(SqlError::new(SqlState::SyntaxError, format!("invalid lock mode {mode}")));
        };
        let wait = match waits {
            true => LockWait::AtMost(self.settings.borrow().timeouts().lock),
            false => LockWait::NoWait,
        };
        for QualifiedName { schema, name, .. } in tables {
            let schema = schema.as_ref().map(|schema| quote_identifier(schema) + ".");
            let table = schema.unwrap_or_default() + &quote_identifier(name);
            // Planning resolves the name and checks the privileges.
            let planned = self.plan(&format!("LOCK TABLE {table} IN {keywords} MODE"), &[]).await?;
            for table in &planned.access.reads {
                let (engine, shared) = (self.engine.clone(), self.client.shared.clone());
                let context = self.context.clone();
                let locked = engine.lock_table(&context, *table, mode, wait, &shared.interrupt);
                if !self.wait_for(locked).await? {
                    let message = format!("could not obtain lock on relation \"{name}\"");
                    return Err(SqlError::new(SqlState::LockNotAvailable, message));
                }
            }
        }
        Ok(Tag { command: "LOCK TABLE", rows: None })
    }
}
