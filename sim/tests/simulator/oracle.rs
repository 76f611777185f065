//! Tests of the oracle with histories of a pretended cluster that has planted bugs.

use basalt_sim::oracle::*;
use basalt_sim::workload::program::{
    Attempt, AttemptOutcome, Exchange, ProgramEvent, ProgramHistory,
};
use basalt_sqlgen::program::audit::{Audience, catalog_queries};
use basalt_sqlgen::program::{Namespace, Purpose, Request};

const CREATE: &str = "create table t (id int4 primary key)";
const READ: &str = "select id from t";

/// A single instance that plays the cluster, and the history that its client would record.
struct Recorder {
    cluster: Reference,
    history: ProgramHistory,
}

impl Recorder {
    fn new() -> Recorder {
        let namespace = Namespace::numbered(0);
        let cluster = Reference::start(&namespace, false, &Default::default()).unwrap();
        let mut recorder = Recorder {
            cluster,
            history: ProgramHistory { namespace, has_homes: false, events: vec![] },
        };
        recorder.attempt(&[CREATE], AttemptOutcome::Committed);
        recorder
    }

    /// Runs `text` on the pretended cluster without recording it.
    fn run(&mut self, text: &str) -> Exchange {
        let purpose = match text {
            "savepoint s" => Purpose::Savepoint,
            "rollback to s" => Purpose::RollbackToSavepoint,
            _ => Purpose::Other,
        };
        let request = Request { purpose, ..self.history.namespace.request(text) };
        Exchange { time_ns: 0, reply: Ok(self.cluster.run(&request).unwrap()), request }
    }

    fn attempt(&mut self, texts: &[&str], outcome: AttemptOutcome) {
        let exchanges = texts.iter().map(|text| self.run(text)).collect();
        self.history.events.push(ProgramEvent::Attempt(Attempt { exchanges, outcome }));
    }

    /// Records `text` as a statement whose reply was lost, without running it.
    fn lose(&mut self, text: &str, outcome: AttemptOutcome) {
        let request = self.history.namespace.request(text);
        let exchanges = vec![Exchange { time_ns: 0, request, reply: Err("lost".to_owned()) }];
        self.history.events.push(ProgramEvent::Attempt(Attempt { exchanges, outcome }));
    }

    fn read_and_check(mut self) -> Result<(), String> {
        let read = self.run(READ);
        self.history.events.push(ProgramEvent::Read(read));
        check(&mut self.history, &Default::default(), 0, &mut Counts::new())
    }
}

#[test]
fn statements_that_were_rolled_back_must_leave_no_trace() {
    let rolled_back = ["begin", "insert into t values (1)", "rollback"];
    let undone = ["begin", "savepoint s", "insert into t values (1)", "rollback to s", "commit"];
    for (texts, outcome) in
        [(&rolled_back[..], AttemptOutcome::Aborted), (&undone, AttemptOutcome::Committed)]
    {
        for leaves_trace in [false, true] {
            let mut recorder = Recorder::new();
            recorder.attempt(texts, outcome.clone());
            if leaves_trace {
                recorder.run("insert into t values (1)");
            }
            assert_eq!(recorder.read_and_check().is_err(), leaves_trace, "{texts:?}");
        }
    }
}

#[test]
fn verdict_does_not_depend_on_the_rollback_of_the_reference() {
    // The history claims that an autocommit statement aborted, so the mirror cannot undo it. This
    // is how a rollback looks that fails on the cluster and on a single instance alike.
    let mut recorder = Recorder::new();
    recorder.attempt(&["insert into t values (1)"], AttemptOutcome::Aborted);
    let message = recorder.read_and_check().unwrap_err();
    assert!(message.contains("ran only what committed"), "{message}");
}

#[test]
fn reads_of_an_aborted_transaction_are_checked() {
    let mut recorder = Recorder::new();
    recorder.run("insert into t values (1)");
    recorder.attempt(&["begin", READ, "rollback"], AttemptOutcome::Aborted);
    recorder.run("delete from t");
    assert!(recorder.read_and_check().unwrap_err().contains("ran the same statements"));
}

#[test]
fn unknown_outcome_must_be_absent_or_complete() {
    let insert = "insert into t values (1), (2)";
    for (effect, is_legal) in
        [("select 1", true), (insert, true), ("insert into t values (1)", false)]
    {
        let mut recorder = Recorder::new();
        recorder.run(effect);
        let audit = vec![recorder.run(READ)];
        recorder.lose(insert, AttemptOutcome::Audited(audit));
        assert_eq!(recorder.read_and_check().is_ok(), is_legal, "{effect}");
    }
}

#[test]
fn transaction_whose_marker_committed_must_be_complete() {
    let mut recorder = Recorder::new();
    recorder.lose("insert into t values (1)", AttemptOutcome::Committed);
    assert!(recorder.read_and_check().is_err());
}

/// A query that fails or finds nothing would do so on the reference too, and so would check
/// nothing.
#[test]
fn every_audit_query_finds_its_objects() {
    let mut recorder = Recorder::new();
    for text in [
        "alter table t add column n serial",
        "create type color as enum ('red')",
        "create function one() returns int4 language sql as 'select 1'",
        "create collation german (provider = icu, locale = 'de')",
        "create function pass() returns trigger language plpgsql as 'begin return new; end'",
        "create trigger pass before insert on t for each row execute function pass()",
        "create policy everyone on t using (true)",
        "create role app_role",
        "grant select on t to app_role",
    ] {
        assert_eq!(recorder.run(text).reply.unwrap().error, None, "{text}");
    }
    for query in catalog_queries(&Namespace::numbered(0), Audience::BasaltOnly) {
        let reply = recorder.cluster.run(&query).unwrap();
        assert!(reply.value().is_some(), "{query}: {reply}");
    }
}
