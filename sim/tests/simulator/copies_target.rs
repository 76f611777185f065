//! Tests of [`basalt_sim::copies::target`].

use basalt_core::runtime::Rng;
use basalt_sim::copies::target::*;
use basalt_sim::workload::SECOND_NS;
use basalt_sim::workload::feed::select_tables;

#[test]
fn more_feed_tables_are_read_than_one_statement_allows() {
    let mut target = Target::start(&mut Rng::from_u64(1)).unwrap();
    target.require("CREATE SCHEMA feed").unwrap();
    target.require("CREATE VIEW feed.t AS SELECT 1 AS id, 2 AS version, 3 AS value").unwrap();
    let reply = target.require(&select_tables(&["t"; 600])).unwrap();
    assert_eq!(reply.results.iter().flat_map(|result| &result.rows).count(), 600);
}

#[test]
fn flushed_cold_tables_are_checked() {
    let mut target = Target::start(&mut Rng::from_u64(1)).unwrap();
    target.require("CREATE TABLE public.accounts (k int PRIMARY KEY) USING vinyl").unwrap();
    // Even a small write buffer is flushed after 30 seconds.
    for k in 0..10 {
        target.require(&format!("INSERT INTO public.accounts VALUES ({k})")).unwrap();
        target.cluster.run_for(5 * SECOND_NS).unwrap();
    }
    target.check_storage().unwrap();
}
