//! Executes a list-append transaction: chooses each statement and interprets its reply.
//!
//! ```text
//!   Begin ──► Step 0 ──► Step 1 ──► … ──► End ──► result
//!               │ ▲                        ▲
//!    no row yet ▼ │        error ──► Aborted: sometimes one more statement,
//!             Insert 0                        which must fail too
//! ```
//!
//! Until `COMMIT` is sent, the transaction cannot take effect, even if the connection is lost. The
//! transaction status in every reply (`I`, `T` or `E`) is checked.

use basalt_core::pgwire::client::{Reply, ServerError};

use super::{
    Ending, INTENTIONAL_ROLLBACK, LISTS, STEPS_MAX, Step, Transaction, element_seen, group_of,
    missing,
};
use crate::workload::history::{BlockReads, Rows};
use crate::workload::multi_statement::{
    AMBIGUOUS_SQLSTATES, MultiStatementOp, Statement, TRANSIENT_SQLSTATES,
};
use crate::workload::op::Op;
use crate::workload::pg::Value;
use crate::workload::protocol::{Response, TightLimit};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DriverState {
    Begin,
    /// Takes a value from a sequence, which a replay of the transaction must take again.
    TakeNumber,
    /// Runs a step, given with its index.
    Step(usize, Step),
    /// Inserts the row for a list, because the append at this index found none.
    Insert(usize, u8),
    /// Reads through the secondary index after a list's row was deleted, to check that the index
    /// omits the row. Holds the step index and the list key.
    ReadGroup(usize, u8),
    /// Reinserts the deleted list with one more element.
    Reinsert(usize, u8),
    /// Sends one more statement in an aborted transaction, which the server must reject.
    Aborted,
    End,
}

/// The client-side state of a list-append transaction in progress.
#[derive(Debug)]
pub struct TransactionDriver {
    transaction: Transaction,
    /// The statement that is in flight or will be sent next.
    state: DriverState,
    seen: Rows,
    /// The number of the transaction's steps that have finished and whose read results have been
    /// recorded.
    completed_steps: usize,
    /// The stored elements of the list that was just deleted, or `None` if it had no row.
    deleted: Option<String>,
    /// The result to report after the rollback, once an error has aborted the transaction.
    failure: Option<Response>,
    is_committing: bool,
    /// Whether the transaction starts with `BEGIN READ ONLY`.
    is_read_only: bool,
    /// Whether [`DriverState::TakeNumber`] precedes the first step.
    takes_number: bool,
}

const IN_FAILED_BLOCK: &str = "25P02";
const DIVISION_BY_ZERO: &str = "22012";
const NOT_A_NUMBER: &str = "22P02";
const TAKE_NUMBER: &str = "SELECT nextval('numbers')";
/// The detail of a conflict that blames that statement.
const CHANGED_NUMBER: &str = "a different result: SELECT nextval(";

impl MultiStatementOp for TransactionDriver {
    fn statement(&mut self) -> Statement {
        self.is_committing =
            self.state == DriverState::End && self.transaction.ending == Ending::Commit;
        match self.state {
            DriverState::Begin if self.is_read_only => Statement::plain("BEGIN READ ONLY"),
            DriverState::Begin if self.transaction.is_repeatable_read() => {
                Statement::plain("BEGIN ISOLATION LEVEL REPEATABLE READ")
            }
            DriverState::Begin => Statement::plain("BEGIN"),
            DriverState::TakeNumber => Statement::plain(TAKE_NUMBER),
            DriverState::Step(index, step) => step_statement(step, self.transaction.element(index)),
            DriverState::Insert(index, key) => insert(key, "", self.transaction.element(index)),
            DriverState::ReadGroup(_, key) => step_statement(Step::ReadGroup(group_of(key)), 0),
            DriverState::Reinsert(index, key) => {
                let deleted = self.deleted.as_deref().unwrap_or_default();
                insert(key, deleted, self.transaction.element(index))
            }
            DriverState::Aborted => step_statement(Step::ReadAll, 0),
            DriverState::End if self.transaction.ending == Ending::RollBack => {
                Statement::plain("ROLLBACK")
            }
            DriverState::End => Statement::plain("COMMIT"),
        }
    }

    fn lookahead(&self) -> Vec<Statement> {
        let DriverState::Step(current, _) = self.state else { return Vec::new() };
        let steps = self.transaction.steps().skip(current).take_while(|(_, step)| match step {
            Step::Append(key) => *key < super::SETUP_LISTS,
            _ => matches!(step, Step::Read(_) | Step::Lock(_) | Step::ReadRange(..)),
        });
        steps.skip(1).map(|(at, step)| step_statement(step, self.transaction.element(at))).collect()
    }

