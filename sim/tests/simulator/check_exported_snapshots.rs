//! Tests of [`basalt_sim::check::exported_snapshots`].

use basalt_sim::check::exported_snapshots::*;
use basalt_sim::workload::{History, Op, Outcome};

#[test]
fn importer_must_match_its_exporter() {
    let run = |name, balance| {
        check(&History::sequential([
            (0, Op::ExportSnapshot { name: 7 }, Outcome::Ok(vec![(0, Some(100))])),
            (1, Op::ImportSnapshot, Outcome::Ok(vec![(0, Some(balance)), (name, None)])),
        ]))
    };
    assert_eq!(run(7, 100), Ok(()));
    assert_eq!(run(8, 99), Ok(()));
    assert!(run(7, 99).is_err());
}
