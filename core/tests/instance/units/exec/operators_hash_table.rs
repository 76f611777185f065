//! Tests of [`basalt_exec::operators::hash_table`].

use std::collections::BTreeMap;

use basalt_exec::operators::hash_table::*;

#[test]
fn key_table_matches_model() {
    let mut table = KeyTable::default();
    let mut model = BTreeMap::new();
    assert_eq!(table.find(b""), None);
    for n in 0u64..20_000 {
        let key = (n * n % 7_919).to_be_bytes();
        let key = &key[(n % 3) as usize..];
        let count = model.len();
        assert_eq!(table.find(key), model.get(key).copied());
        assert_eq!(table.insert(key), *model.entry(key.to_vec()).or_insert(count));
    }
    let mut keys = KeyBatch::default();
    for (key, number) in &model {
        assert_eq!(table.find(key), Some(*number));
        keys.push(key);
    }
    keys.push(b"not there");
    let numbers = model.values().map(|number| Some(*number)).chain([None]);
    assert!(table.find_all(&keys).eq(numbers));
}

#[test]
fn code_table_matches_model() {
    let mut table = CodeTable::default();
    let mut model = BTreeMap::new();
    for n in 0u64..20_000 {
        let code = (n * n % 7_919) << (n % 3 * 20);
        let count = model.len();
        assert_eq!(table.insert(code), *model.entry(code).or_insert(count));
    }
}
