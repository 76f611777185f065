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
}

const IN_FAILED_BLOCK: &str = "25P02";
const DIVISION_BY_ZERO: &str = "22012";
const NOT_A_NUMBER: &str = "22P02";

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
            DriverState::Begin => 0,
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

#[cfg(test)]
mod tests {
    use basalt_core::pgwire::client::{ResultEnd, ResultSet};

    use super::*;

    fn done(tag: &str, status: u8) -> Reply {
        let end = ResultEnd::Complete(tag.to_owned());
        Reply {
            results: vec![ResultSet { end, ..ResultSet::default() }],
            status,
            ..Reply::default()
        }
    }

    fn rows(rows: &[[&str; 2]], status: u8) -> Reply {
        let mut reply = done("SELECT", status);
        let row = |row: &[&str; 2]| row.map(|text| Some(text.to_owned().into())).to_vec();
        reply.results[0].rows = rows.iter().map(row).collect();
        reply
    }

    fn failed(code: &str, status: u8) -> Reply {
        let fields = [(b'C', code.to_owned()), (b'M', "because".to_owned())].into();
        Reply { error: Some(ServerError { fields }), status, ..Reply::default() }
    }

    /// Runs a transaction against canned replies. Returns the first keyword of each statement sent,
    /// and the result.
    fn run_with_replies(
        transaction: Transaction,
        replies: &[Reply],
    ) -> (Vec<&'static str>, Result<Response, String>) {
        let mut driver = TransactionDriver::new(transaction);
        let mut sent = Vec::new();
        for reply in replies {
            sent.push(driver.statement().sql.split(' ').next().unwrap());
            match driver.on_reply(reply, None) {
                Ok(None) => {}
                Ok(Some(response)) => return (sent, Ok(response)),
                Err(reason) => return (sent, Err(reason)),
            }
        }
        panic!("the transaction did not end after {sent:?}");
    }

