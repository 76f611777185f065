//! Tests of [`basalt_sim::check::acknowledged_writes`].

use basalt_sim::check::acknowledged_writes::*;
use basalt_sim::workload::{History, Op, Outcome};

fn rows(ids: &[i64]) -> Outcome {
    Outcome::Ok(ids.iter().map(|id| (*id, None)).collect())
}

fn run(insert: Outcome, reads: &[&[i64]]) -> Result<(), String> {
    let reads = reads.iter().map(|ids| (1, Op::ReadInserted, rows(ids)));
    check(&History::sequential([(0, Op::Insert { id: 7 }, insert)].into_iter().chain(reads)))
}

#[test]
fn acknowledged_insert_persists_failed_is_invisible_unknown_resolves_once() {
    assert!(run(Outcome::Ok(vec![]), &[&[7]]).is_ok());
    assert!(run(Outcome::Ok(vec![]), &[&[]]).is_err());
    assert!(run(Outcome::Fail(String::new()), &[&[]]).is_ok());
    assert!(run(Outcome::Fail(String::new()), &[&[7]]).is_err());
    assert!(run(Outcome::Info(String::new()), &[&[], &[7]]).is_ok());
    assert!(run(Outcome::Info(String::new()), &[&[7], &[]]).is_err());
    assert!(run(Outcome::Ok(vec![]), &[&[7, 7]]).is_err());
    assert!(run(Outcome::Ok(vec![]), &[&[7, 8]]).is_err());
}

#[test]
fn batch_insert_is_atomic() {
    let verify = |insert: Outcome, reads: &[&[(i64, i64)]]| {
        let ok = |seen: &[(i64, i64)]| {
            Outcome::Ok(seen.iter().map(|(batch, rows)| (*batch, Some(*rows))).collect())
        };
        let insert = (0, Op::BatchInsert { batch: 5, rows: 100 }, insert);
        let reads = reads.iter().map(|seen| (1, Op::BatchRead, ok(seen)));
        basalt_sim::check::acknowledged_writes::check(&History::sequential(
            [insert].into_iter().chain(reads),
        ))
    };
    let unknown = Outcome::Info(String::new());
    assert!(verify(Outcome::Ok(vec![]), &[&[(5, 100)]]).is_ok());
    assert!(verify(Outcome::Ok(vec![]), &[&[]]).is_err(), "lost");
    assert!(verify(Outcome::Ok(vec![]), &[&[(5, 99)]]).is_err(), "one row is missing");
    assert!(verify(Outcome::Fail(String::new()), &[&[(5, 100)]]).is_err(), "failed but visible");
    assert!(verify(unknown.clone(), &[&[]]).is_ok());
    assert!(verify(unknown.clone(), &[&[], &[(5, 100)], &[(5, 100)]]).is_ok());
    assert!(verify(unknown.clone(), &[&[(5, 50)]]).is_err(), "partly applied");
    assert!(verify(unknown, &[&[(5, 100)], &[]]).is_err(), "seen, then gone");
}

#[test]
fn point_reads_and_scans_must_agree() {
    let verify = |one: &[i64], all: &[i64]| {
        let insert = |id| (0, Op::Insert { id }, Outcome::Info(String::new()));
        let lookup = || (1, Op::ReadOneInserted { id: 7 }, rows(one));
        let scan = (1, Op::ReadInserted, rows(all));
        check(&History::sequential([insert(7), insert(8), lookup(), scan, lookup()]))
    };
    assert!(verify(&[7], &[7]).is_ok());
    assert!(verify(&[7], &[7, 8]).is_ok());
    assert!(verify(&[], &[8]).is_ok());
    assert!(verify(&[7], &[8]).is_err(), "seen, then lost");
    assert!(verify(&[], &[7, 8]).is_err(), "seen by a scan, missed by a lookup");
    assert!(verify(&[8], &[8]).is_err(), "wrong row returned");
}
