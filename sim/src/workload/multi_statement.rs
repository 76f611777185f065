//! Operations that consist of several statements, sent one at a time on one connection.

use std::fmt::Debug;

use basalt_core::pgwire::client::{Reply, ServerError};

use super::history::{BlockReads, Rows};
use super::pg::Value;
use super::wire::{Answer, Tight};

/// A SQL statement with `$n` placeholders, and its parameters.
#[derive(Debug)]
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
pub trait Talk: Debug {
    /// Returns the next statement to send. Must be called once per reply.
    fn statement(&mut self) -> Statement;

    /// Processes the reply to the last statement. Returns the operation's result, or `None` if more
    /// statements follow.
    ///
    /// # Errors
    ///
    /// Fails if a correct server cannot send this reply.
    fn hear(&mut self, reply: &Reply, tight: Option<Tight>) -> Result<Option<Answer>, String>;

    /// Returns whether the operation is certain to have no effect if the connection is lost now.
    fn leaves_nothing(&self) -> bool;

    /// Returns the reads so far, if this is a list-append transaction block.
    fn block_reads(&self) -> Option<BlockReads> {
        None
    }

    /// Returns the average pause before the next statement, in microseconds.
    fn pause_us(&self) -> u32 {
        0
    }
}

const COMMIT: &str = "COMMIT";

/// The SQLSTATEs of transient errors, after which a retry in a new transaction may succeed. The
/// last two report disk errors on temporary files.
pub const PASSING: &[&str] = &["40001", "40P01", "55P03", "57014", "57P03", "53100", "58030"];
/// The SQLSTATEs after which it is unknown whether the statement committed.
pub const UNKNOWN: &[&str] = &["08006", "08007", "40003", "57P01"];

/// A transaction block that runs a fixed [`Script`].
///
/// On any error, the block is rolled back and the error becomes the operation's result. The script
/// stores the rows that it reads.
#[derive(Debug)]
pub struct Block<S> {
    script: S,
    /// The index of the statement that is in flight or will be sent next.
    at: usize,
    refusal: Option<Answer>,
}

/// The statements of a [`ScriptedTransaction`], from `BEGIN` to `COMMIT`, and the checks on their
/// results.
pub trait Script: Debug {
    /// Returns the statement at index `at`, or `None` after the last one.
    fn statement(&self, at: usize) -> Option<Statement>;

    /// Processes the successful reply to the statement at index `at`.
    ///
    /// # Errors
    ///
    /// Fails if the reply is inconsistent with the earlier ones.
    fn done(&mut self, at: usize, reply: &Reply) -> Result<(), String>;

    /// Returns whether some state of the data or the schema makes the script fail with this
    /// SQLSTATE.
    fn may_be_refused(&self, _code: &str) -> bool {
        false
    }

    /// Returns whether the statement at index `at` commits the transaction.
    fn commits(&self, at: usize) -> bool {
        self.statement(at).is_some_and(|statement| statement.sql == COMMIT)
    }

    /// Takes the rows that the script has read.
    fn seen(&mut self) -> Rows;

    /// Returns the average pause between statements, in microseconds.
    fn pause_us(&self) -> u32 {
        0
    }
}

impl<S: Script> Block<S> {
    pub fn new(script: S) -> Block<S> {
        Block { script, at: 0, refusal: None }
    }

    fn fails(
        &mut self,
        error: &ServerError,
        is_in_block: bool,
        tight: Option<Tight>,
    ) -> Result<Option<Answer>, String> {
        let (code, message) = (error.code().to_owned(), error.message().to_owned());
        let has_no_room = tight.is_some() && ["53200", "54000"].contains(&code.as_str());
        let answer = if self.script.commits(self.at) && UNKNOWN.contains(&code.as_str()) {
            Answer::Unknown { code, message }
        } else if self.script.may_be_refused(&code) {
            Answer::Refused { code, message, retry: false }
        } else if has_no_room || PASSING.contains(&code.as_str()) {
            Answer::Refused { code, message, retry: true }
        } else {
            return Err(format!("statement {} of {:?} failed: {error}", self.at, self.script));
        };
        if !is_in_block {
            return Ok(Some(answer));
        }
        self.refusal = Some(answer);
        Ok(None)
    }
}

impl<S: Script> Talk for Block<S> {
    fn statement(&mut self) -> Statement {
        match &self.refusal {
            Some(_) => Statement::plain("ROLLBACK"),
            None => self.script.statement(self.at).expect("the script has not finished"),
        }
    }

    fn hear(&mut self, reply: &Reply, tight: Option<Tight>) -> Result<Option<Answer>, String> {
        if let Some(refusal) = self.refusal.take() {
            return match &reply.error {
                None => Ok(Some(refusal)),
                Some(error) => Err(format!("ROLLBACK failed: {error}")),
            };
        }
        if let Some(error) = &reply.error {
            return self.fails(error, reply.status != b'I', tight);
        }
        self.script.done(self.at, reply)?;
        // `COMMIT` returns the tag `ROLLBACK` if the transaction was aborted.
        if self.script.commits(self.at) && reply.tag() != Some(COMMIT) {
            return Err(format!("COMMIT returned {:?}", reply.tag()));
        }
        self.at += 1;
        let is_over = self.script.statement(self.at).is_none();
        Ok(is_over.then(|| Answer::Rows(self.script.seen())))
    }

    fn leaves_nothing(&self) -> bool {
        self.refusal.is_some() || !self.script.commits(self.at)
    }

    fn pause_us(&self) -> u32 {
        self.script.pause_us()
    }
}
