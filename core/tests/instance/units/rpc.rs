//! Tests of the encoding of result rows.

use basalt_base::SqlState;
use basalt_exec::{Budget, RowSink, SpoolSpace};
use basalt_types::{Datum, SqlType};
use bytes::Bytes;

use basalt_core::internals::rpc::row_codec::{ResultWriter, decode_rows};

fn written(rows: &[Vec<Datum>], types: &[SqlType]) -> Bytes {
    let spool = SpoolSpace::in_memory(&Budget::unlimited()).spool();
    let mut writer = ResultWriter::new(types.to_vec(), spool);
    rows.iter().for_each(|row| writer.row(row).unwrap());
    writer.into_parts().1.pop_small(usize::MAX).unwrap()
}

#[test]
fn rows_round_trip() {
    let types = [SqlType::Int4, SqlType::Text];
    let rows = [
        vec![Datum::Int4(7), Datum::text("seven")],
        vec![Datum::Null, Datum::text("")],
        vec![Datum::Int4(-1), Datum::Null],
    ];
    let (block, mut seen) = (written(&rows, &types), Vec::new());
    decode_rows(block.clone(), &types, &mut seen).unwrap();
    assert_eq!(seen, rows);
    let error = decode_rows(block, &types[..1], &mut seen).unwrap_err();
    assert_eq!(error.state, SqlState::InternalError, "column count mismatch");
}

#[test]
fn result_without_columns_keeps_its_row_count() {
    let mut seen: Vec<Vec<Datum>> = Vec::new();
    decode_rows(written(&[vec![], vec![]], &[]), &[], &mut seen).unwrap();
    assert_eq!(seen.len(), 2);
}

#[test]
fn results_share_a_memory_limit_and_a_restart_releases_theirs() {
    let budget = Budget::for_instance(3 << 20);
    let row = [Datum::text("x".repeat(1 << 20))];
    let writer = || ResultWriter::new(vec![SqlType::Text], SpoolSpace::in_memory(&budget).spool());
    let (mut first, mut second) = (writer(), writer());
    first.row(&row).unwrap();
    second.row(&row).unwrap();
    assert_eq!(second.row(&row).unwrap_err().state, SqlState::OutOfMemory);
    second.restart();
    first.row(&row).unwrap();
    assert!(second.into_parts().1.is_empty());
    let spool = first.into_parts().1;
    assert!((2 << 20..3 << 20).contains(&budget.used()), "{}", budget.used());
    drop(spool);
    assert_eq!(budget.used(), 0);
}
