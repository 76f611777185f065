//! Tests of [`basalt_sim::workload::feed::replica`].

use basalt_core::pgwire::pgoutput::{Message, Relation, Value};
use basalt_sim::workload::feed::replica::*;

#[test]
fn changes_must_have_the_kinds_and_the_order_of_their_statements() {
    let (schema, name) = ("feed".to_owned(), "outbox".to_owned());
    let relations =
        [(1, Relation { oid: 1, schema, name, replica_identity: b'd', columns: Vec::new() })]
            .into();
    let insert = |id: i64, version: i64| Message::Insert {
        relation: 1,
        new: [id, version].map(|n| Value::Text(n.to_string().into())).into(),
    };
    let accepts = |changes: &[Message]| check_order(&relations, changes).is_ok();
    assert!(accepts(&[insert(8, 11), insert(9, 0), insert(12, 1)]));
    assert!(!accepts(&[insert(9, 0), insert(8, 11)]) && !accepts(&[insert(8, 113)]));
}