    fn aborts_on_disconnect(&self) -> bool {
        !is_autocommit(&self.transaction) && (!self.is_committing || self.failure.is_some())
    }

    fn block_reads(&self) -> Option<BlockReads> {
        let steps = self.completed_steps;
        (steps > 0).then(|| BlockReads { steps, rows: self.seen.clone() })
    }

    /// Returns the transaction's average pause, which is zero for a single statement.
    fn pause_us(&self) -> u32 {
        self.transaction.pause_us
    }

    fn on_reply(
        &mut self,
        reply: &Reply,
        tight: Option<TightLimit>,
    ) -> Result<Option<Response>, String> {
        let (at, transaction) = (self.state, self.transaction);
        self.process_reply(reply, tight)
            .map_err(|reason| format!("{at:?} of {transaction:?}: {reason}"))
    }
}

impl TransactionDriver {
    /// Declares the transaction `READ ONLY` unless it writes or locks rows, so that followers can
    /// serve it.
    #[must_use]
    pub fn read_only_if_possible(self) -> TransactionDriver {
        let locks = self.transaction.steps().any(|(_, step)| matches!(step, Step::Lock(_)));
        TransactionDriver { is_read_only: !locks && !self.transaction.appends(), ..self }
    }

    /// Makes a serializable block that appends begin by taking a value from the sequence `numbers`.
    #[must_use]
    pub fn taking_a_number(self) -> TransactionDriver {
        let takes_number = self.transaction.appends() && !self.transaction.is_repeatable_read();
        TransactionDriver { takes_number, ..self }
    }

    pub fn new(transaction: Transaction) -> TransactionDriver {
        let state =
            if is_autocommit(&transaction) { step_at(&transaction, 0) } else { DriverState::Begin };
        TransactionDriver {
            transaction,
            state,
            seen: Rows::new(),
            completed_steps: 0,
            deleted: None,
            failure: None,
            is_committing: false,
            is_read_only: false,
            takes_number: false,
        }
    }

    fn process_reply(
        &mut self,
        reply: &Reply,
        tight: Option<TightLimit>,
    ) -> Result<Option<Response>, String> {
        self.check_status(reply)?;
        match (&reply.error, self.state) {
            (error, DriverState::Aborted) => self.check_aborted(error.as_ref()),
            (Some(error), _) => self.on_error(error, tight),
            (None, _) => self.on_success(reply),
        }
    }

    fn check_status(&self, reply: &Reply) -> Result<(), String> {
        let is_over = is_autocommit(&self.transaction) || self.state == DriverState::End;
        let expected = match (is_over, &reply.error) {
            (true, _) => b'I',
            (false, Some(_)) if self.state == DriverState::Begin => b'I',
            (false, Some(_)) => b'E',
            (false, None) => b'T',
        };
        if reply.status == expected {
            return Ok(());
        }
        let [status, expected] = [reply.status, expected].map(char::from);
        Err(format!("transaction status is {status}, expected {expected}"))
    }

    fn on_success(&mut self, reply: &Reply) -> Result<Option<Response>, String> {
        let next = match self.state {
            DriverState::Begin if self.takes_number => {
                self.state = DriverState::TakeNumber;
                return Ok(None);
            }
            DriverState::Begin | DriverState::TakeNumber => 0,
            DriverState::Step(index, Step::Append(key)) if reply.tag() == Some("UPDATE 0") => {
                // In autocommit mode the update and the insert are separate transactions, so the
                // missing row is not recorded as a read.
                if !is_autocommit(&self.transaction) {
                    self.seen.push(missing(index, key));
                }
                self.state = DriverState::Insert(index, key);
                return Ok(None);
            }
            DriverState::Step(index, Step::Renew(key)) => {
                self.seen.extend(lists(reply, index, |wanted| wanted == key)?);
                self.deleted = reply.rows().next().and_then(|row| items_of(row));
                check_tag(reply, if self.deleted.is_some() { "DELETE 1" } else { "DELETE 0" })?;
                self.state = DriverState::ReadGroup(index, key);
                return Ok(None);
            }
            DriverState::ReadGroup(index, key) => {
                let is_other = |other| other != key && group_of(other) == group_of(key);
                self.seen.extend(lists(reply, index, is_other)?);
                self.state = DriverState::Reinsert(index, key);
                return Ok(None);
            }
            DriverState::Step(index, step) => {
                self.step_done(index, step, reply)?;
                index + 1
            }
            DriverState::Insert(index, _) | DriverState::Reinsert(index, _) => {
                check_tag(reply, "INSERT 0 1")?;
                index + 1
            }
            DriverState::Aborted | DriverState::End => return self.on_end(reply).map(Some),
        };
        Ok(self.go_to(next))
    }

