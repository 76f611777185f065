//! Tests of [`basalt_sim::comparison::accepted`].

use basalt_sim::comparison::accepted::*;

#[test]
fn difference_is_accepted_only_if_all_patterns_match() {
    let is_accepted = |postgres: &str, basalt: &str, source: &str| {
        reason(&[postgres.to_owned(), basalt.to_owned()], source).is_some()
    };
    let (duplicate, success) = ("23505 duplicate key", "success (outcome)");
    assert!(is_accepted(duplicate, success, "update tab1 as x set id = -x.id"));
    assert!(!is_accepted(duplicate, success, "insert into t values (1)"));
    assert!(!is_accepted(success, duplicate, "update tab1 as x set id = -x.id"));
    assert!(!is_accepted(success, "0A000 calling f() is not supported", "delete from t"));
    assert!(!is_accepted("55006 has pending trigger events", "XX000 bug", "alter table t"));
}
