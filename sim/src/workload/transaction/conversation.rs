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

use super::{CHOSEN, Ending, LISTS, STEPS_MAX, Step, Transaction, element_seen, group_of, missing};
use crate::workload::history::{BlockReads, Rows};
use crate::workload::multi_statement::{PASSING, Statement, Talk, UNKNOWN};
use crate::workload::op::Op;
use crate::workload::pg::Value;
use crate::workload::wire::{Answer, Tight};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Begin,
    /// Runs a step, given with its index.
    Step(usize, Step),
    /// Inserts the row for a list, because the append at this index found none.
    Insert(usize, u8),
    /// Reads the group of a list whose row was just deleted, to check that the index omits it.
    Look(usize, u8),
    /// Reinserts the deleted list with one more element.
    Again(usize, u8),
    /// Sends one more statement in an aborted transaction, which the server must reject.
    Refused,
    End,
}

/// The client-side state of a list-append transaction in progress.
#[derive(Debug)]
pub struct Conversation {
    transaction: Transaction,
    /// The statement that is in flight or will be sent next.
    at: Place,
    seen: Rows,
    /// The number of steps whose results are all in `seen`.
    completed_steps: usize,
    /// The stored elements of the list that was just deleted, or `None` if it had no row.
    deleted: Option<String>,
    /// The result to report after the rollback, once an error has aborted the transaction.
    refusal: Option<Answer>,
    is_committing: bool,
}

const IN_FAILED_BLOCK: &str = "25P02";
const DIVISION_BY_ZERO: &str = "22012";
const NOT_A_NUMBER: &str = "22P02";

impl Talk for Conversation {
    fn statement(&mut self) -> Statement {
        self.is_committing = self.at == Place::End && self.transaction.ending == Ending::Commit;
        match self.at {
            Place::Begin => Statement::plain("BEGIN"),
            Place::Step(place, step) => step_statement(step, self.transaction.element(place)),
            Place::Insert(place, key) => insert(key, "", self.transaction.element(place)),
            Place::Look(_, key) => step_statement(Step::ReadGroup(group_of(key)), 0),
            Place::Again(place, key) => {
                let deleted = self.deleted.as_deref().unwrap_or_default();
                insert(key, deleted, self.transaction.element(place))
            }
            Place::Refused => step_statement(Step::ReadAll, 0),
            Place::End if self.transaction.ending == Ending::RollBack => {
                Statement::plain("ROLLBACK")
            }
            Place::End => Statement::plain("COMMIT"),
        }
    }

    fn leaves_nothing(&self) -> bool {
        !is_alone(&self.transaction) && (!self.is_committing || self.refusal.is_some())
    }

    fn block_reads(&self) -> Option<BlockReads> {
        let steps = self.completed_steps;
        (steps > 0).then(|| BlockReads { steps, rows: self.seen.clone() })
    }

    /// Returns the transaction's average pause, which is zero for a single statement.
    fn pause_us(&self) -> u32 {
        self.transaction.pause_us
    }

    fn hear(&mut self, reply: &Reply, tight: Option<Tight>) -> Result<Option<Answer>, String> {
        let (at, transaction) = (self.at, self.transaction);
        self.take_in(reply, tight).map_err(|why| format!("{at:?} of {transaction:?}: {why}"))
    }
}

impl Conversation {
    pub fn new(transaction: Transaction) -> Conversation {
        let at = if is_alone(&transaction) { step_at(&transaction, 0) } else { Place::Begin };
        Conversation {
            transaction,
            at,
            seen: Rows::new(),
            completed_steps: 0,
            deleted: None,
            refusal: None,
            is_committing: false,
        }
    }

    fn take_in(&mut self, reply: &Reply, tight: Option<Tight>) -> Result<Option<Answer>, String> {
        self.has_status(reply)?;
        match (&reply.error, self.at) {
            (error, Place::Refused) => self.is_refused_again(error.as_ref()),
            (Some(error), _) => self.fails(error, tight),
            (None, _) => self.succeeds(reply),
        }
    }

    fn has_status(&self, reply: &Reply) -> Result<(), String> {
        let is_over = is_alone(&self.transaction) || self.at == Place::End;
        let expected = match (is_over, &reply.error) {
            (true, _) => b'I',
            (false, Some(_)) if self.at == Place::Begin => b'I',
            (false, Some(_)) => b'E',
            (false, None) => b'T',
        };
        if reply.status == expected {
            return Ok(());
        }
        let [status, expected] = [reply.status, expected].map(char::from);
        Err(format!("transaction status is {status}, expected {expected}"))
    }

