//! Tests of the encoding of result rows.

use basalt_base::SqlState;
use basalt_exec::{Budget, RowSink, SpoolSpace};
use basalt_types::{Datum, SqlType};
use bytes::Bytes;

use basalt_core::internals::rpc::row_codec::{ResultWriter, RowEncoder, RowEncoding};

fn written(rows: &[Vec<Datum>], types: &[SqlType]) -> Bytes {
    let spool = SpoolSpace::in_memory(&Budget::unlimited()).spool();
    let mut writer =
        ResultWriter::new(RowEncoder::Values { columns: types.len() }, spool, Vec::new());
    rows.iter().for_each(|row| writer.row(row).unwrap());
    writer.take_small(&mut Vec::new()).unwrap()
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
    RowEncoding::Values { columns: 2 }.read(block.clone(), &mut seen).unwrap();
    assert_eq!(seen, rows);
    let error = RowEncoding::Values { columns: 1 }.read(block, &mut seen).unwrap_err();
    assert_eq!(error.state, SqlState::InternalError, "column count mismatch");
}

#[test]
fn result_without_columns_keeps_its_row_count() {
    let mut seen: Vec<Vec<Datum>> = Vec::new();
    RowEncoding::Values { columns: 0 }.read(written(&[vec![], vec![]], &[]), &mut seen).unwrap();
    assert_eq!(seen.len(), 2);
}

#[test]
fn results_share_a_memory_limit_and_a_restart_releases_theirs() {
    let budget = Budget::for_instance(3 << 20);
    let row = [Datum::text("x".repeat(1 << 20))];
    let writer = || {
        ResultWriter::new(
            RowEncoder::Values { columns: 1 },
            SpoolSpace::in_memory(&budget).spool(),
            Vec::new(),
        )
    };
    let (mut first, mut second) = (writer(), writer());
    first.row(&row).unwrap();
    second.row(&row).unwrap();
    assert_eq!(second.row(&row).unwrap_err().state, SqlState::OutOfMemory);
    second.restart();
    first.row(&row).unwrap();
    assert!(second.take_rows().is_empty());
    assert_eq!(first.take_small(&mut Vec::new()), None);
    let spool = first.take_rows();
    assert!((2 << 20..3 << 20).contains(&budget.used()), "{}", budget.used());
    drop(spool);
    assert_eq!(budget.used(), 0);
}
