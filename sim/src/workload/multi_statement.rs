//! Operations of several statements, said one after the other on one connection.

use std::fmt::Debug;

use basalt_core::pgwire::client::{Reply, ServerError};

use super::history::Rows;
use super::pg::Value;
use super::wire::{Answer, Tight};

/// One statement, with `$n` for its parameters.
#[derive(Debug)]
pub struct Statement {
    pub sql: &'static str,
    pub parameters: Vec<Value>,
    pub is_read: bool,
}

impl Statement {
    /// One without parameters and rows.
    pub fn plain(sql: &'static str) -> Statement {
        Statement { sql, parameters: Vec::new(), is_read: false }
    }
}

/// An operation of several statements under way.
pub trait Talk: Debug {
    /// What to say now, once for each reply.
    fn statement(&mut self) -> Statement;

    /// Takes in the reply to the statement. `None`: there is another one to say.
    ///
    /// # Errors
    /// No server may reply so.
    fn hear(&mut self, reply: &Reply, tight: Option<Tight>) -> Result<Option<Answer>, String>;

    /// Whether nothing of it will be done if the connection breaks now.
    fn leaves_nothing(&self) -> bool;

    /// Average pause before the next statement.
    fn pause_us(&self) -> u32 {
        0
    }
}

const COMMIT: &str = "COMMIT";

/// SQLSTATEs after which the same may succeed as a new transaction. The last two are of a statement whose
/// temporary files a disk would not take or give back.
pub const PASSING: &[&str] = &["40001", "40P01", "55P03", "57014", "57P03", "53100", "58030"];
/// SQLSTATEs after which nobody knows whether a statement was committed.
pub const UNKNOWN: &[&str] = &["08006", "08007", "40003", "57P01"];

/// A block whose statements all have one expected reply; after any error it is rolled back.
///
/// The error is the answer. What the statements read is kept by who hears them.
#[derive(Debug)]
pub struct Block<S> {
    script: S,
    /// The statement that waits for its reply, or is said next.
    at: usize,
    refusal: Option<Answer>,
}

/// The statements of a [`Block`], from `BEGIN` to `COMMIT`.
pub trait Script: Debug {
    /// `None` behind the last.
    fn statement(&self, at: usize) -> Option<Statement>;

    /// Takes in what a statement gave.
    ///
    /// # Errors
    /// It cannot be so.
    fn done(&mut self, at: usize, reply: &Reply) -> Result<(), String>;

    /// Whether the data or the schema may be such that it is refused so.
    fn may_be_refused(&self, _code: &str) -> bool {
        false
    }

    /// Whether the statement, once it is done, leaves something.
    fn commits(&self, at: usize) -> bool {
        self.statement(at).is_some_and(|statement| statement.sql == COMMIT)
    }

    /// What it read.
    fn seen(&mut self) -> Rows;

    /// As [`Talk::pause_us`].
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
            None => self.script.statement(self.at).expect("the last one gave the answer"),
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
        // A block that had failed answers ROLLBACK.
        if self.script.commits(self.at) && reply.tag() != Some(COMMIT) {
            return Err(format!("COMMIT gave {:?}", reply.tag()));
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
