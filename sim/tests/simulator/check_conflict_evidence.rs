//! Tests of [`basalt_sim::check::conflict_evidence`].

use basalt_core::base::GroupId;
use basalt_core::shard::txn::ShardEntry;
use basalt_core::types::memcomparable::KeyOrder;
use basalt_core::types::{Datum, RowWrite, SqlType, memcomparable};
use basalt_sim::check::conflict_evidence::*;
use basalt_sim::workload::shared::{Effect, Execution, Statement};

#[test]
fn named_transaction_must_have_logged_the_key() {
    use basalt_core::base::{BucketId, TableId, Timestamp};
    let (mut log, mut key) = (LoggedWrites::default(), Vec::new());
    memcomparable::encode(SqlType::Int4, &Datum::Int4(3), KeyOrder::ASCENDING, &mut key).unwrap();
    let write = RowWrite { table: TableId(1), bucket: BucketId(1), key: key.into(), row: None };
    let (writes, history) = (vec![write], Default::default());
    log.record(GroupId(1), ShardEntry::Intents { writes, history, is_compressed: false });
    log.record(GroupId(1), ShardEntry::Decision { commit: Some(Timestamp(7)) });
    let confirms = |id, name| {
        log.confirms(&format!("Key (id)=({id}) of relation \"t\" by a transaction that {name}."))
    };
    assert!(confirms(3, "committed at 0/7") && !confirms(4, "committed at 0/7"));
    assert!(confirms(3, "is committing at 0/7") && !confirms(3, "is committing at 0/8"));
    assert!(!confirms(3, "committed at 0/8") && !confirms(3, "instance 1 is committing"));
}

#[test]
fn named_row_needs_a_writer_with_the_named_outcome() {
    let execution = |row: &str, reply, effect| {
        let statement = Statement { text: "x".into(), plain: "x".into(), writes: vec![row.into()] };
        Execution {
            client: 0,
            is_tenant: false,
            from_ns: 1,
            until_ns: 2,
            steps: vec![(statement, reply)],
            effect,
        }
    };
    let error =
        "40001 Key (id)=(3) of relation \"item_1\" was changed by a transaction that committed";
    let accepts = |row, effect| {
        check(&[
            execution("item=3", Err(error.to_owned()), Effect::None),
            execution(row, Ok(Default::default()), effect),
        ])
        .is_ok()
    };
    assert!(accepts("item=3", Effect::Committed) && accepts("item=*", Effect::Unknown));
    assert!(!accepts("item=4", Effect::Committed) && !accepts("seat=3", Effect::Committed));
    assert!(!accepts("item=3", Effect::None));
}
