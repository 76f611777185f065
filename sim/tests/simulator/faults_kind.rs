//! Tests of [`basalt_sim::faults::kind`].

use std::collections::BTreeSet;

use basalt_sim::faults::kind::*;

#[test]
fn at_least_forty_kinds_have_unique_ids_and_names() {
    let ids: BTreeSet<_> = FaultKind::ALL.iter().map(|kind| kind.id()).collect();
    let names: BTreeSet<_> = FaultKind::ALL.iter().map(|kind| kind.name()).collect();
    assert_eq!((ids.len(), names.len()), (FaultKind::ALL.len(), FaultKind::ALL.len()));
    assert!(FaultKind::ALL.len() >= 40, "{}", FaultKind::ALL.len());
}

#[test]
fn kind_serializes_as_its_name() {
    for kind in FaultKind::ALL {
        let text = serde_json::to_string(kind).unwrap();
        assert_eq!(text, format!("\"{}\"", kind.name()));
    }
}