    fn succeeds(&mut self, reply: &Reply) -> Result<Option<Answer>, String> {
        let next = match self.at {
            Place::Begin => 0,
            Place::Step(place, Step::Append(key)) if reply.tag() == Some("UPDATE 0") => {
                // In autocommit mode the update and the insert are separate transactions, so the
                // missing row is not recorded as a read.
                if !is_alone(&self.transaction) {
                    self.seen.push(missing(place, key));
                }
                self.at = Place::Insert(place, key);
                return Ok(None);
            }
            Place::Step(place, Step::Renew(key)) => {
                self.seen.extend(lists(reply, place, |wanted| wanted == key)?);
                self.deleted = reply.rows().next().and_then(|row| items_of(row));
                has_tag(reply, if self.deleted.is_some() { "DELETE 1" } else { "DELETE 0" })?;
                self.at = Place::Look(place, key);
                return Ok(None);
            }
            Place::Look(place, key) => {
                let is_other = |other| other != key && group_of(other) == group_of(key);
                self.seen.extend(lists(reply, place, is_other)?);
                self.at = Place::Again(place, key);
                return Ok(None);
            }
            Place::Step(place, step) => {
                self.step_done(place, step, reply)?;
                place + 1
            }
            Place::Insert(place, _) | Place::Again(place, _) => {
                has_tag(reply, "INSERT 0 1")?;
                place + 1
            }
            Place::Refused | Place::End => return self.ends(reply).map(Some),
        };
        Ok(self.go_to(next))
    }

    fn step_done(&mut self, place: usize, step: Step, reply: &Reply) -> Result<(), String> {
        match step {
            Step::Append(_) => has_tag(reply, "UPDATE 1"),
            Step::Savepoint => has_tag(reply, "SAVEPOINT"),
            Step::RollBack => has_tag(reply, "ROLLBACK"),
            Step::Release => has_tag(reply, "RELEASE"),
            Step::Stumble => Err("the statement must fail".to_owned()),
            Step::StumbleOver(_) if reply.rows().next().is_some() => {
                Err("casting a list to a number must fail".to_owned())
            }
            // The cast did not fail, because the list has no row.
            Step::StumbleOver(_) => Ok(()),
            _ => {
                self.seen.extend(lists(reply, place, |key| step.reads(key))?);
                Ok(())
            }
        }
    }

    /// Advances to the step at `index`, or to the end. Returns the result if this completes an
    /// autocommit statement.
    fn go_to(&mut self, place: usize) -> Option<Answer> {
        self.at = step_at(&self.transaction, place);
        self.completed_steps = place;
        let is_answered = self.at == Place::End && is_alone(&self.transaction);
        is_answered.then(|| Answer::Rows(std::mem::take(&mut self.seen)))
    }

    fn ends(&mut self, reply: &Reply) -> Result<Answer, String> {
        if let Some(refusal) = self.refusal.take() {
            has_tag(reply, "ROLLBACK")?;
            return Ok(refusal);
        }
        if self.transaction.ending == Ending::RollBack {
            has_tag(reply, "ROLLBACK")?;
            let (code, message) = (CHOSEN.to_owned(), "intentional rollback".to_owned());
            return Ok(Answer::Refused { code, message, retry: false });
        }
        has_tag(reply, "COMMIT")?;
        Ok(Answer::Rows(std::mem::take(&mut self.seen)))
    }

    fn fails(
        &mut self,
        error: &ServerError,
        tight: Option<Tight>,
    ) -> Result<Option<Answer>, String> {
        if let Place::Step(place, Step::Stumble) = self.at
            && error.code() == DIVISION_BY_ZERO
        {
            return Ok(self.go_to(place + 1));
        }
        if let Place::Step(place, Step::StumbleOver(key)) = self.at
            && error.code() == NOT_A_NUMBER
        {
            let told = error.message().split('"').nth(1).ok_or("the error quotes no list")?;
            self.seen.extend(elements(told, place, key)?);
            return Ok(self.go_to(place + 1));
        }
        let answer =
            self.answer(error, tight).ok_or_else(|| format!("unexpected error: {error}"))?;
        if is_alone(&self.transaction) || matches!(self.at, Place::Begin | Place::End) {
            return Ok(Some(answer));
        }
        self.refusal = Some(answer);
        self.at = if self.insists() { Place::Refused } else { Place::End };
        Ok(None)
    }

