//! Tests of the read index requests of follower reads.

use basalt_base::{CatalogVersion, LogIndex, Term};
use basalt_runtime::Mono;

use basalt_core::internals::follower::state::{Freshness, ReadIndexes};
use basalt_core::message::ReadIndex;

fn at(index: u64) -> Option<ReadIndex> {
    Some(ReadIndex { index: LogIndex(index), term: Term(1), catalog: CatalogVersion(1) })
}

#[test]
fn reads_share_only_requests_that_were_sent_after_they_arrived() {
    let mut indexes = ReadIndexes::default();
    let early = Freshness::Ticket(indexes.next_ticket());
    let first = indexes.begin_request(early, Mono(10)).unwrap();
    let late = Freshness::Ticket(indexes.next_ticket());
    assert!(indexes.begin_request(late, Mono(11)).is_none(), "one request at a time");
    indexes.end_request(first, at(5));
    assert!(indexes.begin_request(early, Mono(12)).is_none(), "its response has arrived");
    let second = indexes.begin_request(late, Mono(12)).unwrap();
    indexes.end_request(second, at(7));
    assert!(!indexes.has_reached(early));
    indexes.advance(|response| response.index <= LogIndex(6));
    assert!(indexes.has_reached(early) && !indexes.has_reached(late));
    indexes.advance(|_| true);
    assert!(indexes.has_reached(late) && indexes.has_reached(Freshness::SentSince(Mono(12))));
    assert!(!indexes.has_reached(Freshness::SentSince(Mono(13))));
}
