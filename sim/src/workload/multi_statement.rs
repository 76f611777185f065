//! Operations that consist of several statements, sent one at a time on one connection.

use std::fmt::Debug;

use basalt_core::pgwire::client::{Reply, ServerError};

use super::history::{BlockReads, Rows};
use super::op::Op;
use super::pg::Value;
use super::protocol::{Response, TightLimit};

/// A SQL statement with `$n` placeholders, and its parameters.
#[derive(Clone, Debug)]
pub struct Statement {
    pub sql: &'static str,
    pub parameters: Vec<Value>,
    pub is_read: bool,
}

impl Statement {
    /// Creates a statement that has no parameters and is not treated as a read.
    pub fn plain(sql: &'static str) -> Statement {
        Statement { sql, parameters: Vec::new(), is_read: false }
    }
}

/// The state machine of a multi-statement operation.
pub trait MultiStatementOp: Debug {
    /// Returns the next statement to send. Must be called once per reply.
    fn statement(&mut self) -> Statement;

    /// Returns the statements that are certain to follow the current one unless one fails.
    fn lookahead(&self) -> Vec<Statement> {
        Vec::new()
    }

    /// Processes the reply to the last statement. Returns the operation's result, or `None` if more
    /// statements follow.
    ///
    /// # Errors
    ///
    /// Fails if a correct server cannot send this reply.
    fn on_reply(
        &mut self,
        reply: &Reply,
        tight_limit: Option<TightLimit>,
    ) -> Result<Option<Response>, String>;

    /// Returns whether the operation is certain to have no effect if the connection is lost now.
    fn aborts_on_disconnect(&self) -> bool;

    /// Returns the reads so far, if this is a transaction block that has read anything.
    fn block_reads(&self) -> Option<BlockReads>;

    /// Returns the average pause before the next statement, in microseconds.
    fn pause_us(&self) -> u32;
}

const COMMIT: &str = "COMMIT";

/// The SQLSTATEs of transient errors, after which a retry in a new transaction may succeed. The
/// last three report disk errors on temporary files and cold tables.
pub const TRANSIENT_SQLSTATES: &[&str] =
    &["40001", "40P01", "55P03", "57014", "57P03", "53100", "58030", "XX001"];
/// The SQLSTATEs after which it is unknown whether the statement committed.
pub const AMBIGUOUS_SQLSTATES: &[&str] = &["08006", "08007", "40003", "57P01"];

/// A transaction block that runs a fixed [`Script`].
///
/// On any error, the block is rolled back and the error becomes the operation's result. The script
/// stores the rows that it reads.
#[derive(Debug)]
pub struct ScriptedTransaction<S> {
    op: Op,
    script: S,
    /// The index of the statement that is in flight or will be sent next.
    at: usize,
    failure: Option<Response>,
}

/// The statements of a [`ScriptedTransaction`], from `BEGIN` to `COMMIT`, and the checks on their
/// results.
pub trait Script: Debug + 'static {
    /// Returns the statement at index `at`, or `None` after the last one.
    fn statement(&self, at: usize) -> Option<Statement>;

    /// Processes the successful reply to the statement at index `at`.
    ///
    /// # Errors
    ///
    /// Fails if the reply is inconsistent with the earlier ones.
    fn on_result(&mut self, _at: usize, _reply: &Reply) -> Result<(), String> {
        Ok(())
    }

    /// Returns the rows that the first `statements` statements have read, or `None` if they need no
    /// check unless the transaction commits.
    fn rows_after(&self, _statements: usize) -> Option<&Rows> {
        None
    }

    /// Takes the rows that the script has read.
    fn take_rows(&mut self) -> Rows {
        Rows::new()
    }

    /// Returns the average pause between statements, in microseconds.
    fn pause_us(&self) -> u32 {
        0
    }
}

impl<S: Script> ScriptedTransaction<S> {
    pub fn start(op: Op, script: S) -> Box<dyn MultiStatementOp> {
        Box::new(ScriptedTransaction { op, script, at: 0, failure: None })
    }

    fn is_committing(&self) -> bool {
        self.script.statement(self.at).is_some_and(|statement| statement.sql == COMMIT)
    }

    fn on_error(
        &mut self,
        error: &ServerError,
        is_in_block: bool,
        tight_limit: Option<TightLimit>,
    ) -> Result<Option<Response>, String> {
        let (code, message) = (error.code().to_owned(), error.message().to_owned());
        let hit_limit = tight_limit.is_some() && ["53200", "54000"].contains(&code.as_str());
        let response = if self.is_committing() && AMBIGUOUS_SQLSTATES.contains(&code.as_str()) {
            Response::Unknown { code, message }
        } else if self.op.may_fail_with(&code) {
            Response::Failed { code, message, retry: false }
        } else if hit_limit || TRANSIENT_SQLSTATES.contains(&code.as_str()) {
            Response::Failed { code, message, retry: true }
        } else {
            return Err(format!("statement {} of {:?} failed: {error}", self.at, self.script));
        };
        if !is_in_block {
            return Ok(Some(response));
        }
        self.failure = Some(response);
        Ok(None)
    }
}

impl<S: Script> MultiStatementOp for ScriptedTransaction<S> {
    fn statement(&mut self) -> Statement {
        match &self.failure {
            Some(_) => Statement::plain("ROLLBACK"),
            None => self.script.statement(self.at).expect("the script has not finished"),
        }
    }

    fn on_reply(
        &mut self,
        reply: &Reply,
        tight_limit: Option<TightLimit>,
    ) -> Result<Option<Response>, String> {
        if let Some(failure) = self.failure.take() {
            return match &reply.error {
                None => Ok(Some(failure)),
                Some(error) => Err(format!("ROLLBACK failed: {error}")),
            };
        }
        if let Some(error) = &reply.error {
            return self.on_error(error, reply.status != b'I', tight_limit);
        }
        self.script.on_result(self.at, reply)?;
        // `COMMIT` returns the tag `ROLLBACK` if the transaction was aborted.
        if self.is_committing() && reply.tag() != Some(COMMIT) {
            return Err(format!("COMMIT returned {:?}", reply.tag()));
        }
        self.at += 1;
        let is_over = self.script.statement(self.at).is_none();
        Ok(is_over.then(|| Response::Rows(self.script.take_rows())))
    }

    fn aborts_on_disconnect(&self) -> bool {
        self.failure.is_some() || !self.is_committing()
    }

    fn block_reads(&self) -> Option<BlockReads> {
        let rows = self.script.rows_after(self.at)?.clone();
        Some(BlockReads { steps: self.at, rows })
    }

    fn pause_us(&self) -> u32 {
        self.script.pause_us()
    }
}
