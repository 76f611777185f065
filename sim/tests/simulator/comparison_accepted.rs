//! Tests of [`basalt_sim::comparison::accepted`].

use basalt_sim::comparison::accepted::*;

#[test]
fn difference_is_accepted_only_if_all_patterns_match() {
    let is_accepted = |postgres: &str, basalt: &str, source: &str| {
        excuse(&[postgres.to_owned(), basalt.to_owned()], source).is_some()
    };
    let (duplicate, success) = ("23505 duplicate key", "success (outcome)");
    assert!(is_accepted(duplicate, success, "update tab1 as x set id = -x.id"));
    assert!(!is_accepted(duplicate, success, "insert into t values (1)"));
    assert!(!is_accepted(success, duplicate, "update tab1 as x set id = -x.id"));
    assert!(!is_accepted(success, "0A000 calling f() is not supported", "delete from t"));
    assert!(!is_accepted("55006 has pending trigger events", "XX000 bug", "alter table t"));
}

#[test]
fn success_in_place_of_a_duplicate_key_or_a_lock_wait_needs_evidence() {
    let evidence = |postgres: &str, source: &str| {
        excuse(&[postgres.to_owned(), "success (outcome)".to_owned()], source).unwrap().evidence
    };
    assert_eq!(evidence("23505", "update tab1 set a = 1"), Some(Evidence::ValidKeys));
    assert_eq!(evidence("55P03", "/* second client */ delete from t"), Some(Evidence::OtherRows));
}