    /// Classifies an error as a definite failure or an unknown outcome. Returns `None` if the error
    /// is not legitimate at this point.
    fn answer(&self, error: &ServerError, tight: Option<Tight>) -> Option<Answer> {
        let (code, message) = (error.code().to_owned(), error.message().to_owned());
        if self.at == Place::End && self.leaves_nothing() {
            return None;
        }
        let commits = is_alone(&self.transaction) || self.at == Place::End;
        if commits && UNKNOWN.contains(&code.as_str()) {
            return Some(Answer::Unknown { code, message });
        }
        let is_new = match self.at {
            Place::Insert(..) => true,
            Place::Again(..) => self.deleted.is_none(),
            _ => false,
        };
        let is_taken = code == "23505" && is_new;
        let op = Op::Transaction(self.transaction);
        let has_no_room = tight.is_some_and(|tight| tight.refuses(op, &code));
        let passes = is_taken || has_no_room || PASSING.contains(&code.as_str());
        passes.then_some(Answer::Refused { code, message, retry: true })
    }

    /// Returns whether to send an extra statement after an error, which every second attempt does.
    fn insists(&self) -> bool {
        (self.transaction.first / STEPS_MAX as u32).is_multiple_of(2)
    }

    fn is_refused_again(&mut self, error: Option<&ServerError>) -> Result<Option<Answer>, String> {
        match error {
            Some(error) if error.code() == IN_FAILED_BLOCK => {
                self.at = Place::End;
                Ok(None)
            }
            other => Err(format!("a statement in an aborted transaction returned {other:?}")),
        }
    }
}

fn is_alone(transaction: &Transaction) -> bool {
    transaction.ending == Ending::Alone
}

/// Returns the state for the step at `index`, or the end state if there is no such step.
fn step_at(transaction: &Transaction, place: usize) -> Place {
    let step = transaction.steps.get(place).copied().flatten();
    step.map_or(Place::End, |step| Place::Step(place, step))
}

fn has_tag(reply: &Reply, wanted: &str) -> Result<(), String> {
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
        Step::Renew(of) => ("DELETE FROM lists WHERE id = $1 RETURNING id, items", vec![key(of)]),
        Step::Read(of) => ("SELECT id, items FROM lists WHERE id = $1", vec![key(of)]),
        Step::Lock(of) => ("SELECT id, items FROM lists WHERE id = $1 FOR UPDATE", vec![key(of)]),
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
        Step::StumbleOver(of) => ("SELECT items::BIGINT FROM lists WHERE id = $1", vec![key(of)]),
        Step::RollBack => ("ROLLBACK TO SAVEPOINT here", vec![]),
        Step::Release => ("RELEASE SAVEPOINT here", vec![]),
    };
    let is_read = step.appends_to().is_none() && (0..LISTS).any(|key| step.reads(key));
    Statement { sql, parameters, is_read }
}

/// Returns the statement that inserts list `key` with the stored `items` followed by `element`.
fn insert(key: u8, items: &str, element: i64) -> Statement {
    let numbers = [key, group_of(key)].map(|number| Value::Number(i64::from(number)));
    let items = Value::Text(format!("{items},{element}"));
    Statement {
        sql: "INSERT INTO lists (id, g, items) VALUES ($1, $2, $3)",
        parameters: numbers.into_iter().chain([items]).collect(),
        is_read: false,
    }
}

/// Returns the second column of a row, which holds the list's elements.
fn items_of(row: &[Option<bytes::Bytes>]) -> Option<String> {
    String::from_utf8(row.get(1)?.as_ref()?.to_vec()).ok()
}

/// Parses a stored list into one history entry per element.
fn elements(items: &str, place: usize, key: u8) -> Result<Rows, String> {
    let number = |element: &str| element.parse().map_err(|_| format!("list {items:?}"));
    let all = items.split(',').skip(1);
    all.map(|element| Ok(element_seen(place, key, number(element)?))).collect()
}

/// Parses the lists in a reply into one history entry per element. Fails if a row was not
/// requested, is duplicated or is out of order.
fn lists(reply: &Reply, place: usize, is_asked: impl Fn(u8) -> bool) -> Result<Rows, String> {
    let mut seen = Rows::new();
    let mut asked = (0..LISTS).filter(|key| is_asked(*key));
    for row in reply.rows() {
        let texts: Option<Vec<&str>> =
            row.iter().map(|value| std::str::from_utf8(value.as_ref()?).ok()).collect();
        let Some([id, items]) = texts.as_deref() else { return Err(format!("row {row:?}")) };
        // Consuming the iterator enforces that keys are ascending and unique.
        let key = asked.find(|key| key.to_string() == *id).ok_or(format!("unexpected row {id}"))?;
        seen.extend(elements(items, place, key)?);
    }
    Ok(seen)
}