    fn step_done(&mut self, index: usize, step: Step, reply: &Reply) -> Result<(), String> {
        match step {
            Step::Append(_) => check_tag(reply, "UPDATE 1"),
            Step::Savepoint => check_tag(reply, "SAVEPOINT"),
            Step::RollBack => check_tag(reply, "ROLLBACK"),
            Step::Release => check_tag(reply, "RELEASE"),
            Step::Stumble => Err("the statement must fail".to_owned()),
            Step::StumbleOver(_) if reply.rows().next().is_some() => {
                Err("casting a list to a number must fail".to_owned())
            }
            // The cast did not fail, because the list has no row.
            Step::StumbleOver(_) => Ok(()),
            _ => {
                self.seen.extend(lists(reply, index, |key| step.reads(key))?);
                Ok(())
            }
        }
    }

    /// Advances to the step at `index`, or to the end. Returns the result if this completes an
    /// autocommit statement.
    fn go_to(&mut self, index: usize) -> Option<Response> {
        self.state = step_at(&self.transaction, index);
        self.completed_steps = index;
        let is_answered = self.state == DriverState::End && is_autocommit(&self.transaction);
        is_answered.then(|| Response::Rows(std::mem::take(&mut self.seen)))
    }

    fn on_end(&mut self, reply: &Reply) -> Result<Response, String> {
        if let Some(failure) = self.failure.take() {
            check_tag(reply, "ROLLBACK")?;
            return Ok(failure);
        }
        if self.transaction.ending == Ending::RollBack {
            check_tag(reply, "ROLLBACK")?;
            let (code, message) =
                (INTENTIONAL_ROLLBACK.to_owned(), "intentional rollback".to_owned());
            return Ok(Response::Failed { code, message, retry: false });
        }
        check_tag(reply, "COMMIT")?;
        Ok(Response::Rows(std::mem::take(&mut self.seen)))
    }

    fn on_error(
        &mut self,
        error: &ServerError,
        tight: Option<TightLimit>,
    ) -> Result<Option<Response>, String> {
        if let DriverState::Step(index, Step::Stumble) = self.state
            && error.code() == DIVISION_BY_ZERO
        {
            return Ok(self.go_to(index + 1));
        }
        if let DriverState::Step(index, Step::StumbleOver(key)) = self.state
            && error.code() == NOT_A_NUMBER
        {
            let quoted = error.message().split('"').nth(1).ok_or("the error quotes no list")?;
            self.seen.extend(elements(quoted, index, key)?);
            return Ok(self.go_to(index + 1));
        }
        if error.fields.get(&b'D').is_some_and(|detail| detail.contains(CHANGED_NUMBER)) {
            return Err("its replay has taken another value from the sequence".to_owned());
        }
        let response = self
            .classify_error(error, tight)
            .ok_or_else(|| format!("unexpected error: {error}"))?;
        if is_autocommit(&self.transaction)
            || matches!(self.state, DriverState::Begin | DriverState::End)
        {
            return Ok(Some(response));
        }
        self.failure = Some(response);
        self.state =
            if self.probes_aborted_block() { DriverState::Aborted } else { DriverState::End };
        Ok(None)
    }

    /// Classifies `error` as a retryable failure or an unknown outcome, or returns `None` if it is
    /// not legitimate for the current statement. `tight` is the resource limit that the plan sets
    /// low, if any.
    fn classify_error(&self, error: &ServerError, tight: Option<TightLimit>) -> Option<Response> {
        let (code, message) = (error.code().to_owned(), error.message().to_owned());
        if self.state == DriverState::End && self.aborts_on_disconnect() {
            return None;
        }
        let commits = is_autocommit(&self.transaction) || self.state == DriverState::End;
        if commits && AMBIGUOUS_SQLSTATES.contains(&code.as_str()) {
            return Some(Response::Unknown { code, message });
        }
        let is_new = match self.state {
            DriverState::Insert(..) => true,
            DriverState::Reinsert(..) => self.deleted.is_none(),
            _ => false,
        };
        let is_taken = code == "23505" && is_new;
        let op = Op::Transaction(self.transaction);
        let hit_limit = tight.is_some_and(|tight| tight.explains(op, &code));
        let is_transient = is_taken || hit_limit || TRANSIENT_SQLSTATES.contains(&code.as_str());
        is_transient.then_some(Response::Failed { code, message, retry: true })
    }

    /// Returns whether to send one more statement after an error, to check that the server rejects
    /// it in the aborted transaction block. Every second attempt does so.
    fn probes_aborted_block(&self) -> bool {
        (self.transaction.first / STEPS_MAX as u32).is_multiple_of(2)
    }

    fn check_aborted(&mut self, error: Option<&ServerError>) -> Result<Option<Response>, String> {
        match error {
            Some(error) if error.code() == IN_FAILED_BLOCK => {
                self.state = DriverState::End;
                Ok(None)
            }
            other => Err(format!("a statement in an aborted transaction returned {other:?}")),
        }
    }
}

