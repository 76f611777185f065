//! Tests of the generation, execution order, comparison and shrinking of programs.

use std::collections::BTreeSet;

use arbitrary::{Arbitrary, Unstructured};

use super::*;
use crate::rng::SeededRng;

const LENGTH: usize = 60;

fn program(seed: u64) -> Program {
    without(seed, &BTreeSet::new())
}

fn without(seed: u64, omitted: &BTreeSet<Kind>) -> Program {
    generate(SeededRng::new(seed, 0), LENGTH, omitted)
}

/// Returns the requests of `transaction` as text. The requests in `failing` fail.
fn requests(transaction: &Transaction, marker: Option<u64>, failing: &[&str]) -> Vec<String> {
    let mut requests = Requests::new(transaction, &Namespace::numbered(0), marker);
    let (mut texts, mut status) = (Vec::new(), b'I');
    while let Some(request) = requests.next(status) {
        status = if failing.contains(&request.text.as_str()) { b'E' } else { b'T' };
        texts.push(request.to_string());
    }
    texts.extend(transaction.ends_session().then(|| "\\connect".to_owned()));
    texts
}

fn script(transaction: &Transaction) -> String {
    requests(transaction, None, &[]).join("\n")
}

#[test]
fn programs_depend_only_on_the_seed() {
    assert_eq!(program(3), program(3));
    assert_ne!(program(3), program(4));
}

#[test]
fn late_input_of_a_fuzzer_changes_only_the_end_of_a_program() {
    let guided = |late: u8| {
        let early = (0..3_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8);
        let input: Vec<u8> = early.chain([late; 50]).collect();
        let rng = SeededRng::arbitrary(&mut Unstructured::new(&input)).unwrap();
        generate(rng, 4 * LENGTH, &BTreeSet::new()).transactions
    };
    let (first, second) = (guided(30), guided(77));
    assert!(first[..20] == second[..20] && first != second);
}

#[test]
fn every_kind_is_generated() {
    let mut missing: BTreeSet<Kind> = Kind::ALL.iter().copied().collect();
    let concurrent = |seed| {
        let (options, clients) = (Default::default(), vec![Default::default()]);
        let mut workload = concurrent::generate(SeededRng::new(seed, 0), &options, clients, LENGTH);
        let setup = workload.setup.into_iter().map(Transaction::Single);
        setup.chain(workload.clients.remove(0).transactions)
    };
    let programs = (0..1_000).flat_map(|seed| program(seed).transactions);
    for transaction in (0..10).flat_map(concurrent).chain(programs) {
        if missing.is_empty() {
            break;
        }
        let text = script(&transaction);
        missing.retain(|kind| kind.group() != Group::Feature || !text.contains(kind.keyword()));
        for statement in transaction.statements() {
            if statement.text.contains(statement.kind.keyword()) {
                missing.remove(&statement.kind);
            }
            if statement.context.contains(&Kind::Repeat) {
                missing.remove(&Kind::Repeat);
            }
        }
    }
    assert_eq!(missing, BTreeSet::new());
}

#[test]
fn omitted_kinds_are_not_generated() {
    use Kind::{Collation, Composite, CreateTable, Domain, Enum, Prelude};
    let opening = [Enum, Domain, Composite, Collation, Prelude, CreateTable];
    for kind in Kind::ALL.iter().filter(|kind| !opening.contains(kind)) {
        let omitted = BTreeSet::from([*kind]);
        for transaction in (0..4).flat_map(|seed| without(seed, &omitted).transactions) {
            let has_kind = transaction.statements().iter().any(|other| other.kind == *kind);
            let has_feature =
                kind.group() == Group::Feature && script(&transaction).contains(kind.keyword());
            assert!(!has_kind && !has_feature, "{kind:?}: {}", script(&transaction));
        }
    }
}

#[test]
fn ddl_can_be_kept_out_of_transactions() {
    let omitted = Kind::named("ddl-in-transaction").into_iter().collect();
    for transaction in (0..30).flat_map(|seed| without(seed, &omitted).transactions) {
        let is_single = matches!(transaction, Transaction::Single(_));
        assert!(is_single || !transaction.has_ddl(), "{}", script(&transaction));
    }
}

