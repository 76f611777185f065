//! The simple query protocol: a `Query` message with any number of statements, executed in order.

use std::ops::Range;
use std::sync::Arc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_catalog::ddl::ObjectName;
use basalt_pgwire::backend;
use basalt_plan::{Ddl, Plan, Prepared};
use basalt_types::{Datum, quote_identifier};

use super::engine::{Engine, Tag};
use super::execution::{self, Rows, complete};
use super::planning::Patience;
use super::rows::ResultFormats;
use crate::query_text::{self, Text};
use crate::ddl::undo_log::BeforeChange;
use crate::message_loop::{Conversation, execution};

impl<E: Engine> Conversation<E> {
    pub(super) async fn query(&mut self, sql: &str) {
        self.client.shared.status.begin(sql, self.engine.wall());
        self.statements.remove("");
        self.portals.remove("");
        // Any pending preamble belongs to an earlier message, not to this query.
        self.client.end_reply();
        if let Err(error) = self.batch(sql).await {
            self.fail();
            self.client.error(&error);
        }
        self.sync().await;
    }

    /// Executes the statements of a query string. As in PostgreSQL, the whole string is parsed
    /// first, so that nothing runs if it has a syntax error.
    async fn batch(&mut self, sql: &str) -> SqlResult<()> {
        let pieces = match query_text::statements(sql)? {
            Text::One(Some(range)) => {
                self.take_turn(range.len()).await?;
                return self.run_part(sql, range, true).await;
            }
            Text::One(None) => {
                backend::empty_query_response(&mut self.client.out.bytes);
                return Ok(());
            }
            Text::Pieces(pieces) => pieces,
        };
        for piece in pieces {
            self.take_turn(piece.range.len()).await?;
            query_text::check(sql, piece)?;
        }
        let mut pieces = pieces.peekable();
        if pieces.peek().is_none() {
            backend::empty_query_response(&mut self.client.out.bytes);
        }
        while let Some(piece) = pieces.next() {
            self.take_turn(piece.range.len()).await?;
            let is_last = pieces.peek().is_none();
            self.run_part(sql, piece.range, is_last).await?;
        }
        Ok(())
    }

    /// Executes one statement of a query string. After the last one, the implicit transaction is
    /// committed before `CommandComplete` is written.
    async fn run_part(&mut self, sql: &str, range: Range<usize>, is_last: bool) -> SqlResult<()> {
        let start = range.start;
        let text = &sql[range];
        self.check_text(text)?;
        let (prepared, constants) = match self.plan_of_its_shape(text) {
            Some(planned) => planned,
            None => {
                let prepared = self.plan_of_client(text, &[]).await;
                (prepared.map_err(|e| basalt_parser::moved(e, sql, start))?, Vec::new())
            }
        };
        self.join(&prepared, is_last).await?;
        let mut done = self.direct(&prepared, &constants).await.map_err(|mut error| {
            if !constants.is_empty() {
                // The position refers to the parameterized text, not to the client's.
                error.fields.position = None;
            }
            error
        });
        let mut patience = Patience::default();
        let timeout = self.settings.borrow().timeouts().statement;
        while let Err(doubt) = &done
            && patience.lasts(doubt, self.engine.now(), timeout)
        {
            self.client.withdraw_announcement();
            self.renew_catalog(doubt).await?;
            done = match self.plan_of_client(text, &[]).await {
                Ok(prepared) => self.direct(&prepared, &[]).await,
                Err(error) => Err(error),
            };
        }
        let tag = done.map_err(|error| basalt_parser::moved(error, sql, start))?;
        if is_last {
            self.end_implicitly().await?;
        }
        complete(&mut self.client, tag);
        Ok(())
    }

    /// Executes a statement whose only parameters are its extracted `constants`, and sends its row
    /// description and all its rows.
    async fn direct(&mut self, prepared: &Arc<Prepared>, constants: &[Datum]) -> SqlResult<Tag> {
        if prepared.params.len() != constants.len() {
            return Err(SqlError::new(SqlState::UndefinedParameter, "there is no parameter $1"));
        }
        let formats = self.formats_of(&prepared.plan);
        if prepared.columns.is_some() {
            self.row_description(prepared, &formats)?;
        }
        if let Plan::Session(stmt) = &prepared.plan {
            self.check_block(prepared)?;
            return self.session_statement(stmt, (prepared, &[]), &formats).await;
        }
        if let Plan::Copy(copy) = &prepared.plan {
            return self.copy(prepared, copy).await;
        }
        self.check_may_run(prepared)?;
        if let Some(truncated) = self.truncated_in_block(prepared) {
            return self.delete_all(truncated).await;
        }
        let mut prepared = prepared.clone();
        let noted = self.before_statement(&mut prepared).await?;
        let execution = execution(&self.context, &self.settings, &prepared, constants, &formats);
        let ran = execution::run(&mut self.client, &*self.engine, execution, Rows::Reply).await;
        self.after_statement(&prepared, noted, ran).await
    }

    /// Records a completed statement's side effects, then populates the table of `CREATE TABLE AS`
    /// or a materialized view. If populating a new table fails, the table is dropped, either
    /// immediately or when the transaction block rolls back.
    pub(super) async fn fill(
        &mut self,
        prepared: &Prepared,
        before: Option<BeforeChange>,
        made: Tag,
    ) -> SqlResult<Tag> {
        self.say(None).await?;
        self.note_temporary(prepared);
        self.note_change(prepared, before).await;
        let Plan::Ddl(Ddl { filling: Some(filling), .. }, _) = &prepared.plan else {
            return Ok(made);
        };
        if let Some(clear) = &filling.clear {
            // Use one transaction so that other sessions never see the view empty, unless it
            // already was.
            if filling.undo.is_none() {
                self.begin_implicitly();
            }
            self.run_own(clear).await?;
        }
        match (self.run_own(&filling.insert).await, &filling.undo) {
            (Ok(_), _) if filling.clear.is_some() => Ok(made),
            (Ok(Tag { rows, .. }), _) => Ok(Tag { words: "SELECT", rows }),
            (Err(error), Some(undo)) if self.block.is_none() => {
                // Ignore a failure to drop the table, because the client needs the original error.
                let _ = self.run_own(undo).await;
                Err(error)
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Executes internally generated SQL on the client's behalf, in its transaction and with its
    /// privileges.
    pub(super) async fn run_own(&mut self, sql: &str) -> SqlResult<Tag> {
        let formats = ResultFormats::default();
        let prepared = self.plan(sql, &[]).await?;
        self.check_writable(&prepared)?;
        let execution = execution(&self.context, &self.settings, &prepared, &[], &formats);
        let tag = execution::run(&mut self.client, &*self.engine, execution, Rows::Reply).await?;
        self.say(None).await.map(|()| tag)
    }

    /// Executes `TRUNCATE` transactionally by deleting all rows, and restarts the tables' sequences
    /// if requested.
    pub(super) async fn delete_all(
        &mut self,
        (tables, restarts): (&[ObjectName], bool),
    ) -> SqlResult<Tag> {
        for ObjectName { schema, name } in tables {
            let sql =
                format!("DELETE FROM {}.{}", quote_identifier(schema), quote_identifier(name));
            self.run_own(&sql).await?;
        }
        for table in tables.iter().filter(|_| restarts) {
            self.restart_sequences(table).await?;
        }
        Ok(Tag { words: "TRUNCATE TABLE", rows: None })
    }
}