#[cfg(test)]
pub(super) mod tests {
    use basalt_core::pgwire::client::{ResultEnd, ResultSet};

    use super::*;

    fn transaction(steps: &[Step], ending: Ending) -> Transaction {
        let mut all = [None; STEPS_MAX];
        all.iter_mut().zip(steps).for_each(|(to, step)| *to = Some(*step));
        Transaction { first: 8, steps: all, ending, pause_us: 0 }
    }

    pub fn done(tag: &str, status: u8) -> Reply {
        let end = ResultEnd::Complete(tag.to_owned());
        Reply {
            results: vec![ResultSet { end, ..ResultSet::default() }],
            status,
            ..Reply::default()
        }
    }

    pub fn rows(rows: &[[&str; 2]], status: u8) -> Reply {
        let mut reply = done("SELECT", status);
        let row = |row: &[&str; 2]| row.map(|text| Some(text.to_owned().into())).to_vec();
        reply.results[0].rows = rows.iter().map(row).collect();
        reply
    }

    pub fn failed(code: &str, status: u8) -> Reply {
        let fields = [(b'C', code.to_owned()), (b'M', "because".to_owned())].into();
        Reply { error: Some(ServerError { fields }), status, ..Reply::default() }
    }

    /// Runs a transaction against canned replies. Returns the first keyword of each statement sent,
    /// and the result.
    fn talk(of: Transaction, replies: &[Reply]) -> (Vec<&'static str>, Result<Answer, String>) {
        let mut conversation = Conversation::new(of);
        let mut said = Vec::new();
        for reply in replies {
            said.push(conversation.statement().sql.split(' ').next().unwrap());
            match conversation.hear(reply, None) {
                Ok(None) => {}
                Ok(Some(answer)) => return (said, Ok(answer)),
                Err(why) => return (said, Err(why)),
            }
        }
        panic!("the transaction did not end after {said:?}");
    }