#[test]
fn failure_rolls_back_the_innermost_savepoint() {
    let step = |text: &str| Step::Statement(Statement::new(Kind::Update, text));
    let inner = Step::Savepoint { steps: vec![step("c")], is_kept: true };
    let outer = Step::Savepoint { steps: vec![step("b"), inner], is_kept: true };
    let steps = vec![step("a"), outer, step("d")];
    let block = Transaction::Block { begin: "begin".into(), steps, ending: Ending::Commit };
    let sent = |failing: &str| requests(&block, None, &[failing]).join(" ");
    assert_eq!(sent("a"), "begin; a; commit;");
    assert_eq!(sent("b"), "begin; a; savepoint s1; b; rollback to savepoint s1; d; commit;");
    assert_eq!(
        sent("c"),
        "begin; a; savepoint s1; b; savepoint s2; c; rollback to savepoint s2; \
         release savepoint s1; d; commit;"
    );
}

#[test]
fn marker_is_part_of_the_transaction() {
    let single = Transaction::Single(Statement::new(Kind::Update, "a"));
    let marked = "a \\; insert into harness_app_.markers values (7, true);";
    assert_eq!(requests(&single, Some(7), &[]), [marked]);
}

#[test]
fn distribution_clauses_are_removed_for_postgres() {
    let text = "create table app_a () using vinyl distributed by (k); create table b () distributed globally";
    let request = Namespace::numbered(2).request(text).for_postgres();
    assert_eq!(request.text, "create table app2_a (); create table b ()");
}

fn rows(column: &str, values: &[i64]) -> Reply {
    let rows = values.iter().map(|value| vec![Some(value.to_string())]).collect();
    let result = ResultSet { columns: vec![(column.into(), 23)], rows, ..ResultSet::default() };
    Reply { results: vec![result], ..Reply::default() }
}

#[test]
fn only_legal_differences_are_accepted() {
    use Comparison::{Ordered, SequenceValue, Unordered};
    let aspect = |expected: Reply, actual: Reply, comparison| {
        expected.difference(&actual, comparison).map(|difference| difference.aspect)
    };
    let error = |sqlstate: &str| Reply {
        error: Some(SqlError { sqlstate: sqlstate.into(), message: String::new() }),
        ..Reply::default()
    };
    assert_eq!(aspect(rows("a", &[1, 2]), rows("a", &[2, 1]), Unordered), None);
    assert_eq!(aspect(rows("a", &[1, 2]), rows("a", &[2, 1]), Ordered), Some("row order"));
    assert_eq!(aspect(rows("a", &[1, 1, 2]), rows("a", &[1, 2, 2]), Unordered), Some("rows"));
    assert_eq!(
        aspect(rows("a", &[1 << 60]), rows("a", &[(1 << 60) + 1]), Unordered),
        Some("last digits")
    );
    assert_eq!(aspect(rows("a", &[1]), rows("b", &[1]), Unordered), Some("columns"));
    assert_eq!(aspect(rows("a", &[501]), rows("a", &[533]), SequenceValue), None);
    assert_eq!(aspect(rows("a", &[501]), rows("a", &[2]), SequenceValue), Some("rows"));
    assert_eq!(aspect(rows("serial1", &[1, 2]), rows("serial1", &[9, 4]), Unordered), None);
    assert_eq!(aspect(rows("serial1", &[1, 2]), rows("serial1", &[4, 4]), Unordered), Some("rows"));
    assert_eq!(aspect(error("23505"), error("22012"), Unordered), None);
    assert_eq!(aspect(error("23505"), error("42P01"), Unordered), Some("outcome"));
    assert_eq!(aspect(error("23505"), rows("a", &[]), Unordered), Some("outcome"));
    let with_modifier = |modifier| Reply {
        results: vec![ResultSet { modifiers: vec![modifier], ..ResultSet::default() }],
        ..Reply::default()
    };
    assert_eq!(aspect(with_modifier(7), with_modifier(-1), Unordered), None);
    assert_eq!(aspect(with_modifier(-1), with_modifier(7), Unordered), Some("type modifiers"));
    let notified = Reply { notifications: vec!["1".into()], ..Reply::default() };
    assert_eq!(aspect(Reply::default(), notified, Unordered), Some("notifications"));
}

#[test]
fn shrinking_keeps_only_the_statements_that_matter() {
    let rolls_back_ddl = |transaction: &Transaction| {
        matches!(transaction, Transaction::Block { ending: Ending::Rollback, .. })
            && transaction.has_ddl()
    };
    let mut fails = |program: &Program| program.transactions.iter().any(rolls_back_ddl);
    let large = (0..).map(program).find(|program| fails(program)).expect("some seed has one");
    let small = shrink(&large, &mut fails);
    assert!(fails(&small));
    assert_eq!((small.transactions.len(), small.statement_count()), (1, 1), "{small:?}");
}
