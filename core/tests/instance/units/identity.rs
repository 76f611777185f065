//! Tests of the format of the identity file.

use basalt_base::{GroupId, InstanceId};
use uuid::Uuid;

use basalt_core::internals::identity::Identity;

fn sample() -> Identity {
    Identity {
        cluster: Uuid::from_u128(1),
        uuid: Uuid::from_u128(2),
        id: InstanceId(3),
        group: GroupId(1),
        ring_founder: InstanceId(1),
        group_founder: InstanceId(1),
        name: "default_1_3".into(),
        detachment: None,
    }
}

#[test]
fn golden_bytes() {
    let hex: String = sample().encode().iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(
        hex,
        "42534c5449440000020000000000000000000000000000000100000000000000000000000000000002\
         030101010b64656661756c745f315f33dd23ba9b"
    );
    assert_eq!(Identity::decode(sample().encode()).unwrap(), sample());
}

#[test]
fn detached_copies_agree_on_their_cluster_and_keep_their_wal() {
    let detached = sample().detached("staging");
    let other = Identity { uuid: Uuid::from_u128(9), id: InstanceId(4), ..sample() };
    assert_eq!(other.detached("staging").cluster, detached.cluster);
    assert_ne!(sample().detached("test").cluster, detached.cluster);
    assert_eq!(detached.clone().detached("test").wal_owner(), sample().wal_owner());
    assert_eq!(Identity::decode(detached.encode()).unwrap(), detached);
}
