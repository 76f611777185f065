//! Tests of [`basalt_sim::workload::transaction::driver`].

use basalt_core::pgwire::client::{Reply, ResultEnd, ResultSet, ServerError};
use basalt_sim::workload::multi_statement::MultiStatementOp;
use basalt_sim::workload::protocol::Response;
use basalt_sim::workload::transaction::driver::*;
use basalt_sim::workload::transaction::{Ending, Step, Transaction, element_seen, missing};

fn done(tag: &str, status: u8) -> Reply {
    let end = ResultEnd::Complete(tag.to_owned());
    Reply { results: vec![ResultSet { end, ..ResultSet::default() }], status, ..Reply::default() }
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