    fn code(response: Result<Response, String>) -> String {
        match response.unwrap() {
            Response::Failed { code, retry, .. } => format!("{code} retry {retry}"),
            Response::Unknown { code, .. } => format!("{code} unknown"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn transaction_is_sent_statement_by_statement() {
        let steps = [Step::Append(9), Step::ReadAll];
        let begin = [done("BEGIN", b'T'), done("UPDATE 0", b'T'), done("INSERT 0 1", b'T')];
        let read = rows(&[["0", ""], ["2", ",5,7"], ["9", ",8"]], b'T');
        let replies = [begin.to_vec(), vec![read, done("COMMIT", b'I')]].concat();
        let (sent, response) = run_with_replies(Transaction::block(8, &steps), &replies);
        assert_eq!(sent, ["BEGIN", "UPDATE", "INSERT", "SELECT", "COMMIT"]);
        let seen = [(2, 5), (2, 7), (9, 8)].map(|(key, element)| element_seen(1, key, element));
        assert_eq!(response, Ok(Response::Rows([vec![missing(0, 9)], seen.to_vec()].concat())));
    }

    #[test]
    fn error_aborts_the_transaction_and_ends_the_block() {
        let begin = [done("BEGIN", b'T'), failed("40001", b'E')];
        let all = |rest: &[Reply]| [&begin, rest].concat();
        let first = Transaction::block(8, &[Step::Append(1), Step::Read(1)]);
        let (sent, response) = run_with_replies(first, &all(&[done("ROLLBACK", b'I')]));
        assert_eq!(
            (sent.as_slice(), code(response)),
            (["BEGIN", "UPDATE", "COMMIT"].as_slice(), "40001 retry true".to_owned())
        );
        let second = first.attempt(1);
        let (sent, response) =
            run_with_replies(second, &all(&[failed("25P02", b'E'), done("ROLLBACK", b'I')]));
        assert_eq!(sent, ["BEGIN", "UPDATE", "SELECT", "COMMIT"]);
        assert_eq!(code(response), "40001 retry true");
        assert!(run_with_replies(second, &all(&[rows(&[], b'T')])).1.is_err(), "not aborted");
        assert!(
            run_with_replies(first, &all(&[done("COMMIT", b'I')])).1.is_err(),
            "committed after an error"
        );
    }

    #[test]
    fn only_commit_may_have_an_unknown_outcome() {
        let read = Transaction::block(8, &[Step::Savepoint]);
        let ends = |replies: &[Reply]| run_with_replies(read, replies).1;
        let (begin, save) = (done("BEGIN", b'T'), done("SAVEPOINT", b'T'));
        let commit = |code: &str| ends(&[begin.clone(), save.clone(), failed(code, b'I')]);
        assert_eq!(code(commit("08007")), "08007 unknown");
        assert_eq!(code(commit("40001")), "40001 retry true");
        assert!(commit("22012").is_err());
        assert!(ends(&[begin.clone(), failed("08007", b'E')]).is_err());
        assert!(ends(&[begin, failed("40001", b'T')]).is_err(), "the status is wrong");
        assert_eq!(code(ends(&[failed("57P03", b'I')])), "57P03 retry true");
        assert!(ends(&[failed("0A000", b'I')]).is_err());
    }

    #[test]
    fn disconnect_before_commit_has_no_effect() {
        let mut driver = TransactionDriver::new(Transaction::block(8, &[Step::Append(1)]));
        for reply in [done("BEGIN", b'T'), done("UPDATE 1", b'T')] {
            driver.statement();
            assert!(driver.aborts_on_disconnect());
            assert_eq!(driver.on_reply(&reply, None), Ok(None));
        }
        assert!(driver.aborts_on_disconnect(), "while it pauses");
        assert_eq!(driver.statement().sql, "COMMIT");
        assert!(!driver.aborts_on_disconnect());
        let alone = Transaction::autocommit(0, Step::Append(1));
        assert!(!TransactionDriver::new(alone).aborts_on_disconnect());
    }

    #[test]
    fn rollback_to_savepoint_recovers_from_an_error() {
        let steps = [Step::Savepoint, Step::Stumble, Step::RollBack];
        let begin = [done("BEGIN", b'T'), done("SAVEPOINT", b'T')];
        let rest = [failed("22012", b'E'), done("ROLLBACK", b'T'), done("ROLLBACK", b'I')];
        let replies = [begin.as_slice(), &rest].concat();
        let block = Transaction { ending: Ending::RollBack, ..Transaction::block(8, &steps) };
        let (sent, response) = run_with_replies(block, &replies);
        assert_eq!(sent, ["BEGIN", "SAVEPOINT", "SELECT", "ROLLBACK", "ROLLBACK"]);
        assert_eq!(code(response), "ROLLBACK retry false");
    }

    #[test]
    fn renew_deletes_reads_and_reinserts_a_list() {
        let steps = Transaction::block(8, &[Step::Renew(2)]);
        let mut deleted = rows(&[["2", ",5,7"]], b'T');
        deleted.results[0].end = ResultEnd::Complete("DELETE 1".to_owned());
        let begin = [done("BEGIN", b'T'), deleted];
        let all = |rest: &[Reply]| run_with_replies(steps, &[&begin, rest].concat());
        let added = [done("INSERT 0 1", b'T'), done("COMMIT", b'I')];
        let (sent, response) = all(&[&[rows(&[["5", ",3"]], b'T')], &added[..]].concat());
        assert_eq!(sent, ["BEGIN", "DELETE", "SELECT", "INSERT", "COMMIT"]);
        let seen = [(2, 5), (2, 7), (5, 3)].map(|(key, element)| element_seen(0, key, element));
        assert_eq!(response, Ok(Response::Rows(seen.to_vec())));
        assert!(all(&[rows(&[["2", ",5,7"]], b'T')]).1.is_err(), "the index still has it");
        assert!(all(&[rows(&[], b'T'), failed("23505", b'E')]).1.is_err(), "so has the table");
    }

    #[test]
    fn cast_error_reveals_a_list() {
        let steps = [Step::Savepoint, Step::StumbleOver(1), Step::RollBack];
        let mut quoted = failed("22P02", b'E');
        let message = "invalid input syntax for type bigint: \",5,7\"";
        quoted.error.as_mut().unwrap().fields.insert(b'M', message.to_owned());
        let begin = [done("BEGIN", b'T'), done("SAVEPOINT", b'T'), quoted];
        let rest = [done("ROLLBACK", b'T'), done("COMMIT", b'I')];
        let replies = [begin.as_slice(), &rest].concat();
        let (_, response) = run_with_replies(Transaction::block(8, &steps), &replies);
        let seen = [5, 7].map(|element| element_seen(1, 1, element));
        assert_eq!(response, Ok(Response::Rows(seen.to_vec())));
    }

    #[test]
    fn autocommit_statement_completes_without_commit() {
        let read = Transaction::autocommit(0, Step::ReadGroup(2));
        let (sent, response) = run_with_replies(read, &[rows(&[["2", ",5"]], b'I')]);
        assert_eq!((sent.len(), response), (1, Ok(Response::Rows(vec![element_seen(0, 2, 5)]))));
        assert!(
            run_with_replies(read, &[rows(&[["3", ",5"]], b'I')]).1.is_err(),
            "a row of another group"
        );
        let append = Transaction::autocommit(0, Step::Append(9));
        let (sent, response) =
            run_with_replies(append, &[done("UPDATE 0", b'I'), done("INSERT 0 1", b'I')]);
        assert_eq!((sent.len(), response), (2, Ok(Response::Rows(vec![]))));
        assert_eq!(code(run_with_replies(append, &[failed("08007", b'I')]).1), "08007 unknown");
    }
}
