//! Tests of [`basalt_sim::faults::points`].

use basalt_core::base::GroupId;
use basalt_core::message::{RequestKind, ShardRequest};
use basalt_sim::explore::REQUEST_KINDS;
use basalt_sim::faults::points::*;

/// Returns the position in `names` at which a trigger fires.
fn firing(point: &str, skip: u32, names: &[&str]) -> Option<usize> {
    let (trigger, mut skipped) =
        (Trigger { skip, ..Trigger::sender_of(point) }, Skipped::default());
    names.iter().position(|name| trigger.fires_at(name, !name.starts_with("Raft"), &mut skipped))
}

#[test]
fn name_counts_occurrences_and_pattern_counts_kinds() {
    let names = ["Raft.Append", "Execute", "Execute", "Execute/reply", "Shard.Decide"];
    assert_eq!(firing("Execute", 1, &names), Some(2));
    assert_eq!(firing("Execute", 2, &names), None);
    assert_eq!(firing("Execute*", 1, &names), Some(3));
    assert_eq!(firing("*", 0, &names), Some(1));
    assert_eq!(firing("*", 2, &names), Some(4));
    assert!(firing("*", 2, &["Execute"; 30]).is_some());
}

#[test]
fn request_is_named_as_in_the_list_of_kinds() {
    let nested = RequestKind::Shard { group: GroupId(1), request: ShardRequest::ListWaits };
    let with_fields = RequestKind::ReadIndex { group: GroupId(1) };
    for (request, name) in [(nested, "Shard.ListWaits"), (with_fields, "ReadIndex")] {
        assert_eq!(request_name(&request), name);
        assert!(REQUEST_KINDS.contains(&name));
    }
    assert!(!REQUEST_KINDS.contains(&"Shard"));
}