fn is_autocommit(transaction: &Transaction) -> bool {
    transaction.ending == Ending::Alone
}

/// Returns the driver state that runs the step of `transaction` at `index`, or `DriverState::End`
/// if there is no such step.
fn step_at(transaction: &Transaction, index: usize) -> DriverState {
    let step = transaction.steps.get(index).copied().flatten();
    step.map_or(DriverState::End, |step| DriverState::Step(index, step))
}

fn check_tag(reply: &Reply, wanted: &str) -> Result<(), String> {
    let tag = reply.tag().unwrap_or_default();
    if tag == wanted { Ok(()) } else { Err(format!("command tag is {tag:?}, expected {wanted}")) }
}

fn step_statement(step: Step, element: i64) -> Statement {
    let key = |key: u8| Value::Number(i64::from(key));
    let (sql, parameters) = match step {
        Step::Append(to) => {
            let parameters = vec![key(to), Value::Text(format!(",{element}"))];
            ("UPDATE lists SET items = items || $2 WHERE id = $1", parameters)
        }
        Step::Renew(list) => {
            ("DELETE FROM lists WHERE id = $1 RETURNING id, items", vec![key(list)])
        }
        Step::Read(list) => ("SELECT id, items FROM lists WHERE id = $1", vec![key(list)]),
        Step::Lock(list) => {
            ("SELECT id, items FROM lists WHERE id = $1 FOR UPDATE", vec![key(list)])
        }
        Step::ReadRange(from, to) => (
            "SELECT id, items FROM lists WHERE id >= $1 AND id < $2 ORDER BY id",
            vec![key(from), key(to)],
        ),
        Step::ReadGroup(group) => {
            ("SELECT id, items FROM lists WHERE g = $1 ORDER BY id", vec![key(group)])
        }
        Step::ReadAll => ("SELECT id, items FROM lists ORDER BY id", vec![]),
        Step::Savepoint => ("SAVEPOINT here", vec![]),
        Step::Stumble => ("SELECT 1 / 0", vec![]),
        Step::StumbleOver(list) => {
            ("SELECT items::BIGINT FROM lists WHERE id = $1", vec![key(list)])
        }
        Step::RollBack => ("ROLLBACK TO SAVEPOINT here", vec![]),
        Step::Release => ("RELEASE SAVEPOINT here", vec![]),
    };
    let is_read = step.appends_to().is_none() && (0..LISTS).any(|key| step.reads(key));
    Statement { sql, parameters, is_read }
}

/// Returns the `INSERT` that creates the row for list `key`, containing the comma-separated `items`
/// followed by `element`.
fn insert(key: u8, items: &str, element: i64) -> Statement {
    let numbers = [key, group_of(key)].map(|number| Value::Number(i64::from(number)));
    let items = Value::Text(format!("{items},{element}"));
    Statement {
        sql: "INSERT INTO lists (id, g, items) VALUES ($1, $2, $3)",
        parameters: numbers.into_iter().chain([items]).collect(),
        is_read: false,
    }
}

/// Returns the comma-separated list elements in the second column of `row`, or `None` if that
/// column is missing, NULL or not UTF-8.
fn items_of(row: &[Option<bytes::Bytes>]) -> Option<String> {
    String::from_utf8(row.get(1)?.as_ref()?.to_vec()).ok()
}

/// Parses `items`, the comma-separated contents of list `key` as read by the step at `index`, into
/// one history entry per element. Fails if an element is not a number.
fn elements(items: &str, index: usize, key: u8) -> Result<Rows, String> {
    let number = |element: &str| element.parse().map_err(|_| format!("list {items:?}"));
    let all = items.split(',').skip(1);
    all.map(|element| Ok(element_seen(index, key, number(element)?))).collect()
}

/// Parses the lists in the reply to the step at `index` into one history entry per element. Fails
/// if a row is duplicated, is out of order, or has a key that `is_requested` rejects.
fn lists(reply: &Reply, index: usize, is_requested: impl Fn(u8) -> bool) -> Result<Rows, String> {
    let mut seen = Rows::new();
    let mut requested = (0..LISTS).filter(|key| is_requested(*key));
    for row in reply.rows() {
        let texts: Option<Vec<&str>> =
            row.iter().map(|value| std::str::from_utf8(value.as_ref()?).ok()).collect();
        let Some([id, items]) = texts.as_deref() else { return Err(format!("row {row:?}")) };
        // Consuming the iterator enforces that keys are ascending and unique.
        let key =
            requested.find(|key| key.to_string() == *id).ok_or(format!("unexpected row {id}"))?;
        seen.extend(elements(items, index, key)?);
    }
    Ok(seen)
}
