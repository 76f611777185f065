//! Tests of [`basalt_sim::check::conflict_evidence`].

use basalt_core::base::GroupId;
use basalt_core::shard::txn::ShardEntry;
use basalt_core::types::memcomparable::KeyOrder;
use basalt_core::types::{Datum, RowWrite, SqlType, memcomparable};
use basalt_sim::check::conflict_evidence::*;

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