    fn code(answer: Result<Answer, String>) -> String {
        match answer.unwrap() {
            Answer::Refused { code, retry, .. } => format!("{code} retry {retry}"),
            Answer::Unknown { code, .. } => format!("{code} unknown"),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_transaction_is_said_statement_by_statement() {
        let steps = [Step::Append(9), Step::ReadAll];
        let begin = [done("BEGIN", b'T'), done("UPDATE 0", b'T'), done("INSERT 0 1", b'T')];
        let read = rows(&[["0", ""], ["2", ",5,7"], ["9", ",8"]], b'T');
        let replies = [begin.to_vec(), vec![read, done("COMMIT", b'I')]].concat();
        let (said, answer) = talk(transaction(&steps, Ending::Commit), &replies);
        assert_eq!(said, ["BEGIN", "UPDATE", "INSERT", "SELECT", "COMMIT"]);
        let seen = [(2, 5), (2, 7), (9, 8)].map(|(key, element)| element_seen(1, key, element));
        assert_eq!(answer, Ok(Answer::Rows([vec![missing(0, 9)], seen.to_vec()].concat())));
    }

    #[test]
    fn an_error_ends_it_and_the_block_is_left() {
        let begin = [done("BEGIN", b'T'), failed("40001", b'E')];
        let all = |rest: &[Reply]| [&begin, rest].concat();
        let first = transaction(&[Step::Append(1), Step::Read(1)], Ending::Commit);
        let (said, answer) = talk(first, &all(&[done("ROLLBACK", b'I')]));
        assert_eq!(
            (said.as_slice(), code(answer)),
            (["BEGIN", "UPDATE", "COMMIT"].as_slice(), "40001 retry true".to_owned())
        );
        let second = first.attempt(1);
        let (said, answer) = talk(second, &all(&[failed("25P02", b'E'), done("ROLLBACK", b'I')]));
        assert_eq!(said, ["BEGIN", "UPDATE", "SELECT", "COMMIT"]);
        assert_eq!(code(answer), "40001 retry true");
        assert!(talk(second, &all(&[rows(&[], b'T')])).1.is_err(), "not aborted");
        assert!(talk(first, &all(&[done("COMMIT", b'I')])).1.is_err(), "committed after an error");
    }

    #[test]
    fn only_a_commit_may_end_nobody_knows_how() {
        let read = transaction(&[Step::Savepoint], Ending::Commit);
        let ends = |replies: &[Reply]| talk(read, replies).1;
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
    fn before_its_commit_is_asked_for_it_leaves_nothing() {
        let mut conversation = Conversation::new(transaction(&[Step::Append(1)], Ending::Commit));
        for reply in [done("BEGIN", b'T'), done("UPDATE 1", b'T')] {
            conversation.statement();
            assert!(conversation.leaves_nothing());
            assert_eq!(conversation.hear(&reply, None), Ok(None));
        }
        assert!(conversation.leaves_nothing(), "while it pauses");
        assert_eq!(conversation.statement().sql, "COMMIT");
        assert!(!conversation.leaves_nothing());
        let alone = Transaction::alone(0, Step::Append(1));
        assert!(!Conversation::new(alone).leaves_nothing());
    }

    #[test]
    fn a_roll_back_revives_a_block_that_stumbled() {
        let steps = [Step::Savepoint, Step::Stumble, Step::RollBack];
        let begin = [done("BEGIN", b'T'), done("SAVEPOINT", b'T')];
        let rest = [failed("22012", b'E'), done("ROLLBACK", b'T'), done("ROLLBACK", b'I')];
        let replies = [begin.as_slice(), &rest].concat();
        let (said, answer) = talk(transaction(&steps, Ending::RollBack), &replies);
        assert_eq!(said, ["BEGIN", "SAVEPOINT", "SELECT", "ROLLBACK", "ROLLBACK"]);
        assert_eq!(code(answer), "ROLLBACK retry false");
    }

    #[test]
    fn a_renewed_list_is_deleted_looked_for_and_added_again() {
        let steps = transaction(&[Step::Renew(2)], Ending::Commit);
        let mut deleted = rows(&[["2", ",5,7"]], b'T');
        deleted.results[0].end = ResultEnd::Complete("DELETE 1".to_owned());
        let begin = [done("BEGIN", b'T'), deleted];
        let all = |rest: &[Reply]| talk(steps, &[&begin, rest].concat());
        let added = [done("INSERT 0 1", b'T'), done("COMMIT", b'I')];
        let (said, answer) = all(&[&[rows(&[["5", ",3"]], b'T')], &added[..]].concat());
        assert_eq!(said, ["BEGIN", "DELETE", "SELECT", "INSERT", "COMMIT"]);
        let seen = [(2, 5), (2, 7), (5, 3)].map(|(key, element)| element_seen(0, key, element));
        assert_eq!(answer, Ok(Answer::Rows(seen.to_vec())));
        assert!(all(&[rows(&[["2", ",5,7"]], b'T')]).1.is_err(), "the index still has it");
        assert!(all(&[rows(&[], b'T'), failed("23505", b'E')]).1.is_err(), "so has the table");
    }

    #[test]
    fn an_error_may_tell_a_list() {
        let steps = [Step::Savepoint, Step::StumbleOver(1), Step::RollBack];
        let mut told = failed("22P02", b'E');
        let message = "invalid input syntax for type bigint: \",5,7\"";
        told.error.as_mut().unwrap().fields.insert(b'M', message.to_owned());
        let begin = [done("BEGIN", b'T'), done("SAVEPOINT", b'T'), told];
        let rest = [done("ROLLBACK", b'T'), done("COMMIT", b'I')];
        let replies = [begin.as_slice(), &rest].concat();
        let (_, answer) = talk(transaction(&steps, Ending::Commit), &replies);
        let seen = [5, 7].map(|element| element_seen(1, 1, element));
        assert_eq!(answer, Ok(Answer::Rows(seen.to_vec())));
    }

    #[test]
    fn a_single_statement_is_answered_at_once() {
        let read = Transaction::alone(0, Step::ReadGroup(2));
        let (said, answer) = talk(read, &[rows(&[["2", ",5"]], b'I')]);
        assert_eq!((said.len(), answer), (1, Ok(Answer::Rows(vec![element_seen(0, 2, 5)]))));
        assert!(talk(read, &[rows(&[["3", ",5"]], b'I')]).1.is_err(), "a row of another group");
        let append = Transaction::alone(0, Step::Append(9));
        let (said, answer) = talk(append, &[done("UPDATE 0", b'I'), done("INSERT 0 1", b'I')]);
        assert_eq!((said.len(), answer), (2, Ok(Answer::Rows(vec![]))));
        assert_eq!(code(talk(append, &[failed("08007", b'I')]).1), "08007 unknown");
    }
}
