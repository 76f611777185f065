//! Tests of [`basalt_sim::workload::pg`].

use basalt_core::pgwire::client::ServerError;
use basalt_sim::workload::op::{Op, SchemaChange};
use basalt_sim::workload::pg::*;
use basalt_sim::workload::protocol::{Response, TightLimit};

#[test]
fn parameters_are_inlined() {
    let (sql, parameters) = statement(3, Op::Transfer { from: 1, to: 4, amount: 7 });
    assert_eq!(
        inline(sql, &parameters),
        "UPDATE accounts SET v = CASE WHEN k = 1 THEN v - 7 ELSE v + 7 END WHERE k IN (1, 4)"
    );
}

#[test]
fn errors_are_classified_by_sqlstate() {
    let error = |code: &str| {
        let mut error = ServerError::default();
        error.fields.insert(b'C', code.to_owned());
        classify_error(Op::BankRead, &error, None)
    };
    assert!(matches!(error("40001"), Ok(Response::Failed { retry: true, .. })));
    assert!(matches!(error("08007"), Ok(Response::Unknown { .. })));
    assert!(error("XX000").is_err(), "an internal error is a failure");
    assert!(error("42601").is_err(), "and so is a syntax error");
    assert!(error("23505").is_err(), "and a unique violation in a read");
    assert!(error("53200").is_err(), "and a memory error without a low limit");
}

#[test]
fn tight_limit_explains_only_matching_errors() {
    let add = Op::Write { key: 1, value: 2 };
    let delete = Op::ItemDelete { row: 1 };
    let drop = Op::Schema { change: SchemaChange::DropUnique };
    let read = Op::BankRead;
    let is_explained = |tight: TightLimit, code: &str, op: Op, detail: &str| {
        let fields = [(b'C', code.to_owned()), (b'D', detail.to_owned())].into();
        let response = classify_error(op, &ServerError { fields }, Some(tight));
        matches!(response, Ok(Response::Failed { retry: true, .. }))
    };
    let all = |tight, code| {
        [add, delete, drop, read].map(|op| is_explained(tight, code, op, "exceed 85 %"))
    };
    assert_eq!(all(TightLimit::Rows, "53200"), [true, false, false, false]);
    assert!(is_explained(
        TightLimit::Rows,
        "53200",
        delete,
        "9 more would exceed 95% of the limit."
    ));
    assert_eq!(all(TightLimit::Rows, "54000"), [false; 4]);
    assert_eq!(all(TightLimit::Unreplicated, "53200"), [true, true, true, false]);
    assert_eq!(all(TightLimit::Unreplicated, "54000"), [false; 4]);
    assert_eq!(all(TightLimit::Message { bytes: 9 }, "53200"), [false; 4]);
    assert_eq!(all(TightLimit::Statement, "53200"), [true; 4]);
    assert_eq!(all(TightLimit::Statement, "54000"), [true; 4]);
    assert_eq!(all(TightLimit::Statement, "XX000"), [false; 4]);
}
